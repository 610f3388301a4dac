"""The cases, and one interface to the three clients. Each operation makes a new connection to `server`."""

import json
import os
import select
import subprocess
import sys
import tomllib
from pathlib import Path

from nodes import PATIENCE, PROGRAM

CLIENTS = ["python", "typescript", "command"]
ENVIRONMENT = {**os.environ, "TZ": "Europe/Berlin"}
WAIT_FOR_FINISH = "touch begun; until [ -e finish ]; do sleep 0.05; done"


def read_cases(name):
    return tomllib.loads((Path(__file__).parents[1] / f"{name}.toml").read_text())


class Failure(Exception):
    """A call has raised an error of its SDK, or a command has exited with an error."""


class Sdk:
    """Has a method for each operation of the drivers."""

    def __init__(self, name):
        self.name = name
        python = [sys.executable, Path(__file__).with_name("driver.py")]
        command = python if name == "python" else ["node", os.environ["TYPESCRIPT_DRIVER"]]
        self._driver = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=ENVIRONMENT)

    def __getattr__(self, operation):
        def perform(server, *arguments):
            self._driver.stdin.write(json.dumps([operation, server, arguments]).encode() + b"\n")
            self._driver.stdin.flush()
            assert select.select([self._driver.stdout], [], [], 4 * PATIENCE)[0], "the driver does not answer"
            outcome = json.loads(self._driver.stdout.readline())
            if "error" in outcome:
                raise Failure(outcome["error"])
            return outcome["result"]

        return perform

    def literal(self, text):
        """Returns the expression for a text."""
        return json.dumps(text)

    def close(self):
        self._driver.kill()
        self._driver.wait()


class Command:
    """The same operations with the commands. Their expressions are plain text."""

    name = "command"

    def __init__(self):
        self._process = None

    def forward(self, server, source, topic):
        self._run(server, "pub", topic, self._run(server, "get", source))

    def ask(self, server, topic):
        return self._run(server, "request", topic, "", f"--timeout={PATIENCE}s").removesuffix("\n")

    def submit(self, server, topic, expressions):
        flags = [f"--{name}={text}" for name, text in expressions.items()]
        return json.loads(self._run(server, "job", "submit", topic, "", "--json", *flags))

    def work(self, server, topic, directory):
        self._run(server, "job", "work", topic, f"--run={WAIT_FOR_FINISH}; printf 'the result'", cwd=directory)

    def hold(self, server, topic, directory):
        self._run(server, "claim", topic, "--ttl=1h", f"--run={WAIT_FOR_FINISH}", cwd=directory)

    def literal(self, text):
        return text

    def close(self):
        if self._process:
            self._process.kill()
            self._process.wait()

    def _run(self, server, *arguments, cwd=None):
        command = [PROGRAM, *arguments, f"--server={server}"]
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        self._process = subprocess.Popen(command, cwd=cwd, env=ENVIRONMENT, text=True, **pipes)
        output, errors = self._process.communicate(timeout=4 * PATIENCE)
        if self._process.returncode != 0:
            raise Failure(errors)
        return output


def start_client(name):
    return Command() if name == "command" else Sdk(name)
