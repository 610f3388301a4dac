"""Runs the scripted faults. They mostly wait, so several run at a time, each with a node of its own."""

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from clients import CLIENTS, read_cases, start_client
from nodes import PATIENCE, cluster
from proxy import Proxy

import tidings.blocking

CASES = read_cases("faults")
TOPIC = "work"
RUNS_MAX = 6
RESUME_SECONDS = 20
"""How long work goes on without a node. The commands have no setting for it."""


def wait_until(condition):
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, "the deadline has passed"
        time.sleep(0.05)


class Script:
    def __init__(self, stack, client, directory):
        self._directory = directory
        (self._node,) = stack.enter_context(cluster(directory))
        self._peer = stack.enter_context(tidings.blocking.connect(self._node.client))
        self._proxy = stack.enter_context(contextlib.closing(Proxy(self._node.client)))
        self._pool = stack.enter_context(ThreadPoolExecutor())
        self._client = stack.enter_context(contextlib.closing(start_client(client)))

    def submit(self):
        """Begins a submission without a key."""
        self._call = self._pool.submit(self._client.submit, self._proxy.address, TOPIC, {})

    def work(self):
        """Lets the client begin a job, which runs until `finish`."""
        self._job = self._peer.submit(TOPIC)
        self._begin(self._client.work)

    def hold(self):
        """Lets the client hold a claim until `finish`."""
        self._begin(self._client.hold)
        self._holder = self._peer.claims()[0].holder

    def finish(self):
        (self._directory / "finish").touch()

    def cut(self):
        self._proxy.cut()

    def cut_when_client_sends(self, text):
        self._proxy.traps.append(("client", text))

    def cut_when_node_sends(self, text):
        self._proxy.traps.append(("node", text))

    def await_cuts(self):
        wait_until(lambda: not self._proxy.traps)

    def refuse_connections_after_cut(self):
        self._proxy.refuses_after_cut = True

    def accept_connections(self):
        self._proxy.refuses_after_cut = self._proxy.is_refusing = False

    def restart_node(self):
        self._node.process.terminate()
        self._node.process.wait(PATIENCE)
        self._node.start()
        self._node.wait_for_nodes(1)

    def outlast_time_limit(self):
        time.sleep(RESUME_SECONDS + 0.5)

    def expect_one_job(self):
        receipt = self._call.result(PATIENCE)
        assert [job.id for job in self._peer.jobs()] == [receipt["id"]]
        # The command's receipt is the node's.
        assert self._client.name == "command" or not receipt["duplicate"]

    def expect_first_result(self):
        assert self._job.result(PATIENCE).text() == "the result"
        assert self._job.info().attempt == 1

    def expect_same_claim(self):
        wait_until(lambda: b'"held"' in self._proxy.from_node)
        assert self._peer.claims()[0].holder == self._holder

    def expect_free_claim(self):
        self._call.result(PATIENCE)
        self._peer.claim(TOPIC, timeout=PATIENCE).release()

    def _begin(self, operation):
        self._call = self._pool.submit(operation, self._proxy.address, TOPIC, str(self._directory))
        wait_until((self._directory / "begun").exists)


def run(client, name, directory):
    with contextlib.ExitStack() as stack:
        script = Script(stack, client, directory)
        for step, *arguments in CASES[name]:
            getattr(script, step)(*arguments)
        script.await_cuts()


@pytest.fixture(scope="module")
def runs(request, tmp_path_factory):
    selected = [item.callspec.params for item in request.session.items if item.module is request.module]
    with ThreadPoolExecutor(RUNS_MAX) as pool:
        yield {
            (one["client"], one["name"]): pool.submit(run, **one, directory=tmp_path_factory.mktemp("fault"))
            for one in selected
        }


@pytest.mark.parametrize("client", CLIENTS)
@pytest.mark.parametrize("name", CASES, ids=lambda name: name.replace(" ", "_"))
def test_client_recovers_from_fault(runs, client, name):
    runs[client, name].result()
