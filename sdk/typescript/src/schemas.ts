/** Reads payloads with the schemas of any library that follows Standard Schema, such as Zod, Valibot and ArkType. */

import { decodeJson } from "./encoding.js";
import { invalid, InvalidPayloadError } from "./errors.js";

const ISSUES_MAX = 10;

interface Issue {
  readonly message: string;
  readonly path?: ReadonlyArray<PropertyKey | { readonly key: PropertyKey }> | undefined;
}

type Result<T> = { readonly value: T; readonly issues?: undefined } | { readonly issues: ReadonlyArray<Issue> };

/** A schema of a library that follows Standard Schema, such as Zod, Valibot or ArkType. */
export interface StandardSchema<T = unknown> {
  readonly "~standard": { readonly validate: (value: unknown) => Result<T> | Promise<Result<T>> };
}

export async function parse<T>(data: Uint8Array, schema: StandardSchema<T>): Promise<T> {
  if (!schema?.["~standard"]) throw invalid("parse needs a Standard Schema, such as one of Zod or Valibot");
  let value: unknown;
  try {
    value = decodeJson(data);
  } catch (cause) {
    throw new InvalidPayloadError("invalid", "the payload is not JSON", { cause });
  }
  const result = await schema["~standard"].validate(value);
  if (!result.issues) return result.value;
  const issues = result.issues.slice(0, ISSUES_MAX).map(describeIssue);
  throw new InvalidPayloadError("invalid", `the payload does not fit its schema: ${issues.join("; ")}`);
}

function describeIssue({ message, path = [] }: Issue): string {
  const field = Array.from(path, (part) => String(typeof part === "object" ? part.key : part)).join(".");
  return field ? `${field}: ${message}` : message;
}
