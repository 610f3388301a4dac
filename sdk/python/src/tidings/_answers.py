"""The JSON that a node answers. sdk/generate writes this file from docs/reference/openapi.json."""

from typing import Any, Literal, NotRequired, TypedDict, final


class AgentTopic(TypedDict):
    member: str
    metadata: dict[str, Any]
    queue: str | None
    topic: str


class AgentWorker(TypedDict):
    pattern: str
    slots: int


class Agent(TypedDict):
    agent: str | None
    id: str
    identity: str | None
    node: str
    topics: list[AgentTopic]
    topics_total: int
    workers: list[AgentWorker]
    workers_total: int


class Claimant(TypedDict):
    agent: NotRequired[str]
    fence: NotRequired[int]
    node: str
    reason: NotRequired[str]


class ClaimInfo(TypedDict):
    holder: NotRequired[Claimant]
    standby_count: int
    standbys: list[Claimant]
    topic: str


class HistoryChange(TypedDict):
    had_rule: bool
    unconfirmed: list[str]


class MessageEventHeader(TypedDict):
    name: str
    value: str


class Sender(TypedDict):
    agent: NotRequired[str]
    identity: str
    node: NotRequired[str]
    role: NotRequired[str]


class MessageEvent(TypedDict):
    cursor: NotRequired[str]
    encoding: Literal["utf-8", "base64"]
    headers: NotRequired[list[MessageEventHeader]]
    payload: str
    sender: Sender
    time: NotRequired[str]
    topic: str


class HistoryPage(TypedDict):
    cursor: str
    gap: bool
    has_all: bool
    messages: list[MessageEvent]
    more: bool


class HistoryRule(TypedDict):
    last: int
    time_s: int
    topic: str


class HistoryRules(TypedDict):
    rules: list[HistoryRule]


class ChangedSchedule(TypedDict):
    id: str
    name: str
    topic: str


class JobChanges(TypedDict):
    count: int
    schedule_count: NotRequired[int]
    schedules: NotRequired[list[ChangedSchedule]]
    skipped: int
    unanswered: list[str]


@final
class JobBytesBase64(TypedDict):
    base64: str


JobBytes = str | JobBytesBase64

JobState = Literal["running", "failed", "waiting", "expired", "cancelled", "done"]


class JobRuns(TypedDict):
    failed_in_a_row: int
    last_outcome: NotRequired[JobState]
    next_ms: list[int]
    skipped: int
    warnings: list[str]


class JobSchedule(TypedDict):
    cron: NotRequired[str]
    every_ms: NotRequired[int]
    name: str
    zone: NotRequired[str]


@final
class Job(TypedDict):
    attempt: int
    changed_ms: int
    due_ms: NotRequired[int]
    expires_ms: NotRequired[int]
    headers: NotRequired[list[tuple[str, str]]]
    holders: list[str]
    id: str
    last_error: NotRequired[str]
    owner: str
    parent: NotRequired[str]
    payload: NotRequired[JobBytes]
    payload_bytes: NotRequired[int]
    payload_start: NotRequired[JobBytes]
    progress: NotRequired[str]
    result: NotRequired[JobBytes]
    run_of: NotRequired[str]
    runs: NotRequired[JobRuns]
    schedule: NotRequired[JobSchedule]
    sender: Sender
    serial: NotRequired[str]
    state: JobState
    submitted_ms: int
    topic: str
    traceback: NotRequired[str]
    waits_for: NotRequired[str]
    worker: NotRequired[str]
    worker_node: NotRequired[str]


class JobReceipt(TypedDict):
    copies: int
    copies_on_disk: int
    duplicate: bool
    id: str
    memory_only: bool
    runs: NotRequired[JobRuns]


class MarkedMember(TypedDict):
    agent: str | None
    member: str
    metadata: dict[str, Any]
    node: str
    queue: str | None
    self: NotRequired[bool]
    topic: NotRequired[str]


@final
class JobStream(TypedDict):
    attempt: int
    stream: str


@final
class NextStreamEmpty(TypedDict):
    pass


NextStream = JobStream | Job | NextStreamEmpty


class OutcomesMember(TypedDict):
    agent: str | None
    member: str
    node: str
    outcome: Literal["taken", "acknowledged", "refused", "left", "died", "node-lost", "timed-out"]


class Outcomes(TypedDict):
    complete: bool
    copies: NotRequired[int]
    copies_on_disk: NotRequired[int]
    members: list[OutcomesMember]


class Receipt(TypedDict):
    dropped: int
    held: int
    local: int
    nodes: int


class StopEvent(TypedDict):
    attempt: int
    id: str
    reason: Literal["cancelled", "deadline", "superseded", "ended"]


class Membership(TypedDict):
    agent: str | None
    member: str
    metadata: dict[str, Any]
    node: str
    queue: str | None
    topic: str


class SnapshotEventNode(TypedDict):
    incarnation: int
    node: str


@final
class SnapshotEvent(TypedDict):
    event: Literal["snapshot"]
    members: list[Membership]
    more: bool
    nodes: list[SnapshotEventNode]


@final
class NodeUpEvent(TypedDict):
    event: Literal["node-up"]
    incarnation: int
    node: str


@final
class NodeDownEvent(TypedDict):
    event: Literal["node-down"]
    incarnation: int
    node: str


@final
class MemberEvent(Membership):
    event: Literal["joined", "updated"]


@final
class LeftEvent(TypedDict):
    event: Literal["left"]
    member: str


GapEvent = TypedDict("GapEvent", {"event": Literal["gap"], "frames": int | None, "from": str, "to": str})

WatchEvent = SnapshotEvent | NodeUpEvent | NodeDownEvent | MemberEvent | LeftEvent | GapEvent
