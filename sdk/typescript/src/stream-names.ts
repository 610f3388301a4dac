/** Finds and stops streams by their names. */

import { ignoreUnknown, invalid } from "./errors.js";
import type { Requests } from "./requests.js";
import type { CallOptions } from "./waiting.js";
import { checked, duration } from "./wire.js";

export interface FindStreamOptions extends CallOptions {
  /** How long to wait for a writer, in addition to `timeout`. The default is 0, and `Infinity` is allowed. */
  wait?: number | undefined;
  /** The id of a stream to ignore, so that you can wait for the next one with the same name. */
  after?: string | undefined;
}

export interface StopStreamOptions extends CallOptions {
  /** Stops only this stream, and not a newer one with the same name. */
  id?: string | undefined;
}

export interface FoundStream {
  id: string;
  ended: boolean;
}

/** How long the node holds one request about a name. It cannot tell when the agent has stopped waiting. */
const WAIT_MS = 10_000;

export function isNamed(id: string): boolean {
  return /^named\..+?-\d+-\d+\../.test(id);
}

/** Makes a long wait out of several requests. The node ends each one that has waited in vain with the code `notYet`. */
export async function waitForName<T>(
  requests: Requests,
  { name, notYet }: { name: string; notYet: string },
  { wait = 0, timeout = requests.timeout, signal }: Omit<FindStreamOptions, "after">,
  ask: (wait: string | undefined, options: { timeout: number; signal: AbortSignal }) => Promise<T>,
): Promise<T> {
  if (typeof wait !== "number" || !(wait >= 0)) throw invalid(`wait must be a number of milliseconds, not ${wait}`);
  const deadline = performance.now() + wait;
  return requests.repeat(`the stream ${name}`, { timeout: wait + timeout, signal }, async (signal) => {
    for (;;) {
      const remaining = deadline - performance.now();
      const part = remaining > 0 ? duration(Math.min(remaining, WAIT_MS)) : undefined;
      try {
        return await ask(part, { timeout: WAIT_MS + timeout, signal });
      } catch (error) {
        if ((error as { code?: string })?.code !== notYet || remaining <= WAIT_MS) throw error;
      }
    }
  });
}

/** Raises `UnknownTargetError` if no stream has the name. */
export async function findStream(requests: Requests, name: string, options: FindStreamOptions): Promise<FoundStream> {
  const subject = `$TIDINGS.stream.find.${checked(name, "stream name")}`;
  return waitForName(requests, { name, notYet: "unknown" }, options, async (wait, limits) => {
    const payload = JSON.stringify({ wait, after: options.after });
    const request = { ...limits, isPoll: true };
    const { stream, ended } = await requests.call<{ stream: string; ended: boolean }>(subject, payload, request);
    return { id: stream, ended };
  });
}

export async function stopStream(requests: Requests, name: string, options: StopStreamOptions): Promise<boolean> {
  const { timeout, signal } = options;
  const subject = `$TIDINGS.stream.stop.${checked(name, "stream name")}`;
  // With the id, the request can be repeated during an outage without stopping the name's next stream.
  const stream = options.id ?? (await findStream(requests, name, { timeout, signal }).catch(ignoreUnknown))?.id;
  if (stream === undefined) return false;
  const answer = requests.query<{ stopped: boolean }>(subject, JSON.stringify({ stream }), { timeout, signal });
  return (await answer.catch(ignoreUnknown))?.stopped ?? false;
}
