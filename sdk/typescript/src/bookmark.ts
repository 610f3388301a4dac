/** Where a subscription is in the history of its topic. */

import { invalid } from "./errors.js";
import { bytesOf } from "./runtime.js";

export const NOTICES = "$TIDINGS.history";
/** A longer topic does not fit into one line of the protocol together with a cursor. */
const TOPIC_BYTES_MAX = 3_000;

export interface StartOptions {
  /** On a topic with a history, begins after this cursor, which is from the same topic or pattern. */
  since?: string | undefined;
  /** On a topic with a history, begins with this many of the latest messages. `since` overrides it. */
  last?: number | undefined;
}

/** The place after everything that has entered a subscription's mailbox. The subscription resumes there. */
export class Bookmark {
  cursor: string | undefined;
  /** Whether the subscription has restarted without resuming at this bookmark, and has yet to report the gap. */
  hasMissed = false;
  #last: number | undefined;

  constructor({ since, last }: StartOptions) {
    this.cursor = since;
    this.#last = last;
  }

  /** Whether the subscription would begin in the past. */
  get hasStart(): boolean {
    return this.cursor !== undefined || this.#last !== undefined;
  }

  move(cursor: string | undefined): void {
    this.cursor = cursor;
    this.#last = undefined;
  }

  /** Returns what precedes the topic in a subscription that begins here. */
  prefix(): string {
    return `$TIDINGS.from.${this.cursor ?? (this.#last === undefined ? "now" : `last-${this.#last}`)}.`;
  }
}

/** Returns nothing for a subscription that cannot follow a history. */
export function bookmarkFor(topic: string, queue: string | undefined, start: StartOptions) {
  const { since, last } = checkedStart(start);
  if (queue === undefined && bytesOf(topic).length <= TOPIC_BYTES_MAX) return new Bookmark({ since, last });
  if (since === undefined && last === undefined) return undefined;
  const obstacle = queue === undefined ? `a topic of more than ${TOPIC_BYTES_MAX} bytes` : "a queue group";
  throw invalid(`\`since\` and \`last\` cannot be used with ${obstacle}`);
}

export function checkedStart({ since, last }: StartOptions): StartOptions {
  if (since !== undefined && !(typeof since === "string" && /^[!-\-/-~]{1,1000}$/.test(since)))
    throw invalid(`${JSON.stringify(since)} is not a cursor: pass that of a message or a subscription`);
  if (last !== undefined && !(Number.isSafeInteger(last) && last >= 0))
    throw invalid(`\`last\` must be a number of messages, not ${last}`);
  return { since, last };
}
