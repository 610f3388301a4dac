/** Reads the options of public calls, so that none is ignored or changes its meaning. */

import { tagOf } from "./encoding.js";
import { invalid } from "./errors.js";
import type * as api from "./index.js";
import { inspect } from "./runtime.js";
import { checkText } from "./wire.js";

/** Options as the calls accept them, where `null` counts as not given. */
export type Input<T> = { [Name in keyof T]: InputOf<Name, T[Name]> } | null;

type InputOf<Name, Value> = Name extends "to" ? Value : Value | null | (Name extends "headers" ? HeadersInput : never);

/** The forms of the option `headers`. The last one is the class that `fetch` uses. */
export type HeadersInput = Record<string, HeaderValue> | ReadonlyMap<string, HeaderValue> | globalThis.Headers;

export type HeaderValue = string | number | bigint | null | undefined;

/** Returns the value to use for an option that is given, or refuses it. */
type Reader = (value: unknown, name: string) => unknown;

/** The type checker demands a reader for each option of `T`, and allows no others. */
type Readers<T> = Record<keyof T, Reader>;

/** Returns a function that refuses unknown options, and leaves out those that are `null`. */
function optionsWith<T extends object>(readers: Readers<T>): (given: Input<T> | undefined) => T {
  const known = new Map<string, Reader>(Object.entries(readers));
  return (given) => {
    if (given === undefined || given === null) return {} as T;
    const tag = tagOf(given);
    // A controller has the shape of options with a signal.
    if (tag === "AbortController") given = { signal: (given as api.CallOptions).signal } as Input<T> & object;
    else if (tag !== "Object")
      throw invalid(`the options must be an object with fields such as ${listOf(known)}, not of type ${tag}`);
    // Most calls need no copy, which matters for those that are made for each message.
    let options = given as T;
    for (const name in given) {
      const read = known.get(name);
      if (!read) throw invalid(`${name} is not an option: use ${listOf(known)}`);
      const value = given[name];
      // For the NATS client, `tls: null` turns TLS off. A message for `to: null` must not go to everybody.
      if (value === undefined || (value === null && (name === "tls" || name === "to"))) continue;
      const used = value === null ? undefined : read(value, name);
      if (used !== value) options = { ...options, [name]: used };
    }
    return options;
  };
}

function listOf(known: Map<string, Reader>): string {
  return [...known.keys()].join(", ").replace(/, (?=\w+$)/, " or ");
}

const asGiven: Reader = (value) => value;

const text: Reader = (value, name) => {
  checkText(value, "option", name);
  return value;
};

const milliseconds: Reader = (value, name) => {
  if (Number.isFinite(value) && (value as number) >= 0) return value;
  throw invalid(`${inspect(value)} is not a valid number of milliseconds for the option ${name}`);
};

const flagOrMilliseconds: Reader = (value, name) => (typeof value === "boolean" ? value : milliseconds(value, name));

const dateOrText: Reader = (value, name) => (tagOf(value) === "Date" ? new Date(value as Date) : text(value, name));

const headers: Reader = (value) => {
  const tag = tagOf(value);
  if (tag === "Object") return value;
  if (tag !== "Map" && tag !== "Headers")
    throw invalid(`the option headers takes an object, a Map or Headers, not a value of type ${tag}`);
  const record: Record<string, unknown> = Object.create(null);
  for (const [name, part] of value as Map<unknown, unknown>) {
    if (typeof name !== "string") throw invalid(`${inspect(name)} is not a valid header name`);
    if (name in record) throw invalid(`the header ${name} has several values, but only one can be sent`);
    record[name] = part;
  }
  return record;
};

const CALL: Readers<api.CallOptions> = { timeout: asGiven, signal: asGiven };
const ASK: Readers<api.AskOptions> = { headers, to: asGiven, ...CALL };
const ASK_ALL: Readers<api.AskAllOptions> = { headers, minMembers: text, ...CALL };
const FOLLOW: Readers<api.FollowOptions> = { offset: asGiven, onGap: asGiven, signal: asGiven };
const HISTORY: Readers<api.HistoryOptions> = { since: asGiven, last: asGiven, onGap: asGiven, ...CALL };

export const callOptions = optionsWith<api.CallOptions>(CALL);
export const runOptions = optionsWith<api.RunOptions>({ grace: asGiven });

