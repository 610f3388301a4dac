/// <reference lib="esnext.disposable" preserve="true" />

export { connect } from "./agent.js";
export {
  ClaimLostError,
  ClaimTakenError,
  DeniedError,
  DisconnectedError,
  InvalidError,
  InvalidPayloadError,
  JobFailedError,
  JobStateError,
  LimitReachedError,
  MissingChunksError,
  NoRespondersError,
  RateExceededError,
  ResponderError,
  SchemaMismatchError,
  StreamFailedError,
  StreamStoppedError,
  StreamWrittenError,
  TidingsError,
  TimeoutError,
  TooFewMembersError,
  TooLargeError,
  UnavailableError,
  UnknownTargetError,
  UserChangedError,
} from "./errors.js";
export { findProgram } from "./program.js";
export { encodeUser, type Revocation } from "./users.js";
export { Reject, RetryAfter } from "./worker.js";

export type { Agent, AskOptions, PublishOptions } from "./agent.js";
export type { Answer, Answers, AskAllOptions, AssuredOptions, Failure, Outcome, Outcomes } from "./assured.js";
export type { Claim, ClaimOptions } from "./claims.js";
export type { ConnectOptions, TokenSupplier } from "./dial.js";
export type { AgentInfo, ClaimInfo, Listing, Member, MembersOptions, Metadata, Recipient } from "./directory.js";
export type { Claimant } from "./errors.js";
export type { Gap, GapHandler } from "./gaps.js";
export type { History, HistoryChange, HistoryOptions, HistoryRule, KeepHistoryOptions } from "./history.js";
export type { JobChunk, JobFollowOptions } from "./job-output.js";
export type {
  ChangeJobsOptions,
  JobChanges,
  JobHandle,
  JobInfo,
  JobsOptions,
  JobState,
  Schedule,
  ScheduleRuns,
  SubmitOptions,
  SubmittedJob,
} from "./jobs.js";
export type { Message, Payload, ReplyOptions, Sender } from "./message.js";
export type { HeadersInput, HeaderValue, Input } from "./options.js";
export type { Receipt } from "./receipts.js";
export type { StandardSchema } from "./schemas.js";
export type { RunOptions } from "./shutdown.js";
export type { FindStreamOptions, FoundStream, StopStreamOptions } from "./stream-names.js";
export type { StreamOptions, StreamWriter } from "./stream-writer.js";
export type { Chunk, FollowNamedOptions, FollowOptions } from "./streams.js";
export type { JoinOptions, Subscription } from "./subscription.js";
export type { CallOptions } from "./waiting.js";
export type { Watch, WatchEvent, WatchOptions } from "./watch.js";
export type { Headers } from "./wire.js";
export type { Job, JobHandler, Worker, WorkerOptions } from "./worker.js";
