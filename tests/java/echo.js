// Answers each call of a typed interface with its argument `value`, or with null.

function echo(request) {
  const [, value = "null"] = new TextDecoder().decode(request).match(/^\{"[^"]+":\{"value":(.*)\}\}$/s) ?? [];
  return new TextEncoder().encode(value);
}

export const behavior = {
  apply: (_, { tag, val }) => (tag === "command" ? echo(val) : new Uint8Array()),
  query: (_, request) => echo(request),
};
