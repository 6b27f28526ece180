// The view of modules: lists and uploads them, and creates machines.

import { COMPILE_TIMEOUT_MS, call, poll, upload } from "./api.js";
import { toBase64, utf8 } from "./bytes.js";
import {
  button, card, dateTime, div, field, form, heading, hint, input, machinePath, notice, pagedTable, size,
  submit, world,
} from "./widgets.js";

const PAGE_MODULES = 50;

export function modulesView(signal) {
  const file = input({ type: "file", accept: ".wasm", required: true });
  const [name, configuration] = [input({ required: true }), input()];
  const module = input({ required: true, value: "builtin:kv" });
  const choose = (digest) => {
    module.value = digest;
    name.focus();
  };
  const columns = ["Label", "Digest", "World", "#Size", "#Uploaded"];
  const list = pagedTable(columns, "No modules yet.", async (after) => {
    const { modules, more } = await call("Modules/List", { after, limit: PAGE_MODULES });
    const rows = modules.map((found) => [
      found.label, button(found.digest, () => choose(found.digest), "link"), world(found.world),
      size(found.totalBytes), dateTime(found.pushedAtMs),
    ]);
    return { rows, next: more && modules.at(-1).digest };
  });
  const uploading = form([field("Component", file), div("row", submit("Upload"))], async (result) => {
    const [chosen] = file.files;
    result.show("muted", `Uploading and compiling ${chosen.name} (${size(chosen.size)})…`);
    choose((await upload(chosen)).digest);
    result.show("good", `Uploaded ${chosen.name}. Name a machine to run it.`);
    await list.restart();
  });
  const creating = form([
    field("Name", name), field("Module (choose a digest below, or builtin:kv)", module),
    field("Configuration (optional)", configuration), div("row", submit("Create")),
  ], async () => {
    const machine = await call("Machines/Create", {
      name: name.value, module: module.value.trim(), configuration: toBase64(utf8(configuration.value)),
    }, COMPILE_TIMEOUT_MS);
    if (!signal.aborted) location.hash = machinePath(machine.name, "try");
  });
  const errors = notice();
  poll(signal, errors, list.refresh);
  const about = hint("A WebAssembly component, such as the file that “statehouse module build” writes.");
  return [
    heading("Modules"), errors,
    div("columns", card("Upload a module", about, uploading), card("Create a machine", creating)),
    card("All modules", list),
  ];
}
