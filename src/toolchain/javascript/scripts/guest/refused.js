// The globals that no machine can have, each with its message. The build refuses calls in the project's own
// code; calls in packages fail when they happen.

const NETWORK = "a machine cannot use the network: let a client do that and send the result as a command";
const TIMER = "a machine never waits: set a timer with `context.after`, or with `schedule` of `messages`";

/** @type {(names: string[], reason: string) => [string, string][]} */
const each = (names, reason) => names.map((name) => [name, `${name} is not available, because ${reason}`]);

export const REFUSED = new Map([
  ...each(["fetch", "XMLHttpRequest", "WebSocket", "EventSource"], NETWORK),
  ...each(["setTimeout", "setInterval", "setImmediate"], TIMER),
]);
