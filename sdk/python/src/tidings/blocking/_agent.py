"""The blocking agent, across forks and until the process exits."""

import asyncio
import atexit
import contextlib
import functools
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, ParamSpec, TypeVar

import tidings

from .. import _sigterm
from .._agent import GRACE_SECONDS
from .._threads import start_daemon
from ._jobs import Job, JobHandle, SubmittedJob, Worker, in_thread
from ._loop import Loop
from ._messages import Claim, Message, StreamReader, StreamWriter, Subscription, Watch
from ._wrapper import Closing, blocking, checked_handler, exit_on, returning, with_threaded_handler

P = ParamSpec("P")
T = TypeVar("T")

_open_agents: set["Agent"] = set()


class Agent(Closing):
    """One connection to the cluster, made by `connect`. Any thread may use it.

    In the child of a fork, the first call connects again. Subscriptions, claims and workers stay with the parent.
    """

    name: str | None
    node: str

    join = returning(Subscription, tidings.Agent.join)
    members = blocking(tidings.Agent.members)
    agents = blocking(tidings.Agent.agents)
    watch = returning(Watch, tidings.Agent.watch)
    claim = returning(Claim, tidings.Agent.claim)
    claims = blocking(tidings.Agent.claims)
    publish = blocking(tidings.Agent.publish)
    get = returning(lambda kept: None if kept is None else Message(kept), tidings.Agent.get)
    clear_kept = blocking(tidings.Agent.clear_kept)
    history = blocking(tidings.Agent.history)
    keep_history = blocking(tidings.Agent.keep_history)
    clear_history = blocking(tidings.Agent.clear_history)
    drop_history = blocking(tidings.Agent.drop_history)
    history_rules = blocking(tidings.Agent.history_rules)
    publish_assured = blocking(tidings.Agent.publish_assured)
    ask = returning(Message, tidings.Agent.ask)
    ask_all = blocking(tidings.Agent.ask_all)
    stream = returning(StreamWriter, tidings.Agent.stream)
    follow = returning(StreamReader, tidings.Agent.follow)
    find_stream = blocking(tidings.Agent.find_stream)
    follow_named = returning(StreamReader, tidings.Agent.follow_named)
    stop_stream = blocking(tidings.Agent.stop_stream)
    submit = returning(SubmittedJob, tidings.Agent.submit)
    job = returning(JobHandle, tidings.Agent.job)
    jobs = blocking(tidings.Agent.jobs)
    cancel_jobs = blocking(tidings.Agent.cancel_jobs)
    retry_jobs = blocking(tidings.Agent.retry_jobs)
    delete_jobs = blocking(tidings.Agent.delete_jobs)
    renew_token = blocking(tidings.Agent.renew_token)
    revoke = blocking(tidings.Agent.revoke)
    flush = blocking(tidings.Agent.flush)

    def __init__(self, inner: tidings.Agent, open_agent: Callable[[], Awaitable[tidings.Agent]]) -> None:
        super().__init__(inner, self._leave)
        self._open_agent = open_agent
        _open_agents.add(self)

    @property
    def connected(self) -> bool:
        """Whether the agent has a connection to a node at the moment. In the child of a fork, it connects first."""
        # A server that fails its health check gets no requests, so no other call would ever connect.
        with contextlib.suppress(tidings.TidingsError):
            self._connect_after_fork()
        return bool(self._inner.connected)

    def worker(self, pattern: str, *, slots: int = 1) -> Callable[[Callable[[Job], object]], Worker]:
        """Decorates a function that works on the jobs of a pattern, in up to `slots` threads at a time.

        Its return value is the job's result. An exception fails the attempt, and `Reject` fails the whole job.
        """

        def decorate(handler: Callable[[Job], object]) -> Worker:
            async def start(agent: tidings.Agent) -> Worker:
                return Worker(agent.worker(pattern, slots=slots)(in_thread(checked_handler(handler))), handler)

            return self._run(start)

        return decorate

    def run_forever(self, *, grace: float = GRACE_SECONDS) -> None:
        """Waits until the agent is closed. Raises the error if the node refuses a worker.

        On SIGTERM, running jobs get `grace` seconds to finish. The others are given back, and `SystemExit` is raised.
        The agent keeps its claims until the program releases them, for at most the `stop_timeout` of `connect`.
        Ctrl-C does the same without a grace period.
        """
        self._connect_after_fork()
        with _sigterm.handling(self._loop.events, self._inner._wind_down, grace):
            try:
                self._run(tidings.Agent._wait_for_end)
            except KeyboardInterrupt:
                # Python shuts executors down before `atexit`, so the jobs that use one would fail until then.
                with contextlib.suppress(tidings.TidingsError):
                    self._run(lambda agent: agent._wind_down(0))
                raise
            if self._loop.run(_sigterm.has_wound_down):
                raise SystemExit(0)

    def close(self, *, timeout: float | None = None) -> None:
        """Gives running jobs back, flushes, and ends all memberships. The end of the program does the same."""
        _open_agents.discard(self)
        if not self._loop.is_inherited:
            self._run(lambda agent: agent.close(timeout=timeout))

    def _leave(self, *error: object) -> None:
        _open_agents.discard(self)
        exit_on(self._loop, self._inner, *error)

    def _run(self, call: Callable[[Any], Awaitable[T]]) -> T:
        self._connect_after_fork()
        return super()._run(call)

    def _connect_after_fork(self) -> None:
        if self._loop.is_inherited and self in _open_agents:
            loop = Loop.current()
            with loop.connecting:
                if self._loop is not loop:
                    self._inner = loop.run(self._open_agent)
                    self._loop = loop


@dataclass(frozen=True)
class _TokenInThread:
    """Calls the function for tokens off the event loop. It is comparable, because workers compare their logins."""

    function: Callable[[], object]

    def __call__(self) -> Awaitable[object]:
        # Executors refuse calls once the main thread has ended, although other threads may still use the agent.
        return asyncio.wrap_future(start_daemon("tidings token", self.function))


def _blocking_connect(open_agent: Callable[P, Awaitable[tidings.Agent]]) -> Callable[P, Agent]:
    @functools.wraps(open_agent, assigned=())
    def connect(*arguments: P.args, **options: P.kwargs) -> Agent:
        """Connects to a node, with the arguments of `tidings.connect`. Use it with `with`, or keep the agent."""
        if callable(token := options.get("token")):
            options["token"] = _TokenInThread(checked_handler(token))
        opening = functools.partial(open_agent, *arguments, **with_threaded_handler(options))

        async def open_and_wrap() -> Agent:
            return Agent(await opening(), opening)

        return Loop.current().run(open_and_wrap)

    return connect


connect = _blocking_connect(tidings.connect)


@atexit.register
def _close_all() -> None:
    for agent in [*_open_agents]:
        agent.__exit__(SystemExit, SystemExit(), None)
