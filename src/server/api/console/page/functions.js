// Forms for the functions of a typed machine, built from its OpenAPI description. The node checks the values.

import { callFunction, describe } from "./api.js";
import { printable } from "./bytes.js";
import { block, div, element, field, form, hint, input, submit } from "./widgets.js";

// Types whose values are written as strings, and typed without quotes.
const TEXT_TYPES = ["string", "char", "list<u8>", "u64", "s64"];
const NON_FINITE = ["NaN", "Infinity", "-Infinity"];

// Descriptions are Markdown in which all markup is escaped.
const plainText = (description) => description.replace(/\\(.)/g, "$1");
const choice = (names) => element("select", {}, ...names.map((name) => new Option(name)));

// Returns a choice of the machine's functions with a form for the chosen one, or nothing if it has none.
export async function functionForms(machine) {
  const { paths, components } = await describe(machine);
  const operations = Object.values(paths).map(({ post }) => post).filter((post) => post?.["x-statehouse"]);
  if (!operations.length) return undefined;
  const group = (label, isCommand) => element("optgroup", { label }, ...operations
    .filter((operation) => operation["x-statehouse"].command === isCommand)
    .map(({ operationId }) => new Option(operationId)));
  const select = element("select", {}, group("Commands", true), group("Queries", false));
  const place = div("stack");
  select.onchange = () => {
    const operation = operations.find(({ operationId }) => operationId === select.value);
    place.replaceChildren(functionForm(machine, operation, components.schemas));
  };
  select.onchange();
  return div("stack", div("row", field("Function", select)), place);
}

function functionForm(machine, operation, schemas) {
  const { operationId, description, "x-statehouse": { command, parameters } } = operation;
  const fields = parameters.map((parameter) => argumentField(parameter, schemas));
  const docs = description ? [hint(plainText(description))] : [];
  return form([...docs, ...fields, div("row", submit(command ? "Apply" : "Query"))], async (result) => {
    // Joined as text, because JavaScript would round large numbers.
    const body = `{${fields.flatMap((argument) => argument.read()).join(",")}}`;
    const { answer, revision } = await callFunction(machine, operationId, body);
    result.show("good", `${command ? "Applied" : "Read"} at revision ${revision}.`);
    result.append(block(printable(answer)));
  });
}

// A control whose `read` returns the argument as a member of a JSON object, or none for an empty option.
function argumentField({ name, type }, schemas) {
  const inner = type.match(/^option<(.*)>$/)?.[1];
  const [isOptional, base] = [inner !== undefined, inner ?? type];
  const cases = base === "bool" ? ["false", "true"] : schemas[`${base.replace("%", "")}.input`]?.enum;
  const isText = TEXT_TYPES.includes(base) || (cases && base !== "bool");
  const isNumber = /^[usf](8|16|32|64)$/.test(base);
  const format = base === "list<u8>" ? "base64" : isText || isNumber ? "" : "JSON";
  const placeholder = [format, isOptional && "none if empty"].filter(Boolean).join(", ");
  let control = input({ placeholder });
  if (cases) control = choice(isOptional ? ["", ...cases] : cases);
  else if (format === "JSON") control = element("textarea", { rows: 2, spellcheck: false, placeholder });
  function read() {
    const text = control.value;
    if (isOptional && text === "") return [];
    const isString = isText || (isNumber && NON_FINITE.includes(text));
    return [`"${name}":${isString ? JSON.stringify(text) : checkedJson(name, type, text)}`];
  }
  return Object.assign(field(`${name}: ${type}`, control), { read });
}

function checkedJson(name, type, text) {
  try {
    JSON.parse(text);
  } catch (error) {
    throw new Error(`${name}: this is not JSON for a value of the type ${type} (${error.message}).`);
  }
  return text;
}
