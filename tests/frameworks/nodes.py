"""The two nodes that `tests/frameworks/run` has started for a program."""

import asyncio
import json
import sys
from dataclasses import dataclass
from urllib.parse import quote
from urllib.request import urlopen


@dataclass
class Node:
    nats_url: str
    http_url: str

    async def wait_for_member(self, topic: str) -> None:
        """Waits until this node knows a subscriber of the topic."""
        while True:
            with urlopen(f"{self.http_url}/v1/topics/{quote(topic, safe='')}/members") as response:
                if json.load(response):
                    return
            await asyncio.sleep(0.02)


n1, n2 = (Node(f"nats://{node['client']}", f"http://{node['http']}") for node in json.loads(sys.argv[1]))
