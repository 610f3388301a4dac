"""Process groups, publish/subscribe, streams and jobs for agents. Begin with `connect` or `tidings.blocking`."""

from ._agent import Agent, Receipt, connect
from ._assured import Answer, Answers, Failure, Outcome, Outcomes
from ._chunks import Chunk
from ._claimants import Claimant, ClaimInfo
from ._claims import Claim
from ._gaps import Gap
from ._headers import Headers
from ._history import History, HistoryChange, HistoryRule
from ._job_output import JobChunk, JobReader
from ._jobs import ChangedSchedule, JobChanges, JobHandle, JobInfo, JobState, Schedule, ScheduleRuns, SubmittedJob
from ._link.users import encode_user
from ._members import AgentInfo, Listing, Member, Recipient, WorkerInfo
from ._messages import Message, Payload, Sender
from ._program import find_program
from ._stream_names import FoundStream
from ._stream_writers import StreamWriter
from ._streams import StreamReader
from ._subscriptions import Subscription
from ._tokens import Revocation
from ._watches import MemberEvent, NodeEvent, Watch, WatchEvent
from ._workers import Job, Worker
from .errors import (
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
    Reject,
    ResponderError,
    RetryAfter,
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
)

__all__ = [
    "Agent",
    "AgentInfo",
    "Answer",
    "Answers",
    "ChangedSchedule",
    "Chunk",
    "Claim",
    "ClaimInfo",
    "ClaimLostError",
    "ClaimTakenError",
    "Claimant",
    "DeniedError",
    "DisconnectedError",
    "Failure",
    "FoundStream",
    "Gap",
    "Headers",
    "History",
    "HistoryChange",
    "HistoryRule",
    "InvalidError",
    "InvalidPayloadError",
    "Job",
    "JobChanges",
    "JobChunk",
    "JobFailedError",
    "JobHandle",
    "JobInfo",
    "JobReader",
    "JobState",
    "JobStateError",
    "LimitReachedError",
    "Listing",
    "Member",
    "MemberEvent",
    "Message",
    "MissingChunksError",
    "NoRespondersError",
    "NodeEvent",
    "Outcome",
    "Outcomes",
    "Payload",
    "RateExceededError",
    "Receipt",
    "Recipient",
    "Reject",
    "ResponderError",
    "RetryAfter",
    "Revocation",
    "Schedule",
    "ScheduleRuns",
    "SchemaMismatchError",
    "Sender",
    "StreamFailedError",
    "StreamReader",
    "StreamStoppedError",
    "StreamWriter",
    "StreamWrittenError",
    "SubmittedJob",
    "Subscription",
    "TidingsError",
    "TimeoutError",
    "TooFewMembersError",
    "TooLargeError",
    "UnavailableError",
    "UnknownTargetError",
    "UserChangedError",
    "Watch",
    "WatchEvent",
    "Worker",
    "WorkerInfo",
    "connect",
    "encode_user",
    "find_program",
]
