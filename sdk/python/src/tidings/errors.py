"""The errors of the SDK. The call that caused an error raises it."""

import builtins
from collections.abc import Mapping
from datetime import timedelta
from typing import Any

from ._claimants import Claimant


class TidingsError(Exception):
    """The base of all errors. `code` names the kind of problem in one word."""

    code = "error"

    def __init__(self, message: str, code: str | None = None) -> None:
        super().__init__(message)
        if code is not None:
            self.code = code


class InvalidError(TidingsError, ValueError):
    """A topic, payload, header or option cannot be used."""

    code = "invalid"


class InvalidPayloadError(InvalidError):
    """A payload does not fit the model with which it was read. The message names the fields."""


class DeniedError(TidingsError):
    """The credentials are wrong, or the agent's role forbids the operation."""

    code = "denied"


class UserChangedError(DeniedError):
    """The function for tokens has returned a token of another user, so the agent has ended."""

    code = "user_changed"


class SchemaMismatchError(TidingsError):
    """The payload does not match the schema of its topic."""

    code = "schema"


class RateExceededError(TidingsError):
    """The agent publishes faster than it may. The next message may go after `retry_after` seconds."""

    code = "rate"
    retry_after: float = 0.0


class TooLargeError(TidingsError):
    """The payload and headers exceed the limit of the node or of the agent's role."""

    code = "too_large"


class TooFewMembersError(TidingsError):
    """The topic has fewer members than an assured message requires, so nobody got the message."""

    code = "too_few_members"


class UnknownTargetError(TidingsError):
    """The node, member, stream or job does not exist, or the agent may not see it."""

    code = "unknown"


class LimitReachedError(TidingsError):
    """A limit of the node or of the agent's role has been reached, or the node's disk is full."""

    code = "full"


class UnavailableError(TidingsError):
    """The node cannot do it now. Try again later."""

    code = "unavailable"


class JobStateError(TidingsError):
    """The job cannot be cancelled or retried in its present state."""

    code = "state"


class NoRespondersError(TidingsError):
    """Nobody subscribes to the topic of a question."""

    code = "no_responders"


class ResponderError(TidingsError):
    """The responder has answered a question with an error. `status` is its code for that error, if it gave one."""

    code = "responder_failed"
    reason: str = ""
    status: str | None = None
    data: bytes = b""
    """The payload of the answer."""


class TimeoutError(TidingsError, builtins.TimeoutError):
    """No answer arrived in time. The operation may still have taken effect."""

    code = "timeout"


class DisconnectedError(TidingsError):
    """The agent has no connection, or lost it during the call. The operation may still have taken effect."""

    code = "disconnected"


class JobFailedError(TidingsError):
    """A job has ended without a result. `state` is `failed`, `cancelled` or `expired`."""

    code = "job_failed"
    state: str = "failed"
    last_error: str | None = None


class StreamFailedError(TidingsError):
    """A stream has ended early. `state` is `failed`, with the writer's `reason`, or `aborted`."""

    code = "stream_failed"
    state: str = "failed"
    reason: str | None = None


class StreamStoppedError(StreamFailedError):
    """Somebody has stopped a named stream. If a worker raises this, its job fails without further attempts."""

    code = "stopped"
    reason: str | None = "stopped"


class StreamWrittenError(TidingsError):
    """A stream was opened with `once`, but a stream that has ended still has the name."""

    code = "written"


class MissingChunksError(TidingsError):
    """Chunks of a stream or of a job's output are no longer stored, and the reader has no `on_gap`."""

    code = "missing"


class ClaimTakenError(TidingsError):
    """A claim has a holder, and the agent does not wait for it. `holder` is None if its node is unreachable."""

    code = "taken"
    holder: Claimant | None = None


class ClaimLostError(TidingsError):
    """The agent no longer holds a claim, and `code` says why. With `superseded`, `holder` is the one that stays."""

    holder: Claimant | None = None


class Reject(Exception):
    """Raise this in a worker to fail the job without further attempts."""


class RetryAfter(Exception):
    """Raise this in a worker to give the job back for some seconds, up to 30 days. The attempt is not a failure."""

    def __init__(self, seconds: float | timedelta) -> None:
        if isinstance(seconds, timedelta):
            seconds = seconds.total_seconds()
        if not isinstance(seconds, int | float) or not 0 <= seconds <= 30 * 86_400:
            raise InvalidError(f"a job can be retried after 0 seconds to 30 days, not after {seconds!r}")
        super().__init__(seconds)
        self.seconds = seconds


_CLASSES: dict[str, type[TidingsError]] = {
    **{error.code: error for error in TidingsError.__subclasses__() if "code" in vars(error)},
    **dict.fromkeys(["busy", "unreachable", "ended", "too_few_nodes"], UnavailableError),
    "no_history": UnknownTargetError,
    "no_reader": StreamFailedError,
    "stopped": StreamStoppedError,
}


def job_failure(id: str, state: str, last_error: str | None) -> JobFailedError:
    cause = f": {last_error}" if last_error else ""
    error = JobFailedError(f"the job {id} has ended as {state}{cause}")
    error.state = state
    error.last_error = last_error
    return error


def from_refusal(refusal: Mapping[str, Any]) -> TidingsError:
    """Translates a refusal of the node."""
    text = refusal["error"]
    # The node gives no code if its answer does not fit into a message, or if it cannot build the answer now.
    code = refusal.get("code") or ("too_large" if "too long" in text else "unavailable")
    error = _CLASSES.get(code, TidingsError)(text, code)
    if isinstance(error, RateExceededError):
        error.retry_after = refusal.get("retry_after_ms", 0) / 1000
    return error
