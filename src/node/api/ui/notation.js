// Converts keys and values to text that people can read and edit, and back, without changing a byte.

/** Matches the characters that are invisible, or that could pass for a space. */
const INVISIBLE = /(?! )[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}\u2800]/gu;

const escapeUnits = (text) => text.split("").map((it) => `\\u${it.charCodeAt(0).toString(16).padStart(4, "0")}`).join("");
const quote = (text) => JSON.stringify(text).replace(INVISIBLE, escapeUnits);

function unquote(text) {
  try {
    const parsed = JSON.parse(text);
    if (parsed.isWellFormed()) return parsed;
  } catch {
    // Malformed JSON and values of other types get the same message.
  }
  throw new Error(String.raw`Expected a JSON string, such as "a\nb".`);
}

/** Returns a key as it is, or as a JSON string if it could be mistaken for another. */
export const showKey = (key) => (/^[" ]| $| {2}/.test(key) || key.match(INVISIBLE) ? quote(key) : key);
export const parseKey = (text) => (text.startsWith('"') ? unquote(text) : text);

const encode = (text) => new TextEncoder().encode(text);
const hex = (bytes) => Array.from(bytes, (it) => it.toString(16).padStart(2, "0")).join(" ");

/** Returns the bytes as text, or undefined if they are not UTF-8. A byte order mark is kept. */
function decode(bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return undefined;
  }
}

function parseHex(text) {
  const words = text.split(/\s+/);
  if (words.some((it) => it.length % 2 || /[^\da-f]/i.test(it))) throw new Error("Expected two hexadecimal digits for each byte.");
  return Uint8Array.from(words.join("").match(/../g) ?? [], (it) => parseInt(it, 16));
}

/** A text area turns every line break into LF, so it can hold only text whose line breaks are all the same. */
const plainText = (name, lineBreak) => ({
  name,
  show(bytes) {
    const lines = decode(bytes)?.split(lineBreak);
    return lines?.every((it) => !/(?!\t)\p{Cc}/u.test(it)) ? lines.join("\n") : undefined;
  },
  parse: (text) => encode(text.replaceAll("\n", lineBreak)),
});

/** The notations of a value, the most readable first. `show` returns undefined for bytes that it cannot preserve. */
export const NOTATIONS = [
  plainText("Text", "\n"),
  plainText("Text with CRLF", "\r\n"),
  { name: "JSON string", show: (bytes) => (decode(bytes) === undefined ? undefined : quote(decode(bytes))), parse: (text) => encode(unquote(text)) },
  { name: "Hexadecimal", show: hex, parse: parseHex },
];

/** Returns the most readable notation that preserves the bytes. */
export const notationOf = (bytes) => NOTATIONS.find((it) => it.show(bytes) !== undefined);

/** Returns at most `length` bytes, without splitting a character of UTF-8. */
export function beginning(bytes, length) {
  const isContinuation = (byte) => byte >> 6 === 0b10;
  let end = length;
  while (end > length - 3 && isContinuation(bytes[end])) end--;
  return bytes.subarray(0, end);
}
