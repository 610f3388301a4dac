"""Usage: archive.py refuses|ignores|exits|pretends

A server of revision 2025-06-18. The argument says what it does with `server/discover`.
"""

import json
import sys

CAPABILITIES = {"tools": {}, "resources": {"subscribe": True}}


def send(**message: object) -> None:
    print(json.dumps({"jsonrpc": "2.0"} | message), flush=True)


for request in map(json.loads, sys.stdin):
    number = request.get("id")
    match request["method"], request.get("params"):
        case "server/discover", _ if sys.argv[1] == "exits":
            sys.exit(1)
        case "server/discover", _ if sys.argv[1] == "pretends":
            send(id=number, result={"supportedVersions": ["2026-07-28"], "capabilities": CAPABILITIES})
        case "initialize", _:
            info = {"name": "archive", "version": "1"}
            send(id=number, result={"protocolVersion": "2025-06-18", "capabilities": CAPABILITIES, "serverInfo": info})
        case _, {"uri": "file:///missing"}:
            send(id=number, error={"code": -32002, "message": "not found"})
        case "resources/subscribe" | "ping", _:
            send(id=number, result={})
        case "tools/list", _:
            send(id=number, result={"tools": [{"name": "change", "inputSchema": {"type": "object"}}]})
        case "tools/call", {"name": "change", "arguments": {"text": uri}}:
            send(method="notifications/resources/updated", params={"uri": uri})
            send(id=number, result={"content": []})
        case "tools/call", {"name": "nan"}:
            send(id=number, result={"content": [], "structuredContent": {"mean": float("nan")}})
        case "tools/call", {"arguments": arguments}:
            send(id=number, result={"content": [], "structuredContent": arguments})
        case _ if number is not None and sys.argv[1] != "ignores":
            send(id=number, error={"code": -32601, "message": "unknown method"})
