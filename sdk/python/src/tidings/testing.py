"""A throwaway node for tests. With pytest, use the fixture `tidings_node`."""

import json
import os
import subprocess
from typing import Self

from ._program import find_program
from .errors import UnavailableError

__all__ = ["Node"]


class Node:
    """Starts an empty node on free loopback ports, which stores nothing. Use it with `with`, or call `stop`."""

    def __init__(self) -> None:
        command = [find_program(), "dev", "--nodes=1", "--json", "--client-port=0", "--http-port=0"]
        environment = {name: value for name, value in os.environ.items() if not name.startswith(("TIDINGS_", "OTEL_"))}
        try:
            self._process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)
        except OSError as error:
            raise UnavailableError(f"cannot run {command[0]}: {error.strerror}") from error
        try:
            assert self._process.stdout
            if not (line := self._process.stdout.readline()):
                raise UnavailableError(f"the node has exited with status {self._process.wait()}")
            (addresses,) = json.loads(line)
        except BaseException:
            self.stop()
            raise
        self.server: str = addresses["client"]
        """The address for `connect`."""
        self.http: str = addresses["http"]
        """The host and port of the HTTP interface."""

    def stop(self) -> None:
        with self._process:
            self._process.kill()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
