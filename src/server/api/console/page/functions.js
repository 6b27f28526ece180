// Forms for the functions of a typed machine, built from its OpenAPI description. The node checks the values.

import { callFunction, describe } from "./api.js";
import { printable } from "./bytes.js";
import { joinMembers, valueField } from "./values.js";
import { block, div, element, field, form, hint, submit } from "./widgets.js";

// Descriptions are Markdown in which all markup is escaped.
const plainText = (description) => description.replace(/\\(.)/g, "$1");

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
  const { properties } = operation.requestBody.content["application/json"].schema;
  const fields = parameters.map((parameter) => argumentField(parameter, properties[parameter.name], schemas));
  const docs = description ? [hint(plainText(description))] : [];
  return form([...docs, ...fields, div("row", submit(command ? "Apply" : "Query"))], async (result) => {
    const body = joinMembers(parameters.map(({ name }, at) => [name, fields[at].read()]));
    const { answer, revision } = await callFunction(machine, operationId, body);
    result.show("good", `${command ? "Applied" : "Read"} at revision ${revision}.`);
    result.append(block(printable(answer)));
  });
}

function argumentField({ name, type }, schema, schemas) {
  const inner = type.match(/^option<(.*)>$/)?.[1];
  // Only the schema shows whether `date` is the built-in type or one of the machine's own.
  const named = schemas[(inner ? schema.anyOf[0] : schema).$ref?.split("/").at(-1)];
  const base = named ? undefined : (inner ?? type);
  return valueField({ name, type, base, cases: named?.enum, isOptional: inner !== undefined });
}
