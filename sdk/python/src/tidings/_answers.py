"""The JSON that a node answers. sdk/generate writes this file from docs/reference/openapi.json."""

from typing import Any, Literal, NotRequired, TypedDict, final


@final
class AgentTopic(TypedDict):
    member: str
    metadata: dict[str, Any]
    queue: str | None
    topic: str


@final
class AgentWorker(TypedDict):
    pattern: str
    slots: int


@final
class Agent(TypedDict):
    agent: str | None
    id: str
    identity: str | None
    node: str
    scope: str
    topics: list[AgentTopic]
    topics_total: int
    workers: list[AgentWorker]
    workers_total: int


@final
class Claimant(TypedDict):
    agent: NotRequired[str]
    fence: NotRequired[int]
    node: str
    reason: NotRequired[str]
    topic: NotRequired[str]


@final
class ClaimWait(TypedDict):
    code: Literal[
        "starting",
        "holder_down",
        "no_majority",
        "too_few_nodes",
        "new_nodes",
        "silent_node",
        "unreachable_rival",
        "other",
    ]
    until_ms: NotRequired[int]


@final
class ClaimInfo(TypedDict):
    holder: NotRequired[Claimant]
    standby_count: int
    standbys: list[Claimant]
    topic: str
    wait: NotRequired[ClaimWait]


@final
class HistoryChange(TypedDict):
    had_rule: bool
    unconfirmed: list[str]


@final
class MessageEventHeader(TypedDict):
    name: str
    value: str


@final
class MessageEventPart(TypedDict):
    last: bool
    offset: int
    total: int


@final
class Sender(TypedDict):
    agent: NotRequired[str]
    identity: str
    node: NotRequired[str]
    role: NotRequired[str]


@final
class MessageEvent(TypedDict):
    age_s: NotRequired[float]
    cursor: NotRequired[str]
    encoding: Literal["utf-8", "base64"]
    headers: NotRequired[list[MessageEventHeader]]
    headers_omitted: NotRequired[int]
    part: NotRequired[MessageEventPart]
    payload: str
    reply_to: NotRequired[str]
    sender: Sender
    time: NotRequired[str]
    topic: str


@final
class HistoryPage(TypedDict):
    cursor: str
    gap: bool
    has_all: bool
    messages: list[MessageEvent]
    more: bool


@final
class HistoryRule(TypedDict):
    last: int
    time_s: int
    topic: str


@final
class HistoryRules(TypedDict):
    rules: list[HistoryRule]


@final
class ChangedSchedule(TypedDict):
    id: str
    name: str
    topic: str


@final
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


@final
class JobRuns(TypedDict):
    failed_in_a_row: int
    last_outcome: NotRequired[JobState]
    next_ms: list[int]
    skipped: int
    warnings: list[str]


@final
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


@final
class JobReceipt(TypedDict):
    copies: int
    copies_on_disk: int
    duplicate: bool
    id: str
    job: NotRequired[Job]
    memory_only: bool
    runs: NotRequired[JobRuns]


@final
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


@final
class OutcomesMember(TypedDict):
    agent: str | None
    member: str
    node: str
    outcome: Literal["taken", "acknowledged", "refused", "left", "died", "node-lost", "timed-out"]


WaitFor = Literal["taken", "acknowledged"]


@final
class Outcomes(TypedDict):
    complete: bool
    copies: NotRequired[int]
    copies_on_disk: NotRequired[int]
    members: list[OutcomesMember]
    wait_for: WaitFor


@final
class Receipt(TypedDict):
    dropped: int
    held: int
    local: int
    nodes: int


@final
class StopEvent(TypedDict):
    attempt: int
    id: str
    reason: Literal["cancelled", "deadline", "superseded", "ended"]
    token: str


@final
class Membership(TypedDict):
    agent: str | None
    member: str
    metadata: dict[str, Any]
    node: str
    queue: str | None
    scope: str
    topic: str


@final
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
    left: bool
    node: str


@final
class MemberEvent(TypedDict):
    agent: str | None
    member: str
    metadata: dict[str, Any]
    node: str
    queue: str | None
    scope: str
    topic: str
    event: Literal["joined", "updated"]


@final
class LeftEvent(TypedDict):
    event: Literal["left"]
    member: str
    node: str
    scope: str
    topic: str


GapEvent = TypedDict("GapEvent", {"event": Literal["gap"], "frames": int | None, "from": str, "to": str})

WatchEvent = SnapshotEvent | NodeUpEvent | NodeDownEvent | MemberEvent | LeftEvent | GapEvent
