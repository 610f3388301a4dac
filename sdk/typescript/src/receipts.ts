/** The receipts of confirmed messages. */

import type { Msg } from "@nats-io/transport-node";
import type * as answers from "./answers.js";
import { parseAnswer } from "./requests.js";

/** Says where a message has gone. It is on its way, but need not have arrived. */
export interface Receipt {
  /** The subscriptions on the agent's node that got it. */
  local: number;
  /** The other nodes to which it was sent. */
  nodes: number;
  /** The nodes that are down, and for which it waits. */
  held: number;
  /** The copies that were dropped because a queue was full. */
  dropped: number;
}

/** Most receipts equal the one before, and comparing their bytes is much faster than parsing them. */
let last: { bytes: Uint8Array; receipt: answers.Receipt } | undefined;

export function parseReceipt(answer: Msg): Receipt {
  const { data } = answer;
  if (!last || !areEqual(last.bytes, data)) last = { bytes: Uint8Array.from(data), receipt: parseAnswer(answer) };
  return { ...last.receipt };
}

function areEqual(left: Uint8Array, right: Uint8Array): boolean {
  if (left.length !== right.length) return false;
  for (let index = 0; index < left.length; index++) if (left[index] !== right[index]) return false;
  return true;
}
