"""A client that openapi-python-client generates publishes a message, and submits, reads and cancels a job."""

import asyncio
import io
import json
import subprocess
import sys
import tempfile
from importlib import import_module
from pathlib import Path
from typing import Any
from urllib.request import urlopen

from nodes import n1, n2


def call(operation: str, *path: str, body: bytes | None = None) -> Any:
    client = import_module("generated").Client(n1.http_url)
    content = {"body": import_module("generated.types").File(io.BytesIO(body))} if body else {}
    response = import_module(f"generated.api.{operation}").sync_detailed(*path, client=client, **content)
    assert response.status_code < 300, response
    return response.parsed


def next_event(events: io.BufferedIOBase, field: str) -> Any:
    data = (json.loads(line.removeprefix(b"data:")) for line in events if line.startswith(b"data:"))
    return next(event[field] for event in data if field in event)


with tempfile.TemporaryDirectory() as directory:
    generate = ["openapi-python-client", "generate", "--url", f"{n1.http_url}/v1/openapi.json", "--meta=none"]
    generate += ["--fail-on-warning", f"--output-path={directory}/generated"]
    subprocess.run(generate, check=True, env={"PATH": str(Path(sys.executable).parent)})
    sys.path.append(directory)

    with urlopen(f"{n2.http_url}/v1/topics/news/messages") as messages:
        asyncio.run(n1.wait_for_member("news"))
        assert call("messages.publish", "news", body=b"hello").nodes == 1
        assert next_event(messages, "payload") == "hello"
    with urlopen(f"{n1.http_url}/v1/topics/back/messages") as messages:
        asyncio.run(n2.wait_for_member("back"))
        urlopen(f"{n2.http_url}/v1/topics/back", b"hello").close()
        assert next_event(messages, "payload") == "hello"

    receipt = call("jobs.submit_job", "render", body=b"scene")
    job = call("jobs.get_job", receipt.id)
    assert (job.payload, job.sender.identity) == ("scene", "unverified"), job
    assert [listed.id for listed in call("jobs.list_jobs").jobs] == [receipt.id]
    assert call("jobs.cancel_job", receipt.id).state == "cancelled"
