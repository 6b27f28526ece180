// Converts bytes to text and back, and encodes the protobuf messages of `builtin:kv`.

export const utf8 = (text) => new TextEncoder().encode(text);
export const fromBase64 = (text) => Uint8Array.from(atob(text), (char) => char.charCodeAt(0));
export const toBase64 = (bytes) => btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));

const hexByte = (byte) => byte.toString(16).padStart(2, "0");
export const toHex = (bytes) => Array.from(bytes, hexByte).join(" ");

export function fromHex(text) {
  const pairs = text.replace(/\s/g, "").match(/..?/g) ?? [];
  const bad = pairs.find((pair) => !/^[0-9a-f]{2}$/i.test(pair));
  if (bad) throw new Error(`"${bad}" is not a byte: write pairs of hexadecimal digits, such as 00 ff.`);
  return Uint8Array.from(pairs, (pair) => parseInt(pair, 16));
}

// Shows up to `limit` bytes as text. Escapes binary data, and characters that hide or reorder text.
export function printable(bytes, limit = Infinity) {
  const [shown, isCut] = [bytes.subarray(0, limit), bytes.length > limit];
  let text;
  try {
    text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(shown, { stream: isCut });
    text = text.replace(/(?![\n\t])[\p{Cc}\p{Cf}]/gu, (char) => `\\u{${char.codePointAt(0).toString(16)}}`);
  } catch {
    const escape = (byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : `\\x${hexByte(byte)}`);
    text = Array.from(shown, escape).join("");
  }
  return isCut ? `${text}…` : text;
}

// The beginning of bytes, on one line.
export const preview = (bytes) => printable(bytes, 200).replaceAll("\n", "\\n").replaceAll("\t", "\\t");

const varint = (number) => (number < 128 ? [number] : [(number & 127) | 128, ...varint(number >>> 7)]);

// Encodes a request: one byte for its kind, then its fields by tag, each a small number or bytes.
function envelope(kind, fields) {
  const encode = ([tag, value]) => typeof value === "number"
    ? [...varint(tag * 8), ...varint(value)]
    : [...varint(tag * 8 + 2), ...varint(value.length), ...value];
  return [kind, ...Object.entries(fields).flatMap(encode)];
}

// Decodes a message to pairs of a tag and a value, which is a BigInt or bytes.
function decode(bytes) {
  let at = 0;
  const number = () => {
    for (let value = 0n, shift = 0n; ; shift += 7n) {
      if (at >= bytes.length) throw new Error("The answer is not a message of builtin:kv.");
      value |= BigInt(bytes[at] & 127) << shift;
      if (bytes[at++] < 128) return value;
    }
  };
  const fields = [];
  while (at < bytes.length) {
    const [head, value] = [Number(number()), number()];
    fields.push([head >> 3, head % 8 === 2 ? bytes.subarray(at, (at += Number(value))) : value]);
  }
  return fields;
}

export const putRequest = (key, value) => envelope(2, { 1: key, 2: value });
export const deleteRequest = (key) => envelope(3, { 1: key });
export const deletedCount = (bytes) => Object.fromEntries(decode(bytes))[2] ?? 0n;

// Asks for keys that begin with the text `prefix` and follow the key `after`, without counting the others.
export function rangeRequest(prefix, after, limit) {
  // One zero byte stands for the first key, or for no end. UTF-8 has no byte 0xff that could overflow.
  const first = prefix ? utf8(prefix) : [0];
  const end = prefix ? first.with(-1, first.at(-1) + 1) : [0];
  return envelope(1, { 1: after ? [...after, 0] : first, 2: end, 3: limit, 1000: 1 });
}

export function rangeResponse(bytes) {
  const fields = decode(bytes);
  const pairs = fields.filter(([tag]) => tag === 2).map(([, pair]) => keyValue(pair));
  return { pairs, more: fields.some(([tag, value]) => tag === 3 && value) };
}

export function keyValue(bytes) {
  const { 1: key, 2: created, 3: modified, 4: version, 5: value = new Uint8Array(), 6: lease } =
    Object.fromEntries(decode(bytes));
  return { key, created, modified, version, value, lease };
}
