"""A web backend that turns each prompt into a job, and passes the job's output on to the page."""

import json
import uuid
from collections.abc import Iterator

from flask import Flask, Response, request, send_file

import tidings.blocking

app = Flask(__name__)
agent = tidings.blocking.connect(name="web")  # all threads of a process share it


@app.get("/")
def page() -> Response:
    return send_file("index.html")


@app.post("/answers")
def ask() -> dict[str, str]:
    # With a key, the SDK can safely submit the job again if its node restarts during the call.
    job = agent.submit("chat", request.get_json()["prompt"], key=str(uuid.uuid4()))
    return {"id": job.id}


@app.get("/answers/<job_id>")
def answer(job_id: str) -> Response:
    return Response(events_of(job_id), mimetype="text/event-stream")


def events_of(job_id: str) -> Iterator[str]:
    try:
        for chunk in agent.job(job_id).follow():
            if chunk.restarts:
                yield event("restart", "")
            yield event("token", chunk.text())
        yield event("end", "done")
    except tidings.TidingsError as error:
        yield event("end", str(error))


def event(name: str, text: str) -> str:
    return f"event: {name}\ndata: {json.dumps(text)}\n\n"
