// Calls the node. Numbers of 64 bits arrive as strings, bytes as base64. The token lives in the tab's session
// storage, so unlike a cookie it is never sent on behalf of another site.

const POLL_INTERVAL_MS = 2000;
const CALL_TIMEOUT_MS = 15_000;
// For uploads and new machines, which wait for the compiler.
export const COMPILE_TIMEOUT_MS = 600_000;

async function errorMessage(response) {
  const type = response.headers.get("content-type");
  if (type === "application/json") return (await response.json()).error.message;
  if (type !== "application/problem+json") return response.text();
  const { detail, applied } = await response.json();
  return applied === "no" ? detail : `${detail}\nThe request may have been carried out.`;
}

async function send(path, options) {
  const token = sessionStorage.getItem("token");
  const headers = { "statehouse-console": "1", ...options.headers };
  if (token) headers.authorization = `Bearer ${token}`;
  const response = await fetch(path, { method: "POST", ...options, headers }).catch(() => {
    throw Object.assign(new Error("The node does not answer."), { unanswered: true });
  });
  if (response.ok) return response;
  const message = await errorMessage(response);
  if (response.status === 401) dispatchEvent(new CustomEvent("unauthenticated", { detail: message }));
  throw Object.assign(new Error(message || response.statusText), { denied: response.status === 403 });
}

export async function call(method, request = {}, timeout = CALL_TIMEOUT_MS) {
  const options = { body: JSON.stringify(request), signal: AbortSignal.timeout(timeout) };
  return (await send(`console/api/${method}`, options)).json();
}

export async function upload(file) {
  // A header takes one character for each byte.
  const headers = { "statehouse-label": String.fromCharCode(...new TextEncoder().encode(file.name)) };
  const signal = AbortSignal.timeout(COMPILE_TIMEOUT_MS);
  return (await send("console/api/Modules/Push", { body: file, headers, signal })).json();
}

const machineUrl = (machine, path) => `v1/machines/${encodeURIComponent(machine)}/${path}`;

// Returns the OpenAPI description of a machine.
export async function describe(machine) {
  const options = { method: "GET", signal: AbortSignal.timeout(CALL_TIMEOUT_MS) };
  return (await send(machineUrl(machine, "openapi.json"), options)).json();
}

// Calls a function of a typed machine with JSON text, and returns the bytes of its answer.
export async function callFunction(machine, name, body) {
  const signal = AbortSignal.timeout(CALL_TIMEOUT_MS);
  const response = await send(machineUrl(machine, name), { body, signal });
  const answer = new Uint8Array(await response.arrayBuffer());
  return { answer, revision: response.headers.get("statehouse-revision") };
}

// Returns the node's metrics without labels, by name.
export async function metrics() {
  const response = await send("metrics", { method: "GET", signal: AbortSignal.timeout(CALL_TIMEOUT_MS) });
  const lines = [...(await response.text()).matchAll(/^statehouse_(\w+) (\S+)/gm)];
  return Object.fromEntries(lines.map(([, name, value]) => [name, Number(value)]));
}

// Yields the messages of a watch.
export async function* watch(create, signal) {
  const response = await send("console/api/Watches/Watch", { body: JSON.stringify({ create }), signal });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let read = await reader.read(); !read.done; read = await reader.read()) {
    const lines = (rest + read.value).split("\n");
    rest = lines.pop();
    yield* lines.map((line) => JSON.parse(line));
  }
}

// Runs `refresh` repeatedly while the page is visible, and shows its errors in `notice`. Stops when `signal`
// is aborted, or when a request is denied, because every denial is a line in the audit log.
export async function poll(signal, notice, refresh) {
  while (!signal.aborted) {
    try {
      if (!document.hidden) await refresh();
      notice.clear();
    } catch (error) {
      if (signal.aborted) return;
      if (error.denied) return notice.show("muted", error.message);
      notice.show("bad", `${error.message}\nTrying again; what is shown may be out of date.`);
    }
    await new Promise((resolve) => setTimeout(resolve, POLL_INTERVAL_MS));
  }
}

// Returns a function that finds the name of a node by its id.
export async function nodeNames() {
  const { members } = await call("Members/List");
  return (id) => members.find((member) => member.node === id)?.name ?? id;
}
