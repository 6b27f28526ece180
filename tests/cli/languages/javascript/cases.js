// The `behavior` of the test machines: the first word of a command selects a function, which gets the rest.

export function behaviorOf(cases) {
  const run = (bytes) => {
    const text = new TextDecoder().decode(bytes);
    const [name] = text.split(" ", 1);
    return cases[name](text.slice(name.length + 1));
  };
  return {
    apply: (_, input) => (input.tag === "command" ? run(input.val) : ""),
    query: (_, request) => run(request),
  };
}
