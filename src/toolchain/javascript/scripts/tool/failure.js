// The error that ends a build with a message for the machine's author, and without a stack trace.

export class Failure extends Error {}
