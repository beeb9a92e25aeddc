"""A framework that keeps copies of a command running: python3 framework.py NAME COPIES COMMAND...

It stores nothing. Kill it and start it again, and it takes up the tasks that it finds.
"""

import json
import os
import sys
import time
from http.client import HTTPException
from urllib.error import HTTPError
from urllib.request import Request, urlopen

NAME, COPIES, COMMAND, *ARGS = sys.argv[1:]
ADDRESS = os.environ.get("NOMAD_ADDR", "http://127.0.0.1:4646")
HEADERS = {"X-Nomad-Token": os.environ.get("NOMAD_TOKEN", "")}
TASK = {"Driver": "raw_exec", "Config": {"command": COMMAND, "args": ARGS}}
SETTINGS = {"ID": NAME, "Role": os.environ.get("ROLE"), "TaskSize": {"CPU": 100, "MemoryMB": 32}}


def send(path, body=None):
    data = None if body is None else json.dumps(body).encode()
    # Heartbeats come every 5 seconds, so a longer silence means a dead connection.
    return urlopen(Request(f"{ADDRESS}/v1/{path}", data, HEADERS), timeout=20)


def call(name, **body):
    with send(f"framework/{NAME}/{name}", body) as reply:
        return json.loads(reply.read() or "null")


def handle(event):
    if offer := event.get("Offer"):
        known = {task["TaskID"] for task in call("reconcile")}
        missing = [f"copy-{n}" for n in range(int(COPIES)) if f"copy-{n}" not in known]
        if tasks := [{"ID": name, "Task": TASK} for name in missing[: min(offer["Slots"], 100)]]:
            call("accept", OfferIDs=[offer["ID"]], Tasks=tasks)
        else:
            call("suppress")
    elif status := event.get("Status"):
        print(status["TaskID"], status["State"], status["Message"], flush=True)
        call("acknowledge", Updates=[status])
        if status["State"] in ("finished", "failed", "killed", "lost"):
            call("revive")
    elif event["Type"] == "ERROR":
        sys.exit(event["Message"])


send("frameworks", SETTINGS).close()
while True:
    try:
        with send(f"framework/{NAME}/stream") as stream:
            for line in stream:
                if line.startswith(b"data: ") and line.endswith(b"\n"):
                    try:
                        handle(json.loads(line[6:]))
                    except HTTPError as refusal:  # such as an offer that was rescinded
                        print(refusal.read().decode(), file=sys.stderr)
    except (OSError, HTTPException) as error:
        if isinstance(error, HTTPError) and error.code in (403, 404):
            sys.exit(error.read().decode())
        print("subscribing again:", error, file=sys.stderr)
    time.sleep(1)
