"""A web backend that signs tokens for its users, and turns their prompts into jobs."""

import os
import re
import time
from pathlib import Path

import jwt
from flask import Flask, abort, render_template, request

import tidings.blocking

NODES = os.environ.get("PAGE_NODES", "ws://127.0.0.1:8222/nats")
KEY = jwt.Key.load(Path("web.secret").read_text().strip(), "HS256")

app = Flask(__name__, template_folder=".")
agent = tidings.blocking.connect(name="web")  # all threads of a process share it


def current_user() -> str:
    """Believes the URL. A real backend takes the user from its session."""
    user = request.args.get("user", "ann")
    return user if re.fullmatch("[a-z0-9]{1,32}", user) else abort(400)


@app.get("/")
def page() -> str:
    return render_template("index.html", user=current_user(), nodes=NODES)


@app.post("/token")
def token() -> str:
    claims = {"sub": current_user(), "role": "chat", "iat": time.time(), "exp": time.time() + 600}
    return jwt.encode(claims, KEY)


@app.post("/prompts")
def ask() -> str:
    conversation = f"chat.{tidings.encode_user(current_user())}"
    task = {"conversation": conversation, "prompt": request.get_data(as_text=True)}
    return agent.submit("prompts", task).id
