/** Carries the context of OpenTelemetry in headers, if the program has that package. It records no spans. */

import type * as OpenTelemetry from "@opentelemetry/api";
import type { Headers } from "./wire.js";

const api = load();

function load(): typeof OpenTelemetry | undefined {
  try {
    // eslint-disable-next-line @typescript-eslint/no-require-imports -- bundlers treat this form as optional
    const loaded = require("@opentelemetry/api");
    // A bundle for browsers has an empty module in its place.
    return loaded.context && loaded;
  } catch {
    return undefined;
  }
}

/** Adds the active context to the headers, unless they already name a trace. */
export function traced(headers: Headers | undefined): Headers | undefined {
  const active = api?.context.active();
  if (!api || !active || active === api.ROOT_CONTEXT) return headers;
  if (headers && inLowerCase(headers).traceparent) return headers;
  const context: Headers = {};
  api.propagation.inject(active, context);
  return { ...context, ...headers };
}

/** Calls the function in the context that a message carries. Nothing remains of the caller's context. */
export function inTraceOf<T>(message: { readonly headers: Headers }, run: () => T): T {
  if (!api) return run();
  return api.context.with(api.propagation.extract(api.ROOT_CONTEXT, inLowerCase(message.headers)), run);
}

export function untraced<T>(run: () => T): T {
  return inTraceOf({ headers: {} }, run);
}

function inLowerCase(headers: Headers): Headers {
  return Object.fromEntries(Object.entries(headers).map(([name, value]) => [name.toLowerCase(), value]));
}
