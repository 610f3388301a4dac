/** Messages whose publisher learns the outcome for each member, and questions to all members. */

import type { Msg } from "@nats-io/transport-node";
import type { Outcomes as OutcomesAnswer } from "./answers.js";
import type { Connection } from "./connection.js";
import type { Recipient } from "./directory.js";
import { encode } from "./encoding.js";
import { invalid, type ResponderError, TimeoutError } from "./errors.js";
import { Message } from "./message.js";
import { headersOf, parseAnswer } from "./requests.js";
import { traced } from "./tracing.js";
import type { CallOptions } from "./waiting.js";
import { checked, duration, encodeHeaders, type Headers } from "./wire.js";

export interface AskAllOptions extends CallOptions {
  headers?: Headers | undefined;
  /**
   * With fewer members, nobody gets the message, and the call raises `TooFewMembersError`. The default is 1, or 0 for
   * `askAll` and on a topic with a history.
   */
  minMembers?: number | undefined;
}

export interface AssuredOptions extends AskAllOptions {
  /** By default, the call waits until the message is in each member's mailbox on its node. */
  waitFor?: "taken" | "acknowledged" | undefined;
}

export interface Outcome {
  member: Recipient;
  outcome: "taken" | "acknowledged" | "refused" | "left" | "died" | "node-lost" | "timed-out";
}

export interface Outcomes {
  /**
   * Whether every member has reached the state that the call waited for. On a topic with a history, a second node must
   * also have the message, or else the disk of a node without peers.
   */
  complete: boolean;
  members: Outcome[];
  /** The number of nodes that are known to have the message in their history. Only on a topic with a history. */
  copies?: number;
  /** The number of those nodes that are known to have it on a disk. */
  copiesOnDisk?: number;
}

export type Answer = Message & { member: Recipient };

/** A member that has answered a question for all with an error. */
export interface Failure {
  member: Recipient;
  error: ResponderError;
}

export interface Answers {
  answers: Answer[];
  /** The members that have not answered. */
  silent: Outcome[];
  failed: Failure[];
}

/** The node ends the wait for the members itself. Its report may take this much longer. */
const REPORT_GRACE_MS = 10_000;
const WAIT_MAX_MS = 600_000;

export async function publishAssured(
  connection: Connection,
  topic: string,
  payload: unknown,
  options: AssuredOptions,
): Promise<Outcomes> {
  const request = requestOptions(connection, options, options.waitFor);
  return outcomesOf(topic, await connection.requests.call<OutcomesAnswer>(checked(topic), encode(payload), request));
}

export async function askAll(
  connection: Connection,
  topic: string,
  payload: unknown,
  options: AskAllOptions,
): Promise<Answers> {
  const answers = new Map<string, Message>();
  let outcomes: Outcome[] | undefined;
  const take = (answer: Msg) => {
    const from = headersOf(answer)?.last("Tidings-From");
    if (from) answers.set(from, answers.get(from) ?? new Message(answer, connection));
    else if (isListOfOutcomes(answer.string())) outcomes = outcomesOf(topic, parseAnswer(answer)).members;
    // An answer may arrive after the report of its acknowledgement.
    return outcomes?.every(({ member, outcome }) => outcome !== "acknowledged" || answers.has(member.id)) || undefined;
  };
  const request = requestOptions(connection, options, "answered");
  try {
    await connection.requests.exchange(checked(topic), encode(payload), request, take);
  } catch (error) {
    if (!(outcomes && error instanceof TimeoutError)) throw error;
  }
  const gathered: Answers = { answers: [], silent: [], failed: [] };
  for (const { member, outcome } of outcomes ?? []) {
    const message = answers.get(member.id);
    const error = message?.failureOn(topic);
    if (error) gathered.failed.push({ member, error });
    else if (message) gathered.answers.push(Object.assign(message, { member }));
    else gathered.silent.push({ member, outcome });
  }
  return gathered;
}

/** A member without NATS sees the reply topic, and may publish anything there. */
function isListOfOutcomes(text: string): boolean {
  try {
    const json: object = JSON.parse(text);
    return "complete" in json && "wait_for" in json && "members" in json;
  } catch {
    return false;
  }
}

function requestOptions(connection: Connection, options: AskAllOptions, waitFor: string | undefined) {
  const { timeout = Math.min(connection.requests.timeout, WAIT_MAX_MS), signal, headers, minMembers } = options;
  if (!(timeout >= 1 && timeout <= WAIT_MAX_MS))
    throw invalid(`the timeout must be 1 to ${WAIT_MAX_MS} ms, not ${timeout}`);
  const instructions = {
    "Tidings-Assured": duration(timeout),
    "Tidings-Wait-For": waitFor,
    "Tidings-Min-Members": minMembers,
  };
  const answerTimeout = timeout + REPORT_GRACE_MS;
  return { timeout, answerTimeout, signal, headers: encodeHeaders(traced(headers), instructions) };
}

function outcomesOf(topic: string, { complete, members, copies, copies_on_disk }: OutcomesAnswer): Outcomes {
  return {
    complete,
    ...(copies === undefined ? {} : { copies, copiesOnDisk: copies_on_disk ?? 0 }),
    members: members.map(({ member, node, agent, outcome }) => ({
      member: { id: member, node, agent: agent ?? undefined, address: topic },
      outcome,
    })),
  };
}
