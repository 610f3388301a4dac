/** The requests that read the history of topics, and that declare it. */

import { headers as emptyHeaders, type Msg } from "@nats-io/transport-node";
import type * as answers from "./answers.js";
import { checkedStart, type StartOptions } from "./bookmark.js";
import type { Connection } from "./connection.js";
import type { GapOptions } from "./gaps.js";
import { Message } from "./message.js";
import { bytesOf, fromBase64 } from "./runtime.js";
import type { CallOptions } from "./waiting.js";
import { checked } from "./wire.js";

/** Without `since` and `last`, the whole history is read. The timeout applies to each page. */
export interface HistoryOptions extends CallOptions, GapOptions, StartOptions {}

export interface KeepHistoryOptions extends CallOptions {
  /** How many messages each topic keeps, by default 1,000. */
  last?: number | undefined;
  /** For how many milliseconds it keeps them, by default 7 days. */
  time?: number | undefined;
}

/** The messages that a topic or pattern has had. */
export interface History {
  /** The oldest comes first. */
  messages: Message[];
  /** The `since` with which to get the later messages, also if there were none so far. */
  cursor: string;
  /** Whether messages may be missing before or between these. */
  gap: boolean;
}

/** Gives the topics of a pattern a history. */
export interface HistoryRule {
  pattern: string;
  /** How many messages each topic keeps. */
  last: number;
  /** For how many milliseconds it keeps them. */
  time: number;
}

/** The result of declaring, clearing or dropping a history. */
export interface HistoryChange {
  /** Whether the pattern had a rule before. */
  hadRule: boolean;
  /** The live nodes that have not confirmed the change. They get it as soon as they can. */
  unconfirmed: string[];
}

export async function readHistory(connection: Connection, topic: string, options: HistoryOptions): Promise<History> {
  const fields = { topic: checked(topic), ...checkedStart(options) };
  const messages: Message[] = [];
  let gap = false;
  for (;;) {
    const page = await request<answers.HistoryPage>(connection, "read", fields, options);
    messages.push(...page.messages.map((message) => messageOf(connection, message)));
    gap ||= page.gap;
    fields.since = page.cursor;
    if (page.more) continue;
    if (gap) connection.reportGap(options.onGap, { topic, reason: "history", count: undefined });
    return { messages, cursor: page.cursor, gap };
  }
}

/** Whether the node vouches that its history has all messages of a subscription after this cursor. */
export async function isComplete(connection: Connection, topic: string, since: string): Promise<boolean> {
  const page = request<answers.HistoryPage>(connection, "read", { topic, since, limit: 1 }, {});
  return page.then(({ gap, has_all }) => has_all && !gap).catch(() => false);
}

export async function listRules(connection: Connection, options: CallOptions): Promise<HistoryRule[]> {
  const { rules } = await request<answers.HistoryRules>(connection, "rules", {}, options);
  return rules.map(({ topic, last, time_s }) => ({ pattern: topic, last, time: time_s * 1000 }));
}

export async function changeHistory(
  connection: Connection,
  verb: "keep" | "clear" | "drop",
  pattern: string,
  options: CallOptions,
  fields: object = {},
): Promise<HistoryChange> {
  const all = { topic: checked(pattern), ...fields };
  const { had_rule, unconfirmed } = await request<answers.HistoryChange>(connection, verb, all, options);
  return { hadRule: had_rule, unconfirmed };
}

async function request<T>(connection: Connection, verb: string, fields: object, { timeout, signal }: CallOptions) {
  const { requests } = connection;
  const parts = [`$TIDINGS.history.${verb}`, JSON.stringify(fields), { timeout, signal }] as const;
  // Never retry `clear`, because a retry would also remove the messages that were published meanwhile.
  return verb === "clear" ? requests.call<T>(...parts) : requests.query<T>(...parts);
}

/** Returns the message as a replay would deliver it. */
function messageOf(connection: Connection, fields: answers.MessageEvent): Message {
  const { topic, payload, encoding, sender } = fields;
  const ofNode = {
    "Tidings-Agent": sender.agent,
    "Tidings-Identity": sender.identity,
    "Tidings-Role": sender.role,
    "Tidings-Node": sender.node,
    "Tidings-Cursor": fields.cursor,
    "Tidings-Time": fields.time,
  };
  const headers = emptyHeaders();
  for (const [name, value] of Object.entries(ofNode)) if (value) headers.set(name, value);
  for (const { name, value } of fields.headers ?? []) {
    // The client throws on a malformed header, with which one publisher could make the whole history unreadable.
    if (/^[!-9;-~]+$/.test(name) && !/[\r\n]/.test(value)) headers.append(name, value);
  }
  const data = encoding === "base64" ? fromBase64(payload) : bytesOf(payload);
  return new Message({ subject: topic, data, headers } as Msg, connection);
}