export const connectOptions = optionsWith<api.ConnectOptions>({
  servers: asGiven,
  name: asGiven,
  scope: text,
  token: asGiven,
  user: asGiven,
  password: asGiven,
  tls: asGiven,
  start: asGiven,
  wait: asGiven,
  senders: asGiven,
  timeout: asGiven,
  stopTimeout: asGiven,
  answerOn: asGiven,
  onGap: asGiven,
  // The others go to the NATS client.
  authenticator: asGiven,
  debug: asGiven,
  ignoreAuthErrorAbort: asGiven,
  ignoreClusterUpdates: asGiven,
  inboxPrefix: asGiven,
  maxPingOut: asGiven,
  maxReconnectAttempts: asGiven,
  noAsyncTraces: asGiven,
  noEcho: asGiven,
  noRandomize: asGiven,
  pedantic: asGiven,
  pingInterval: asGiven,
  reconnect: asGiven,
  reconnectDelayHandler: asGiven,
  reconnectJitter: asGiven,
  reconnectJitterTLS: asGiven,
  reconnectTimeWait: asGiven,
  reconnectToServer: asGiven,
  resolve: asGiven,
  verbose: asGiven,
  waitOnFirstConnect: asGiven,
});

export const publishOptions = optionsWith<api.PublishOptions & { confirm?: boolean }>({
  keep: flagOrMilliseconds,
  confirm: asGiven,
  ...ASK,
});
export const askOptions = optionsWith<api.AskOptions>(ASK);
export const askAllOptions = optionsWith<api.AskAllOptions>(ASK_ALL);
export const assuredOptions = optionsWith<api.AssuredOptions>({ waitFor: text, ...ASK_ALL });
export const replyOptions = optionsWith<api.ReplyOptions>({ headers, confirm: asGiven, ...CALL });

export const joinOptions = optionsWith<api.JoinOptions>({
  metadata: asGiven,
  queue: asGiven,
  waitForAll: asGiven,
  backlogMax: asGiven,
  backlogBytesMax: asGiven,
  ...HISTORY,
});
export const membersOptions = optionsWith<api.MembersOptions>({ includeSelf: asGiven, ...CALL });
export const watchOptions = optionsWith<api.WatchOptions>({ onGap: asGiven, ...CALL });
export const historyOptions = optionsWith<api.HistoryOptions>(HISTORY);
export const keepHistoryOptions = optionsWith<api.KeepHistoryOptions>({ last: asGiven, time: milliseconds, ...CALL });
export const claimOptions = optionsWith<api.ClaimOptions>({
  ttl: asGiven,
  minNodes: asGiven,
  wait: asGiven,
  waitForAll: asGiven,
  reason: asGiven,
  ...CALL,
});

export const streamOptions = optionsWith<api.StreamOptions>({
  name: asGiven,
  wait: asGiven,
  once: asGiven,
  waitForReader: asGiven,
  ...CALL,
});
export const followOptions = optionsWith<api.FollowOptions>(FOLLOW);
export const followNamedOptions = optionsWith<api.FollowNamedOptions>({ wait: asGiven, after: asGiven, ...FOLLOW });
export const findStreamOptions = optionsWith<api.FindStreamOptions>({ wait: asGiven, after: asGiven, ...CALL });
export const stopStreamOptions = optionsWith<api.StopStreamOptions>({ id: asGiven, ...CALL });

export const submitOptions = optionsWith<api.SubmitOptions>({
  headers,
  key: text,
  serial: text,
  copies: text,
  attempts: text,
  backoff: milliseconds,
  ttl: milliseconds,
  deadline: milliseconds,
  after: milliseconds,
  at: dateOrText,
  name: text,
  every: milliseconds,
  cron: text,
  zone: text,
  tiedTo: asGiven,
  ...CALL,
});
export const jobsOptions = optionsWith<api.JobsOptions>({
  state: asGiven,
  serial: text,
  parent: asGiven,
  payloads: asGiven,
  limit: asGiven,
  ...CALL,
});
export const changeJobsOptions = optionsWith<api.ChangeJobsOptions>({
  state: asGiven,
  dryRun: asGiven,
  keepSchedules: asGiven,
  ...CALL,
});
export const jobFollowOptions = optionsWith<api.JobFollowOptions>({ attempt: asGiven, ...FOLLOW });
export const workerOptions = optionsWith<api.WorkerOptions>({ slots: asGiven, replace: asGiven, ...CALL });
