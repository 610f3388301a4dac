/** The JSON that a node answers. sdk/generate writes this file from docs/reference/openapi.json. */

export interface AgentTopic {
  member: string;
  metadata: Record<string, unknown>;
  queue: string | null;
  topic: string;
}

export interface Agent {
  agent: string | null;
  identity: string | null;
  node: string;
  topics: Array<AgentTopic>;
}

export interface Claimant {
  agent?: string;
  fence?: number;
  node: string;
  reason?: string;
}

export interface ClaimInfo {
  holder?: Claimant;
  standby_count: number;
  standbys: Array<Claimant>;
  topic: string;
}

export interface HistoryChange {
  had_rule: boolean;
  unconfirmed: Array<string>;
}

export interface MessageEventHeader {
  name: string;
  value: string;
}

export interface Sender {
  agent?: string;
  identity: string;
  node?: string;
  role?: string;
}

export interface MessageEvent {
  cursor?: string;
  encoding: "utf-8" | "base64";
  headers?: Array<MessageEventHeader>;
  payload: string;
  sender: Sender;
  time?: string;
  topic: string;
}

export interface HistoryPage {
  cursor: string;
  gap: boolean;
  has_all: boolean;
  messages: Array<MessageEvent>;
  more: boolean;
}

export interface HistoryRule {
  last: number;
  time_s: number;
  topic: string;
}

export interface HistoryRules {
  rules: Array<HistoryRule>;
}

export interface ChangedSchedule {
  id: string;
  name: string;
  topic: string;
}

export interface JobChanges {
  count: number;
  schedule_count?: number;
  schedules?: Array<ChangedSchedule>;
  skipped: number;
  unanswered: Array<string>;
}

export interface JobBytesBase64 {
  base64: string;
}

export type JobBytes = string | JobBytesBase64;

export type JobState = "running" | "failed" | "waiting" | "expired" | "cancelled" | "done";

export interface JobRuns {
  failed_in_a_row: number;
  last_outcome?: JobState;
  next_ms: Array<number>;
  skipped: number;
  warnings: Array<string>;
}

export interface JobSchedule {
  cron?: string;
  every_ms?: number;
  name: string;
  zone?: string;
}

export interface Job {
  attempt: number;
  changed_ms: number;
  due_ms?: number;
  expires_ms?: number;
  headers?: Array<[string, string]>;
  holders: Array<string>;
  id: string;
  last_error?: string;
  owner: string;
  parent?: string;
  payload?: JobBytes;
  payload_bytes?: number;
  payload_start?: JobBytes;
  progress?: string;
  result?: JobBytes;
  run_of?: string;
  runs?: JobRuns;
  schedule?: JobSchedule;
  sender: Sender;
  serial?: string;
  state: JobState;
  submitted_ms: number;
  topic: string;
  traceback?: string;
  waits_for?: string;
  worker?: string;
  worker_node?: string;
}

export interface JobReceipt {
  copies: number;
  copies_on_disk: number;
  duplicate: boolean;
  id: string;
  memory_only: boolean;
  runs?: JobRuns;
}

export interface MarkedMember {
  agent: string | null;
  member: string;
  metadata: Record<string, unknown>;
  node: string;
  queue: string | null;
  self?: boolean;
  topic?: string;
}

export interface JobStream {
  attempt: number;
  stream: string;
}

export type NextStreamEmpty = Record<never, never>;

export type NextStream = JobStream | Job | NextStreamEmpty;

export interface OutcomesMember {
  agent: string | null;
  member: string;
  node: string;
  outcome: "taken" | "acknowledged" | "refused" | "left" | "died" | "node-lost" | "timed-out";
}

export interface Outcomes {
  complete: boolean;
  copies?: number;
  copies_on_disk?: number;
  members: Array<OutcomesMember>;
}

export interface Receipt {
  dropped: number;
  held: number;
  local: number;
  nodes: number;
}

export interface StopEvent {
  attempt: number;
  id: string;
  reason: "cancelled" | "deadline" | "superseded" | "ended";
}

export interface Membership {
  agent: string | null;
  member: string;
  metadata: Record<string, unknown>;
  node: string;
  queue: string | null;
  topic: string;
}

export interface SnapshotEventNode {
  incarnation: number;
  node: string;
}

export interface SnapshotEvent {
  event: "snapshot";
  members: Array<Membership>;
  more: boolean;
  nodes: Array<SnapshotEventNode>;
}

export interface NodeUpEvent {
  event: "node-up";
  incarnation: number;
  node: string;
}

export interface NodeDownEvent {
  event: "node-down";
  incarnation: number;
  node: string;
}

export interface MemberEvent extends Membership {
  event: "joined" | "updated";
}

export interface LeftEvent {
  event: "left";
  member: string;
}

export interface GapEvent {
  event: "gap";
  frames: number | null;
  from: string;
  to: string;
}

export type WatchEvent = SnapshotEvent | NodeUpEvent | NodeDownEvent | MemberEvent | LeftEvent | GapEvent;
