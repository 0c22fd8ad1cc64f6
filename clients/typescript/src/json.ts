// JSON whose numbers keep their digits.

import { randomUUID } from "node:crypto";
import { InvalidError } from "./errors.js";

const NUMBER = /^-?(0|[1-9]\d*)(?:\.(\d+))?(?:[eE]([+-]?\d+))?$/;
/** Matches every text with a number that `JSON.parse` and `JSON.stringify` would change, and a few others. */
const MAY_LOSE_DIGITS = /[\d.]{16}|\.0{6}|(?:\.\d*0|\d[eE][+-]?\d+|-0)\s*(?:[,\]}]|$)/;
const TOKEN = /\\.|"|-?\d[\d.eE+-]*/g;
/** Longer integers become a `Decimal`, because the conversion to `bigint` takes quadratic time. */
const BIGINT_DIGITS_MAX = 1000;

/** Numbers pass through the built-in functions as strings with this prefix, which no document can know. */
const MARK = randomUUID();
const MARKED = new RegExp(`"${MARK}([^"]*)"`, "g");

/** The original text of numbers such as `12.50`, by the object or array that holds them, and their key. */
const spellings = new WeakMap<object, Map<string, string>>();

/** A JSON number with more digits than a `number` can hold. Use a decimal library to calculate with it exactly. */
export class Decimal {
  constructor(readonly text: string) {
    if (!NUMBER.test(text)) throw new InvalidError(`${JSON.stringify(text)} is not a JSON number`);
    Object.freeze(this);
  }

  toString(): string {
    return this.text;
  }

  /** Returns the nearest `number`. */
  valueOf(): number {
    return Number(this.text);
  }

  /** Returns the digits as a string, for `JSON.stringify`. `stringifyJson` writes them as a number. */
  toJSON(): string {
    return this.text;
  }
}

/**
 * Parses JSON. An integer beyond `Number.MAX_SAFE_INTEGER` becomes a `bigint`. Any other number that would lose digits
 * becomes a `Decimal`.
 */
export function parseJson<T = unknown>(text: string): T {
  if (!MAY_LOSE_DIGITS.test(text)) return JSON.parse(text);
  let isInString = false;
  const marked = text.replace(TOKEN, (token) => {
    if (token === '"') isInString = !isInString;
    return isInString || !NUMBER.test(token) || isPlain(token) ? token : `"${MARK}${token}"`;
  });
  if (marked.length === text.length) return JSON.parse(text);
  return JSON.parse(marked, function (this: object, key: string, value: unknown) {
    if (key.startsWith(MARK)) throw new SyntaxError("a key in JSON must be a string");
    if (typeof value !== "string" || !value.startsWith(MARK)) return value;
    const digits = value.slice(MARK.length);
    const number = parseNumber(digits);
    if (typeof number === "number") spellings.set(this, (spellings.get(this) ?? new Map()).set(key, digits));
    return number;
  });
}

/**
 * Serializes a value like `JSON.stringify`, and writes `bigint` and `Decimal` as numbers. A number such as `12.50`
 * keeps its spelling while it is unchanged and in the object that `parseJson` returned. `NaN` and infinities are refused.
 */
export function stringifyJson(value: unknown): string {
  let hasMarks = false;
  const text: string | undefined = JSON.stringify(value, function (this: Record<string, unknown>, key, converted) {
    const digits = exactDigits(this, key, converted);
    if (digits === undefined) return converted;
    hasMarks = true;
    return MARK + digits;
  });
  if (text === undefined) throw new InvalidError(`cannot serialize a value of type ${typeof value} as JSON`);
  return hasMarks ? text.replace(MARKED, "$1") : text;
}

export function encodeJson(value: unknown): Buffer {
  return Buffer.from(stringifyJson(value));
}

export function decodeText(bytes: Uint8Array): string {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength).toString();
}

/** Returns the text of a number that `JSON.stringify` cannot write. `converted` is the result of `toJSON`. */
function exactDigits(holder: Record<string, unknown>, key: string, converted: unknown): string | undefined {
  if (typeof converted === "number") {
    if (!Number.isFinite(converted)) throw new InvalidError(`cannot serialize ${converted} as JSON (key "${key}")`);
    const spelling = spellings.get(holder)?.get(key);
    return spelling !== undefined && Number(spelling) === converted ? spelling : undefined;
  }
  if (typeof converted === "bigint") return converted.toString();
  // Many programs define `BigInt.prototype.toJSON`, which has then turned the number into a string.
  const original = typeof converted === "string" ? holder[key] : undefined;
  return original instanceof Decimal || typeof original === "bigint" ? original.toString() : undefined;
}

function isPlain(digits: string): boolean {
  const number = Number(digits);
  return String(number) === digits && Math.abs(number) <= Number.MAX_SAFE_INTEGER;
}

function parseNumber(digits: string): number | bigint | Decimal {
  const number = Number(digits);
  if (/^-?\d+$/.test(digits) && !Number.isSafeInteger(number)) {
    return digits.length <= BIGINT_DIGITS_MAX ? BigInt(digits) : new Decimal(digits);
  }
  return Number.isFinite(number) && normalize(String(number)) === normalize(digits) ? number : new Decimal(digits);
}

/** Returns the same text for all spellings of a number's magnitude. */
function normalize(text: string): string {
  const [, whole = "", fraction = "", exponent = "0"] = NUMBER.exec(text) ?? [];
  const digits = (whole + fraction).replace(/^0+/, "");
  let end = digits.length;
  while (digits[end - 1] === "0") end--;
  return end === 0 ? "0" : `${digits.slice(0, end)}e${Number(exponent) - fraction.length + digits.length - end}`;
}
