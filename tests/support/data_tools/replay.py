"""Send a tool's captured requests to a cluster, with a shell script in place of the tool's image.

A recording has the format of tests/wire/reference/. Its responses are Nomad's, once each job has reached a steady state.
"""

import json
import re
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from tests.compare.agent import until
from tests.compare.sandbox import run_module, serve
from tests.support.data_tools.cluster import Api, cluster, team_token
from tests.support.data_tools.live import TOOLS
from tests.support.data_tools.workspace import image_root, import_files
from tests.support.docs.doc_blocks import ROOT
from tests.support.wire.comparison import SOFT, find_problems
from tests.wire.record import response_row

RECORDINGS = ROOT / "tests/wire/data_tools"
# Listed in docs/reference/differences.md. None of the tools reads these fields.
_KNOWN_DIFFERENCES = re.compile(
    r'\.Events\[\]\.Delay$|\.DesiredDescription: "" != "alloc was rescheduled'
    r'|\.DeploymentStatus: .*"Healthy": false.* != null'
)
# Nomad can lose the output of a container that exits immediately.
_SCRIPTS = {
    "succeeds": "sleep 1",
    "fails": "sleep 1; exit 1",
    "runs": "trap 'exit 0' TERM; sleep 3600 & wait",
}


def replay(exchanges, nomad=None):
    """Return `exchanges`, a list for each tool, with the cluster's responses."""
    return run_module(__spec__.name, {"exchanges": exchanges, "nomad": nomad})


def problems(recorded, replayed):
    """Return the differences that could matter to a tool. The text of a log counts, and that of an error does not."""
    if recorded["request"]["path"] == "/v1/evaluation/{eval}":
        # Prefect omits the namespace. Nomad denies that request, and nomadpy must not.
        reply = replayed["response"]
        complete = reply["status"] == 200 and reply["body"]["Status"] == "complete"
        return [] if complete else [f"not a completed evaluation: {reply}"]
    ignored = {"extra"} if recorded["response"]["status"] == 200 else SOFT
    return [
        f"{kind}: {where}"
        for kind, where in find_problems(_normalized(recorded), _normalized(replayed))
        if kind not in ignored and not _KNOWN_DIFFERENCES.search(where)
    ]


def _normalized(exchange):
    """Sort keys, and drop the evaluations of failures, of which nomadpy has more."""
    response = json.loads(json.dumps(exchange["response"], sort_keys=True))
    if isinstance(rows := response["body"], list):
        response["body"] = [row for row in rows if row.get("TriggeredBy") != "alloc-failure"]
    return {"response": response}


class _Session:
    """The requests for one job, in order."""

    def __init__(self, api, namespace):
        self._api, self._query, self._ids = api, f"?namespace={namespace}", {}

    def play(self, exchange):
        replayed = self._send(exchange)
        if exchange["request"]["method"] != "GET":
            self._await_steady_state(exchange, replayed["response"]["body"])
        elif "response" in exchange:
            # Logs, services and evaluations may lag behind the allocation.
            deadline = time.monotonic() + 5
            while problems(exchange, replayed) and time.monotonic() < deadline:
                time.sleep(0.5)
                replayed = self._send(exchange)
        return replayed

    def _send(self, exchange):
        request = exchange["request"]
        body = re.sub(r"my-\w+:1", f"stand-in:{exchange['task']}", json.dumps(request["body"]))
        url = self._api.address + request["path"].format(**self._ids)
        response = self._api.request(request["method"], url, json=json.loads(body), timeout=60)
        return exchange | {"response": response_row(response)}

    def _await_steady_state(self, exchange, reply):
        request = exchange["request"]
        assert isinstance(reply, dict), f"{exchange['name']}: {reply}"
        if "EvalID" not in reply:
            return
        job_id = self._api("GET", f"/v1/evaluation/{reply['EvalID']}{self._query}")["JobID"]
        running = exchange["task"] == "runs" and request["method"] != "DELETE"

        def steady_allocs():
            evals, allocs, job = (
                self._api("GET", f"/v1/job/{job_id}{suffix}{self._query}")
                for suffix in ("/evaluations", "/allocations", "")
            )
            live = {alloc["ClientStatus"] for alloc in allocs} - {"complete", "failed"}
            expected = ({"running"}, "running") if running else (set(), "dead")
            settled = all(row["Status"] != "pending" for row in evals)
            return settled and (live, job["Status"]) == expected and allocs

        alloc = max(until(steady_allocs, exchange["name"]), key=lambda row: row["CreateIndex"])
        self._ids = {"job": job_id, "eval": reply["EvalID"], "alloc": alloc["ID"]}
        if "response" not in exchange:
            # While recording, there is no expected response to wait for.
            time.sleep(3)


def _import_stand_ins():
    root = image_root()
    for task, script in _SCRIPTS.items():
        for program in (root / "bin/python", root / "bin/prefect"):
            program.write_text(f"#!/bin/sh\necho output; echo errors >&2; {script}\n")
            program.chmod(0o755)
        import_files(f"stand-in:{task}", root, (), ['CMD ["python"]'])


def _main(directory, request):
    sessions = {}
    for tool, exchanges in request["exchanges"].items():
        for exchange in exchanges:
            # JupyterHub reuses its job, so its cases cannot run concurrently.
            case = "" if tool == "jupyterhub" else exchange["name"].split()[0]
            sessions.setdefault((tool, case), []).append(exchange)

    def play(key):
        namespace = TOOLS[key[0]].namespace
        api = Api(admin.address, {"X-Nomad-Token": team_token(admin, namespace)}, admin.verify)
        return list(map(_Session(api, namespace).play, sessions[key]))

    replayed = {}
    with cluster(directory, request["nomad"]) as admin, ThreadPoolExecutor(len(sessions)) as pool:
        _import_stand_ins()
        for (tool, _), exchanges in zip(sessions, pool.map(play, sessions), strict=True):
            replayed.setdefault(tool, []).extend(exchanges)
    return replayed


if __name__ == "__main__":
    sys.exit(serve(_main))
