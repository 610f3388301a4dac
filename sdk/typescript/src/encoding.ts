/** Converts between values and payloads. A value keeps its meaning, or the call fails and names the field. */

import { describe, invalid } from "./errors.js";
import { types } from "./runtime.js";

export type Encoded = Uint8Array | string;

const { isAnyArrayBuffer, isBoxedPrimitive, isMap, isNativeError, isRegExp, isSet } = types;

/** Deeper values take the slow path, which also finds cycles. */
const PLAIN_DEPTH_MAX = 32;
/** As a whole payload, these views are bytes. Other typed arrays are lists of numbers. */
const BYTE_VIEWS = ["Uint8Array", "Uint8ClampedArray", "DataView"];

const strictDecoder = new TextDecoder("utf-8", { fatal: true });

/** Bytes and text are sent as they are, `undefined` as an empty payload, and any other value as JSON. */
export function encode(payload: unknown): Encoded {
  if (typeof payload === "string") return wellFormed(payload);
  if (payload instanceof Uint8Array) return payload;
  if (payload === undefined) return "";
  if (isAnyArrayBuffer(payload)) return new Uint8Array(payload);
  if (ArrayBuffer.isView(payload) && BYTE_VIEWS.includes(tagOf(payload)))
    return new Uint8Array(payload.buffer, payload.byteOffset, payload.byteLength);
  return toJson(payload);
}

/** Encodes the chunks of one stream. UTF-8 has no form for half a surrogate pair, so that waits for the next text. */
export class ChunkEncoder {
  #half = "";

