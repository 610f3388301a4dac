/** Checks and encodes the topics, headers and times that an agent sends. */

import { headers as emptyHeaders, type MsgHdrs } from "@nats-io/transport-node";
import type { JobBytes } from "./answers.js";
import { invalid } from "./errors.js";
import { bytesOf, fromBase64, inspect } from "./runtime.js";

export type Headers = Record<string, string>;

/** A node closes the connection after a line of more than 4,096 bytes, and a line has more than the topic. */
const TOPIC_BYTES_MAX = 3_900;

/** Most publishers stay with one topic, which is then checked only once. */
let lastChecked = "a";

/** Returns a name that is safe to write into a line of the protocol. The node checks its other rules. */
export function checked(name: string, kind = "topic"): string {
  if (name === lastChecked) return name;
  if (typeof name !== "string" || name === "" || /\s/.test(name)) {
    throw invalid(`${JSON.stringify(name)} is not a valid ${kind}: it must be text without white space`);
  }
  if (name.length * 3 > TOPIC_BYTES_MAX && bytesOf(name).length > TOPIC_BYTES_MAX) {
    throw invalid(`the ${kind} ${name.slice(0, 40)}… is longer than ${TOPIC_BYTES_MAX} bytes`);
  }
  lastChecked = name;
  return name;
}

export function hasWildcard(pattern: string): boolean {
  const tokens = pattern.split(pattern.includes(".") ? "." : ":");
  return tokens.includes("*") || tokens.includes(">");
}

/** Decodes bytes in the node's JSON, which are text if they are UTF-8. */
export function decodeBytes(bytes: JobBytes): Uint8Array {
  return typeof bytes === "string" ? bytesOf(bytes) : fromBase64(bytes.base64);
}

export function isGiven(value: unknown): boolean {
  return value !== undefined && value !== null;
}

/** Refuses a value that loses its meaning as text. All objects, for example, would become the same key. */
export function checkText(value: unknown, kind: "option" | "header", name: string): void {
  if (typeof value === "string") {
    if (!value.isWellFormed()) throw invalid(`the ${kind} ${name} has half a surrogate pair`);
  } else if (typeof value === "number") {
    if (!(Math.abs(value) <= Number.MAX_SAFE_INTEGER))
      throw invalid(`the ${kind} ${name} is ${value}, which is not an exact number; pass text instead`);
  } else if (typeof value !== "bigint") {
    throw invalid(`the ${kind} ${name} cannot be a value of type ${typeof value}; convert it to text`);
  }
}

/** Combines the user's headers with instructions to the node, and leaves out those without a value. */
export function encodeHeaders(
  ...groups: (Record<string, string | number | undefined> | undefined)[]
): MsgHdrs | undefined {
  let encoded: MsgHdrs | undefined;
  for (const group of groups) {
    for (const name in group) {
      if (!isGiven(group[name])) continue;
      checkText(group[name], "header", name);
      const value = String(group[name]);
      if (!/^[!-9;-~]+$/.test(name)) throw invalid(`${JSON.stringify(name)} is not a valid header name`);
      if (/[\r\n]/.test(value)) throw invalid(`the value of the header ${name} has a line break`);
      (encoded ??= emptyHeaders()).set(name, value);
    }
  }
  return encoded;
}

/** Writes milliseconds as a time that the node reads. */
export function duration(milliseconds: number | undefined): string | undefined {
  if (milliseconds === undefined) return undefined;
  if (!Number.isFinite(milliseconds) || milliseconds < 0)
    throw invalid(`${inspect(milliseconds)} is not a valid number of milliseconds`);
  // Without the subtraction, the error of a product such as 2.007 * 1000 would add a millisecond.
  return `${Math.ceil(milliseconds - 1e-6)}ms`;
}
