"""The fixture that pytest finds through the package's entry point."""

from collections.abc import Iterator

import pytest

from .testing import Node


@pytest.fixture
def tidings_node(monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    """An empty node for this test alone. TIDINGS_SERVER names it, so `connect` needs no address."""
    with Node() as node:
        monkeypatch.setenv("TIDINGS_SERVER", node.server)
        for name in ("TIDINGS_TOKEN", "TIDINGS_HTTP"):
            monkeypatch.delenv(name, raising=False)
        yield node