  encode(chunk: unknown): Encoded {
    if (typeof chunk !== "string") return encode(chunk);
    const text = this.#half + chunk;
    const last = text.slice(-1);
    this.#half = /[\uD800-\uDBFF]/.test(last) ? last : "";
    return wellFormed(this.#half ? text.slice(0, -1) : text);
  }
}

function wellFormed(text: string): string {
  if (text.isWellFormed()) return text;
  throw invalid("the payload has half a surrogate pair, which UTF-8 cannot encode; replace it with toWellFormed()");
}

export function toJson(payload: unknown): string {
  let json: string | undefined;
  try {
    json = JSON.stringify(plainOf(payload, [], []));
  } catch (cause) {
    throw invalid(`the payload cannot be written as JSON: ${describe(cause)}`, { cause });
  }
  if (json === undefined) throw invalid("undefined cannot be written as JSON");
  return json;
}

/** Parses a payload, and fails unless it is UTF-8. */
export function decodeJson(data: Uint8Array): unknown {
  return fromJson(strictDecoder.decode(data));
}

/** Parses JSON. An integer that a number cannot hold exactly becomes a `bigint`. */
export function fromJson(text: string): unknown {
  const value: unknown = JSON.parse(text);
  // A reviver makes the call several times slower.
  if (!mayHaveLargeNumber(value, 0)) return value;
  return JSON.parse(text, (_key, part, context) =>
    typeof part === "number" && !isSmall(part) && /^-?\d+$/.test(context.source!) ? BigInt(context.source!) : part,
  );
}

/** Whether a number is in the range in which all integers are exact. NaN is not. */
function isSmall(number: number): boolean {
  return Math.abs(number) <= Number.MAX_SAFE_INTEGER;
}

function mayHaveLargeNumber(value: unknown, depth: number): boolean {
  if (typeof value === "number") return !isSmall(value);
  if (typeof value !== "object" || value === null) return false;
  if (depth > PLAIN_DEPTH_MAX) return true;
  if (Array.isArray(value)) return value.some((part) => mayHaveLargeNumber(part, depth + 1));
  for (const key in value) if (mayHaveLargeNumber(value[key as keyof object], depth + 1)) return true;
  return false;
}

/** Whether `JSON.stringify` keeps the meaning of a value. */
function isPlain(value: unknown, depth: number): boolean {
  if (typeof value === "number") return isSmall(value);
  if (typeof value === "string" || typeof value === "boolean" || value === undefined || value === null) return true;
  if (typeof value !== "object") return false;
  if (depth > PLAIN_DEPTH_MAX || "toJSON" in value || Symbol.asyncIterator in value) return false;
  if (Array.isArray(value)) return value.every((part) => isPlain(part, depth + 1));
  return Object.getPrototypeOf(value) === Object.prototype && isPlain(Object.values(value), depth);
}

/** Returns a value whose meaning `JSON.stringify` keeps. `path` leads to it through the `outer` values. */
function plainOf(given: unknown, path: string[], outer: unknown[]): unknown {
  if (isPlain(given, 0)) return given;
  const refusal = (problem: string) => new TypeError(`${path.length > 0 ? `"${path.join(".")}"` : "it"} ${problem}`);
  if (outer.includes(given)) throw refusal("is circular");
  if (tagOf(given) === "Date" && Number.isNaN(Number(given))) throw refusal("is an invalid date");

  const value = convert(given);
  if (isPlain(value, 0)) return value;
  if (typeof value === "bigint") return JSON.rawJSON(String(value));
  if (typeof value === "number") {
    if (!Number.isFinite(value)) throw refusal(`is ${value}; send null or text instead`);
    // Without an exponent, receivers would take the rounded digits for an exact integer.
    return JSON.rawJSON(value.toExponential());
  }
  if (typeof value !== "object" || value === null) throw refusal(`is a ${typeof value}; convert it, or leave it out`);
  const advice = Array.isArray(value) ? undefined : adviceFor(value);
  if (advice) throw refusal(`has the type ${value.constructor?.name || tagOf(value)}; ${advice}`);

  const ancestors = [...outer, given];
  const plainPart = (part: unknown, key: string | number) => plainOf(part, [...path, String(key)], ancestors);
  if (Array.isArray(value)) return value.map(plainPart);
  return Object.fromEntries(Object.entries(value).map(([key, part]) => [key, plainPart(part, key)]));
}

/** Returns the form that an object has in JSON, without converting its parts. */
function convert(given: unknown): unknown {
  // This precedes `toJSON`, with which a `Buffer` would become an object.
  if (ArrayBuffer.isView(given) && Symbol.iterator in given) return Array.from(given as Float64Array);
  const { toJSON } = given as { toJSON?: unknown };
  const value: unknown = typeof toJSON === "function" && typeof given === "object" ? toJSON.call(given) : given;
  if (typeof value !== "object" || value === null) return value;
  if (isBoxedPrimitive(value)) return value.valueOf();
  if (isRegExp(value) || value instanceof URLSearchParams) return String(value);
  if (isNativeError(value) || value instanceof Error) return { ...value, name: value.name, message: value.message };
  if (isSet(value)) return [...value];
  return isMap(value) && hasKeysOfObject(value) ? Object.fromEntries(value) : value;
}

function hasKeysOfObject(map: ReadonlyMap<unknown, unknown>): boolean {
  const keys = [...map.keys()];
  return keys.every((key) => typeof key === "string") || keys.every((key) => typeof key === "number");
}

/** Says what to do with an object whose content is not in its properties. */
function adviceFor(value: object): string | undefined {
  const tag = tagOf(value);
  if (tag === "Promise") return "await it first";
  if (["Blob", "File", "Request", "Response"].includes(tag)) return "read it first, with arrayBuffer() or text()";
  if (Symbol.asyncIterator in value) return "send its chunks with job.write or with writeAll of a stream";
  if (isAnyArrayBuffer(value) || tag === "DataView") return "send the bytes as the whole payload, or as base64";
  if (Object.keys(value).length > 0) return undefined;
  if (Symbol.iterator in value) return "convert it with Array.from";
  return tag !== "Object" || hasGetters(value) ? "convert it, or give it a method toJSON" : undefined;
}

function hasGetters(value: object): boolean {
  const members = Object.getOwnPropertyDescriptors(Object.getPrototypeOf(value) ?? {});
  return Object.entries(members).some(([name, member]) => member.get && name !== "__proto__");
}

export function tagOf(value: unknown): string {
  return Object.prototype.toString.call(value).slice("[object ".length, -1);
}
