// Tracks how far the component has come, and defines the error for features that machines lack.

/**
 * The build runs `setup`, which prepares the globals, and then `import`, the top level of the machine's
 * modules. Nodes only see `run`. A project that may take the time at import stays in `setup` until then.
 * @type {{name: "setup" | "import" | "run"}}
 */
export const stage = { name: "setup" };

/** A feature that machines lack. The message has the cause and the remedy. */
export class Unsupported extends Error {}
Unsupported.prototype.name = "Unsupported";

/**
 * Returns a function, also usable as a constructor, that fails with this message.
 * @param {string} message
 */
export function failing(message) {
  return function unsupported() {
    throw new Unsupported(message);
  };
}

/**
 * Sets properties as the language defines its own: they are not enumerable.
 * @param {object} target
 * @param {Record<string, unknown>} values
 */
export function define(target, values) {
  for (const [name, value] of Object.entries(values)) {
    Object.defineProperty(target, name, { value, writable: true, configurable: true, enumerable: false });
  }
}
