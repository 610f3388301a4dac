"""Measures the memory and the disk space of nodes, and judges whether they level off."""

import contextlib
import re
from collections import defaultdict
from pathlib import Path
from statistics import median

from nodes import Node

GROWTH_MIB_MAX = 2
"""A third of an hour has about 9,000 connections and 5,000 jobs, so this is a few hundred bytes for each."""


def memory_mib(node: Node) -> float:
    """Leaves out the pages of the program's file, which the kernel loads and drops as it likes."""
    assert node.process and node.process.poll() is None, f"{node.name} has exited by itself"
    status = Path(f"/proc/{node.process.pid}/status").read_text()
    return int(re.findall(r"RssAnon:\s*(\d+)", status)[0]) / 1024


def disk_mib(node: Node) -> float:
    """Counts blocks, because the store of jobs is a sparse file."""
    blocks = 0
    for file in (node.directory / "data").rglob("*"):
        with contextlib.suppress(FileNotFoundError):  # The node renames its temporary files.
            blocks += file.stat().st_blocks
    return blocks * 512 / 2**20


class Footprint:
    """The samples of one measure, such as the memory of n1, for each interval."""

    def __init__(self) -> None:
        self.samples: defaultdict[int, list[float]] = defaultdict(list)

    def median(self, first: int, end: int) -> float:
        return median(sample for interval in range(first, end) for sample in self.samples[interval])

    def last_two_thirds(self) -> tuple[float, float]:
        """Returns the medians of the middle and the last third, which a peak after a restart does not move."""
        count = len(self.samples)
        return self.median(count // 3, 2 * count // 3), self.median(2 * count // 3, count)
