"""An MCP server that starts quickly, and misbehaves on request. Each tool returns the process id first."""

import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path


def call(tool: str, text: str) -> str:
    match tool:
        case "large":
            return "x" * int(text)
        case "variable":
            return os.environ.get(text, "")
        case "child":
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
            return str(subprocess.Popen(["sleep", "600"]).pid)
        case "hang":
            time.sleep(600)
        case "wait":
            while not Path(text).exists():
                time.sleep(0.05)
        case "line":
            return line
        case "print":
            print(text)
        case "exit":
            sys.exit(3)
    return text


is_initialized = False
for line in sys.stdin:
    request = json.loads(line)
    result: object = {}
    match request["method"]:
        case "initialize":
            server = {"name": "puppet", "version": "1"}
            result = {"protocolVersion": "2025-11-25", "capabilities": {"tools": {}}, "serverInfo": server}
        case "notifications/initialized":
            assert not is_initialized
            is_initialized = True
        case "tools/list" if len(sys.argv) > 1:
            # Each argument is a page of tools.
            page = int(request.get("params", {}).get("cursor", 1))
            tools = [{"name": name, "inputSchema": {"type": "object"}} for name in sys.argv[page].split()]
            result = {"tools": tools} | ({"nextCursor": str(page + 1)} if sys.argv[page + 1 :] else {})
        case "tools/list":
            result = {"tools": [{"name": "echo", "inputSchema": {"type": "object"}}]}
        case "tools/call":
            assert is_initialized
            answer = call(request["params"]["name"], request["params"]["arguments"]["text"])
            result = {"content": [{"type": "text", "text": text} for text in (str(os.getpid()), answer)]}
    if "id" in request:
        print(json.dumps({"result": result, "jsonrpc": "2.0", "id": request["id"]}), flush=True)
