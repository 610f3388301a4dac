/** The errors that calls raise, and the warnings for problems that belong to no call. */

import { inspect, types } from "./runtime.js";

/** @internal */
export { warn } from "./runtime.js";

/** The base of all errors. `code` names the problem in one word that programs can rely on. */
export class TidingsError extends Error {
  readonly code: string;

  constructor(code: string, message: string, options?: ErrorOptions) {
    super(message, options);
    this.name = new.target.name;
    this.code = code;
  }
}

/** The node does not accept the credentials, or the agent's role forbids the operation. */
export class DeniedError extends TidingsError {}
/** The function for tokens has returned a token of another user, so the agent has ended. */
export class UserChangedError extends DeniedError {}
/** The payload does not fit the topic's schema. */
export class SchemaMismatchError extends TidingsError {}
/** The payload and its headers exceed the limit of the node or of the role. */
export class TooLargeError extends TidingsError {}
/** A topic, a header, a payload or an option cannot be used. */
export class InvalidError extends TidingsError {}
/** A payload does not fit the schema with which it was read. The message names the fields. */
export class InvalidPayloadError extends InvalidError {}
/** A limit of the node has been reached, or its disk is full. */
export class LimitReachedError extends TidingsError {}
/** The node cannot do this now, but may later. */
export class UnavailableError extends TidingsError {}
/** No such node, member, stream or job is known. */
export class UnknownTargetError extends TidingsError {}
/** The topic has fewer members than an assured message requires. */
export class TooFewMembersError extends TidingsError {}
/** Nobody subscribes to the topic of a question. */
export class NoRespondersError extends TidingsError {}
/** No answer came in time. The operation may still have taken effect. */
export class TimeoutError extends TidingsError {}
/** There is no connection to a node, or it broke during the call. */
export class DisconnectedError extends TidingsError {}
/** The job cannot be cancelled or retried in its present state. */
export class JobStateError extends TidingsError {}
/** Chunks of a stream or of a job's output are no longer stored, and the reader has no `onGap`. */
export class MissingChunksError extends TidingsError {}
/** A stream with this name has already ended, and the writer has passed `once`. */
export class StreamWrittenError extends TidingsError {}

/** The responder has answered a question with an error. */
export class ResponderError extends TidingsError {
  readonly reason: string;
  /** The responder's code for the error, such as `500`. */
  readonly status: string | undefined;
  /** The payload of the answer. */
  readonly data: Uint8Array;

  constructor(topic: string, reason: string, status: string | undefined, data: Uint8Array) {
    const details = `${reason ? `: ${reason}` : ""}${status ? ` (code ${status})` : ""}`;
    super("responder_failed", `the responder on ${topic} has failed${details}`);
    this.reason = reason;
    this.status = status;
    this.data = data;
  }
}

/** A job has ended without a result. */
export class JobFailedError extends TidingsError {
  readonly state: "failed" | "cancelled" | "expired";
  readonly lastError: string | undefined;

  constructor(id: string, state: JobFailedError["state"], lastError: string | undefined) {
    super("job_failed", `the job ${id} has ended as ${state}${lastError ? `: ${lastError}` : ""}`);
    this.state = state;
    this.lastError = lastError;
  }
}

/** A stream has ended early: `failed` with the writer's reason, or `aborted` because the writer or its node is gone. */
export class StreamFailedError extends TidingsError {
  readonly state: "failed" | "aborted";
  readonly reason: string | undefined;

  constructor(id: string, state: StreamFailedError["state"], reason?: string) {
    const ending =
      state === "failed"
        ? `has failed: ${reason ?? "no reason was given"}`
        : "was aborted, because its writer or the writer's node is gone";
    super("stream_failed", `the stream ${id} ${ending}`);
    this.state = state;
    this.reason = reason;
  }
}

/** A reader has stopped a named stream. */
export class StreamStoppedError extends StreamFailedError {
  override readonly code: string = "stopped";

  constructor(id: string) {
    super(id, "failed", "stopped");
    this.message = `the stream ${id} was stopped`;
  }
}

/** The agent publishes faster than a rate allows. */
export class RateExceededError extends TidingsError {
  /** The milliseconds after which the next message may go. */
  readonly retryAfter: number;

  constructor(code: string, message: string, retryAfter: number) {
    super(code, message);
    this.retryAfter = retryAfter;
  }
}

/** An agent that holds a claim, or waits for it. */
export interface Claimant {
  node: string;
  agent?: string;
  /** The fencing number, if the agent holds the claim. */
  fence?: number;
  /** What the agent says about its claim. Nobody verifies it. */
  reason?: string;
}

class ClaimError extends TidingsError {
  /** The agent that has the claim instead, if that is known. */
  readonly holder: Claimant | undefined;

  constructor(code: string, message: string, holder?: Claimant) {
    super(code, message);
    this.holder = holder;
  }
}

/** A claim has a holder, and the agent does not wait for it. */
export class ClaimTakenError extends ClaimError {}
/** The agent no longer holds a claim, and `code` says why. */
export class ClaimLostError extends ClaimError {}

/** A refusal, as the node sends it. */
export interface Refusal {
  error: string;
  code?: string;
  operation?: "publish" | "subscribe";
  subject?: string;
  queue?: string;
  sid?: string;
  refused_sid?: string;
  retry_after_ms?: number;
  holder?: Claimant;
}

const ERRORS_BY_CODE = new Map<string, typeof TidingsError>([
  ["denied", DeniedError],
  ["schema", SchemaMismatchError],
  ["too_large", TooLargeError],
  ["invalid", InvalidError],
  ["full", LimitReachedError],
  ["busy", UnavailableError],
  ["unavailable", UnavailableError],
  ["unreachable", UnavailableError],
  ["ended", UnavailableError],
  ["too_few_nodes", UnavailableError],
  ["unknown", UnknownTargetError],
  ["no_history", UnknownTargetError],
  ["missing", MissingChunksError],
  ["written", StreamWrittenError],
  ["state", JobStateError],
  ["too_few_members", TooFewMembersError],
]);

export function errorOf({ error, code, retry_after_ms, holder }: Refusal): TidingsError {
  // The node gives no code if its answer does not fit into a message, or if it cannot build the answer now.
  code ??= error.includes("too long") ? "too_large" : "unavailable";
  if (code === "rate") return new RateExceededError(code, error, retry_after_ms ?? 0);
  if (code === "taken") return new ClaimTakenError(code, error, holder);
  return new (ERRORS_BY_CODE.get(code) ?? TidingsError)(code, error);
}

export function invalid(message: string, options?: ErrorOptions): InvalidError {
  return new InvalidError("invalid", message, options);
}

export function disconnected(message: string, options?: ErrorOptions): DisconnectedError {
  return new DisconnectedError("disconnected", message, options);
}

export function ignoreUnknown(error: unknown): undefined {
  if (!(error instanceof UnknownTargetError)) throw error;
}

/** Describes anything that was thrown. */
export function describe(thrown: unknown): string {
  if (thrown instanceof Error || types.isNativeError(thrown)) return thrown.message || thrown.name;
  return typeof thrown === "string" ? thrown : inspect(thrown);
}
