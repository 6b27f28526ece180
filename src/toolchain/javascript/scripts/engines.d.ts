// The types of what the engine provides and TypeScript does not know. Only the type checker reads this file.

/** The native functions of `guests/quickjs` that are not the host's. */
declare module "statehouse:engine" {
  export function encode(text: string): Uint8Array<ArrayBuffer>;
  export function decode(bytes: unknown, isFatal: boolean, ignoresMark: boolean): string;
  export function fillRandomly(bytes: Uint8Array): void;
  /** Returns the number of lines that the current call has logged. */
  export function loggedLines(): number;
  export function runJobs(): void;
  export function setHooks(hooks: object): void;
}

interface Uint8Array {
  toHex(): string;
}
