// The error that ends a build with a message for the machine's author, and without a stack trace.

export class Failure extends Error {}

/** The end of a warning about something that a strict project refuses. */
export const OPT_IN = "`strict = true` in statehouse.toml makes this an error";
