"""Replay the Nomad CLI's requests from cli_requests.jsonl, in order, against a real dev agent.

`command` sent the request. The expected response is `status`, plus `text` (the full body) or `holds` (a subset of its
JSON). `keep` saves parts of a response, which later rows reference in braces.
"""

import json
import pathlib
import time
from typing import Any

import pytest
import requests

from nomadpy.demo.cluster import free_ports
from tests.support.wire.dev_agent import running

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

ROWS = pathlib.Path(__file__).parent / "cli_requests.jsonl"
TASK = {
    "Name": "t",
    "Driver": "raw_exec",
    "Config": {"command": "/usr/bin/printf", "args": ["one\\ntwo\\nthree\\n__"]},
}
JOB = {"ID": "web", "Type": "batch", "TaskGroups": [{"Name": "g", "Tasks": [TASK]}]}


def finished_alloc(address: str) -> str:
    """Run a job that prints three lines, and return its finished allocation."""
    assert requests.put(f"{address}/v1/jobs", json={"Job": JOB}, timeout=10).ok
    deadline = time.monotonic() + 30
    while time.monotonic() < deadline:
        allocs = requests.get(f"{address}/v1/job/web/allocations", timeout=10).json()
        if allocs and allocs[0]["ClientStatus"] == "complete":
            return str(allocs[0]["ID"])
        time.sleep(0.1)
    pytest.fail(f"the job did not end: {allocs}")


def substitute(value: Any, names: dict[str, str]) -> Any:
    """Substitute saved values into part of a row."""
    text = json.dumps(value)
    for name, known in names.items():
        text = text.replace(f"{{{name}}}", known)
    return json.loads(text)


def holds(actual: Any, expected: Any) -> bool:
    if isinstance(expected, dict) and isinstance(actual, dict):
        return all(key in actual and holds(actual[key], value) for key, value in expected.items())
    return bool(actual == expected)


def test_every_request_of_nomads_command_line_gets_a_response(tmp_path: pathlib.Path) -> None:
    http, rpc, serf = free_ports(3)
    with running(tmp_path, {"ports": {"http": http, "rpc": rpc, "serf": serf}}) as address:
        names = {"alloc": finished_alloc(address)}
        for line in ROWS.read_text(encoding="utf-8").splitlines():
            row = substitute(json.loads(line), names)
            # Go writes a newline after the JSON, and no Content-Type.
            body = None if row["body"] is None else json.dumps(row["body"]).encode() + b"\n"
            url = f"{address}{row['path']}" + (f"?{row['query']}" if row["query"] else "")
            response = requests.request(
                row["method"], url, data=body, headers=row["headers"], timeout=20
            )
            message = f"nomad {row['command']}: {row['method']} {url}: {response.status_code} {response.text}"
            assert response.status_code == row["status"], message
            if "text" in row:
                assert response.text == row["text"], message
            if "holds" in row:
                assert holds(response.json(), row["holds"]), message
            for name, path in row.get("keep", {}).items():
                part = response.json()
                for key in path.split("."):
                    part = part[key]
                names[name] = part
