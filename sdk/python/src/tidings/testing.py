"""A throwaway node for tests. With pytest, use the fixture `tidings_node`."""

import json
import os
import subprocess
from typing import Self

from ._program import find_program
from .errors import UnavailableError

__all__ = ["Node"]

_RUN_UNTIL_INPUT = '"$0" "$@" & exec >&- 2>&-; read -r _; kill -KILL $!; wait'
"""Ends the node after a line or the end of the input, so also if the tests are killed."""


class Node:
    """Starts an empty node on free loopback ports, which stores nothing. Use it with `with`, or call `stop`."""

    def __init__(self) -> None:
        command = [find_program(), "dev", "--nodes=1", "--json", "--client-port=0", "--http-port=0", "--log=error"]
        environment = {name: value for name, value in os.environ.items() if not name.startswith(("TIDINGS_", "OTEL_"))}
        self._process = subprocess.Popen(
            ["/bin/sh", "-c", _RUN_UNTIL_INPUT, *command],
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
        )
        try:
            assert self._process.stdout
            if not (line := self._process.stdout.readline()):
                raise UnavailableError(f"{command[0]} has not started a node: see its error output")
            (addresses,) = json.loads(line)
        except BaseException:
            self.stop()
            raise
        self.server: str = addresses["client"]
        """The address for `connect`."""
        self.http: str = addresses["http"]
        """The host and port of the HTTP interface."""

    def stop(self) -> None:
        if self._process.returncode is None:
            self._process.communicate(b"\n")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
