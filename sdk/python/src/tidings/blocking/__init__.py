"""The SDK for synchronous code. Begin with `connect`, and share the agent between threads.

Each class wraps the asynchronous one of the same name, which runs on an event loop in a background thread. Errors and
plain data, such as `tidings.Receipt`, are the same for both.
"""

from ._agent import Agent, connect
from ._jobs import Job, JobHandle, JobReader, SubmittedJob, Worker
from ._messages import Claim, Message, StreamReader, StreamWriter, Subscription, Watch

__all__ = [
    "Agent",
    "Claim",
    "Job",
    "JobHandle",
    "JobReader",
    "Message",
    "StreamReader",
    "StreamWriter",
    "SubmittedJob",
    "Subscription",
    "Watch",
    "Worker",
    "connect",
]
