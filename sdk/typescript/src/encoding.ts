/** Turns values into payloads, and refuses those whose content JSON would silently drop. */

import { describe, invalid } from "./errors.js";
import { types } from "./runtime.js";

export type Encoded = Uint8Array | string;

const { isAnyArrayBuffer, isBoxedPrimitive, isMap, isNativeError, isRegExp, isSet } = types;

/** Deeper values take the slow path, which also finds cycles. */
const PLAIN_DEPTH_MAX = 32;

/** Bytes and text are sent as they are, `undefined` as an empty payload, and any other value as JSON. */
export function encode(payload: unknown): Encoded {
  if (typeof payload === "string" || payload instanceof Uint8Array) return payload;
  if (payload === undefined) return "";
  if (isAnyArrayBuffer(payload)) return new Uint8Array(payload);
  if (ArrayBuffer.isView(payload)) return new Uint8Array(payload.buffer, payload.byteOffset, payload.byteLength);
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
    return this.#half ? text.slice(0, -1) : text;
  }
}

export function toJson(payload: unknown): string {
  let json: string | undefined;
  try {
    // A replacer makes the call several times slower.
    json = isPlain(payload, 0) ? JSON.stringify(payload) : JSON.stringify(payload, convert);
  } catch (cause) {
    throw invalid(`the payload cannot be written as JSON: ${describe(cause)}`, { cause });
  }
  if (json === undefined) throw invalid(`a ${typeof payload} cannot be written as JSON`);
  return json;
}

function isPlain(value: unknown, depth: number): boolean {
  if (typeof value !== "object" || value === null) return typeof value !== "bigint";
  if (depth > PLAIN_DEPTH_MAX || "toJSON" in value || Symbol.asyncIterator in value) return false;
  if (Array.isArray(value)) return value.every((part) => isPlain(part, depth + 1));
  return Object.getPrototypeOf(value) === Object.prototype && isPlain(Object.values(value), depth);
}

/** `JSON.stringify` calls this for each value, after that value's own `toJSON`. */
function convert(key: string, value: unknown): unknown {
  if (typeof value === "bigint") return String(value);
  if (typeof value !== "object" || value === null || Array.isArray(value) || isBoxedPrimitive(value)) return value;
  if (isRegExp(value) || value instanceof URLSearchParams) return String(value);
  if (isNativeError(value) || value instanceof Error) return { ...value, name: value.name, message: value.message };
  if (isSet(value)) return [...value];
  if (isMap(value) && hasKeysOfObject(value)) return Object.fromEntries(value);
  const advice = adviceFor(value);
  if (!advice) return value;
  throw new TypeError(`${key ? `"${key}"` : "it"} has the type ${value.constructor?.name || tagOf(value)}; ${advice}`);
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
  if (ArrayBuffer.isView(value) || Object.keys(value).length > 0) return undefined;
  if (Symbol.iterator in value) return "convert it with Array.from";
  return tag !== "Object" || hasGetters(value) ? "convert it, or give it a method toJSON" : undefined;
}

function hasGetters(value: object): boolean {
  const members = Object.getOwnPropertyDescriptors(Object.getPrototypeOf(value) ?? {});
  return Object.entries(members).some(([name, member]) => member.get && name !== "__proto__");
}

function tagOf(value: object): string {
  return Object.prototype.toString.call(value).slice("[object ".length, -1);
}
