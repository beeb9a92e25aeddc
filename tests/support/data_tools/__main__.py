"""Capture tools' requests, and record Nomad's responses: python -m tests.support.data_tools [TOOL ...]"""

import json
import re
import sys

from tests.compare.programs import find_nomad
from tests.support.data_tools.live import TOOLS, run_tool
from tests.support.data_tools.replay import RECORDINGS, replay
from tests.support.wire.comparison import UUID

_GENERATED_IDS = {
    rf"(?<=/evaluation/){UUID.pattern}": "{eval}",
    rf"(/client/fs/\w+/){UUID.pattern}": r"\1{alloc}",
    r"dagster/dispatch-[\w-]+": "{job}",
}
# Airflow's task tokens and JupyterHub's API tokens.
_SECRETS = re.compile(r"eyJ[\w-]+\.[\w-]+\.[\w-]+|\b[0-9a-f]{32}\b")
_JOB = re.compile(r"/v1/job/([^/?]+)")


def _exchanges(case, requests):
    """Return the requests without repeated polls, and without polls of an earlier case's job."""
    writes = [request for request in requests if request["method"] != "GET"]
    is_service = any('"Type": "service"' in json.dumps(request) for request in writes)
    if is_service or (case == "cancellation" and writes[-1]["method"] == "DELETE"):
        task = "runs"
    else:
        task = "fails" if case.endswith("failure") else "succeeds"
    exchanges, seen, written = [], set(), False
    for request in json.loads(_SECRETS.sub("redacted", json.dumps(requests))):
        for pattern, name in _GENERATED_IDS.items():
            request["path"] = re.sub(pattern, name, request["path"])
        path, job = request["path"], _JOB.match(request["path"])
        if request["method"] != "GET":
            seen, written = set(), True
        elif path in seen or not (written if "{" in path else not job or job[1] in str(writes)):
            continue
        else:
            seen.add(path)
        exchanges.append({"name": f"{case} {len(exchanges)}", "task": task, "request": request})
    return exchanges


def record(runs, nomad):
    """runs: the result of `run_tool`, by tool."""
    requests = {
        tool: [row for case in run["requests"].items() for row in _exchanges(*case)]
        for tool, run in runs.items()
    }
    for tool, exchanges in replay(requests, nomad).items():
        (RECORDINGS / f"{tool}.jsonl").write_text(
            "".join(f"{json.dumps(row)}\n" for row in exchanges)
        )


if __name__ == "__main__":
    if unknown := set(sys.argv[1:]) - set(TOOLS):
        sys.exit(f"Unknown tool {min(unknown)}. Choose from: {', '.join(TOOLS)}")
    record({tool: run_tool(tool) for tool in sys.argv[1:] or TOOLS}, find_nomad())
