import asyncio
import inspect
import logging
import os

import pytest
from nodes import PATIENCE, cluster


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    """Runs coroutine functions as tests."""
    test = pyfuncitem.obj
    if not inspect.iscoroutinefunction(test):
        return None
    arguments = {name: pyfuncitem.funcargs[name] for name in inspect.signature(test).parameters}
    asyncio.run(asyncio.wait_for(test(**arguments), 4 * PATIENCE))
    return True


@pytest.fixture(autouse=True)
def no_background_failures(caplog):
    yield
    failures = [record for record in caplog.get_records("call") if record.levelno >= logging.ERROR and record.exc_info]
    assert not failures


@pytest.fixture(scope="session")
def servers(tmp_path_factory):
    """The client addresses of two linked nodes, which the tests share."""
    with cluster(tmp_path_factory.mktemp("shared"), 2) as nodes:
        yield [node.client for node in nodes]


@pytest.fixture(scope="session")
def mixed_servers(tmp_path_factory):
    """The same for a node of this release and one of the previous release."""
    with cluster(tmp_path_factory.mktemp("mixed"), 2, last_program=os.environ["PREVIOUS_PROGRAM"]) as nodes:
        yield [node.client for node in nodes]
