"""Allocation, node, deployment, evaluation and server commands."""

import asyncio
import base64
import json
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.alloc.files import frames
from tests.support.cli.faking import fake_agent, recorded, run

ALLOC = recorded("allocations", "read")
NODE = recorded("nodes", "read")
AID, NID = ALLOC["ID"], NODE["ID"]


def routes() -> dict[str, Any]:
    return {
        "GET /v1/allocations": recorded("allocations", "list"),
        f"GET /v1/allocation/{AID}": ALLOC,
        f"GET /v1/client/allocation/{AID}/stats": recorded("allocations", "stats"),
        "GET /v1/nodes": recorded("nodes", "list"),
        f"GET /v1/node/{NID}": NODE,
        f"GET /v1/node/{NID}/allocations": recorded("allocations", "node-allocations"),
        "GET /v1/client/stats": recorded("nodes", "stats"),
    }


def test_alloc_status_shows_tasks_and_events(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent(routes(), monkeypatch) as agent:
        status, out, _ = run(capsys, "alloc", "status", "-stats", AID[:5])
        assert status == 0
        # The list route needs an even number of hex digits, so the last one is matched locally.
        assert agent.requests_to("GET /v1/allocations")[0][0]["prefix"] == AID[:4]
        for words in ('Task "task" is "running"', "Recent Events:", "Started", "Client Status"):
            assert words in out
        assert json.loads(run(capsys, "alloc", "status", "-json", AID)[1])["ID"] == AID
        assert "Placement Metrics" in run(capsys, "alloc-status", "-verbose", AID)[1]


def test_events_with_equal_timestamps_are_shown_newest_first(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    kinds = ("Started", "Terminated", "Restarting")
    events = [{"Type": kind, "Time": 10**18 + (kind != "Started")} for kind in kinds]
    ports = [{"Label": "http", "HostIP": "10.0.0.1", "Value": 20080, "To": to} for to in (80, 0)]
    alloc = {
        **ALLOC,
        "AllocatedResources": {"Shared": {"Ports": ports}},
        "TaskStates": {"task": {"State": "running", "Events": events}},
    }
    with fake_agent(routes() | {f"GET /v1/allocation/{AID}": alloc}, monkeypatch):
        out = run(capsys, "alloc", "status", AID)[1]
    lines = out.partition("Recent Events:\n")[2].splitlines()[1:]
    assert [line.split()[1] for line in lines] == ["Restarting", "Terminated", "Started"]
    assert "http   10.0.0.1:20080  80\nhttp   10.0.0.1:20080  the same\n" in out


@pytest.mark.parametrize(
    ("prefix", "words"),
    [
        ("a", "at least two characters"),
        ("zz", 'matches the name "zz"'),
        ("ffff", 'No allocation(s) with prefix or ID "ffff" found'),
    ],
)
def test_an_unknown_id_is_explained(
    prefix: str,
    words: str,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with fake_agent(routes(), monkeypatch):
        status, _, err = run(capsys, "alloc", "status", prefix)
    assert (status, words in err) == (1, True)


def test_an_ambiguous_id_lists_the_matches(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    stub = recorded("allocations", "list")[0]
    rows = [{**stub, "ID": "abcd" + str(i) * 32} for i in range(2)]
    with fake_agent({"GET /v1/allocations": rows}, monkeypatch):
        status, _, err = run(capsys, "alloc", "status", "abc")
    assert status == 1
    assert "abcd0000" in err
    assert "abcd1111" in err


def test_alloc_stop_restart_and_signal_send_their_arguments(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    extra_routes = {
        f"PUT /v1/allocation/{AID}/stop": recorded("allocations", "stop"),
        f"PUT /v1/client/allocation/{AID}/restart": {"Index": 0},
        f"PUT /v1/client/allocation/{AID}/signal": {"Index": 0},
    }
    with fake_agent(routes() | extra_routes, monkeypatch) as agent:
        status, out, _ = run(capsys, "alloc", "stop", "-detach", AID)
        assert (status, out.strip()) == (0, recorded("allocations", "stop")["EvalID"])
        assert run(capsys, "alloc", "restart", AID, "task")[0] == 0
        assert agent.requests[-1][2] == {"TaskName": "task", "AllTasks": False}
        assert run(capsys, "alloc", "signal", "-s", "SIGUSR1", AID)[0] == 0
        assert agent.requests[-1][2] == {"Signal": "SIGUSR1", "Task": ""}


def test_logs_default_to_the_only_task_and_print_raw_bytes(
    capfdbinary: pytest.CaptureFixture[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    from nomadpy.cli.main import main

    lines = "".join(f"line {i}\n" for i in range(30)).encode()
    framed = json.dumps({"Data": base64.b64encode(lines).decode(), "File": "f", "Offset": 9})
    with fake_agent(
        routes() | {f"GET /v1/client/fs/logs/{AID}": (200, "{}" + framed + "{}")}, monkeypatch
    ) as agent:
        assert main(["logs", AID]) == 0
        assert capfdbinary.readouterr().out == lines
        query = agent.requests[-1][1]
        assert (query["task"], query["type"], query["follow"]) == ("task", "stdout", "false")
        assert main(["logs", "-stderr", "-tail", "-n", "2", AID, "task"]) == 0
        assert capfdbinary.readouterr().out == b"line 28\nline 29\n"
        query = agent.requests[-1][1]
        assert (query["type"], query["origin"]) == ("stderr", "end")


def test_logs_of_an_unknown_task_list_the_valid_tasks(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent(routes(), monkeypatch):
        status, _, err = run(capsys, "logs", AID, "nope")
    assert status == 1
    assert "Available tasks: task" in err


def test_logs_of_a_job_take_its_running_allocation(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    extra_routes = {
        "GET /v1/jobs": [{**recorded("jobs", "list")[0], "ID": "shell"}],
        "GET /v1/job/shell/allocations": recorded("allocations", "list"),
        f"GET /v1/client/fs/logs/{AID}": (200, "{}"),
    }
    with fake_agent(routes() | extra_routes, monkeypatch):
        assert run(capsys, "logs", "-job", "shell")[0] == 0


def test_followed_logs_end_with_their_task(
    capfdbinary: pytest.CaptureFixture[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    from nomadpy.cli.main import main

    alloc = recorded("allocations", "read")
    alloc["TaskStates"]["task"]["State"] = "dead"
    late_frame, unread_frame = (
        json.dumps({"Data": base64.b64encode(data).decode()}) for data in (b"late\n", b"no")
    )
    # Output that arrives after the task exits is still shown. Two empty heartbeats end the stream.
    body = "{}" + late_frame + "{}{}" + unread_frame
    extra_routes = {
        f"GET /v1/client/fs/logs/{AID}": (200, body),
        f"GET /v1/allocation/{AID}": alloc,
    }
    with fake_agent(routes() | extra_routes, monkeypatch):
        assert main(["logs", "-f", AID]) == 0
        assert capfdbinary.readouterr().out == b"late\n"


def test_frames_survive_any_chunking_and_error_text_raises() -> None:
    stream = b'{"Data":"YQ=="}{}{"Data":"YmM=","File":"x{y"}'
    for size in range(1, len(stream)):
        chunks = [stream[i : i + size] for i in range(0, len(stream), size)]
        assert b"".join(frames(chunks)) == b"abc"
    with pytest.raises(CliError, match="no such file"):
        list(frames([b"stat x: no such file"]))
    with pytest.raises(CliError, match="incomplete frame"):
        list(frames([b'{"Data":"YQ=']))


def test_fs_lists_directories_and_prints_files(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def stat(query: dict[str, str], _body: object) -> Any:
        if query["path"] == "/":
            return {**recorded("allocations", "fs-stat"), "IsDir": True}
        if query["path"] == "none":
            return (404, "stat none: no such file or directory")
        return recorded("allocations", "fs-stat")

    extra_routes = {
        f"GET /v1/client/fs/stat/{AID}": stat,
        f"GET /v1/client/fs/ls/{AID}": recorded("allocations", "fs-ls"),
        f"GET /v1/client/fs/stream/{AID}": recorded("allocations", "fs-stream"),
    }
    with fake_agent(routes() | extra_routes, monkeypatch):
        assert "alloc/" in run(capsys, "alloc", "fs", AID)[1]
        assert "-rw-r--r--" in run(capsys, "alloc", "fs", "-stat", AID, "f")[1]
        assert run(capsys, "alloc", "fs", AID, "none")[0] == 1


def test_nodes_are_listed_and_shown(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent(routes(), monkeypatch):
        status, out, _ = run(capsys, "node", "status")
        assert status == 0
        assert out.splitlines()[1].split()[0] == NID[:8]
        status, out, _ = run(capsys, "node", "status", "-stats", NID[:6])
        assert status == 0
        for words in ("Driver Status", "Allocated Resources", "Node Events", "MHz"):
            assert words in out
        assert "cpu.arch" in run(capsys, "node", "status", "-verbose", NID)[1]
        assert run(capsys, "node", "status", "-quiet")[1].strip() == NID


def test_self_selects_the_queried_agents_node(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    agent_self = recorded("agent", "self")
    with fake_agent(routes() | {"GET /v1/agent/self": agent_self}, monkeypatch) as agent:
        assert run(capsys, "node", "status", "-self", "-short")[0] == 0
        agent.routes["GET /v1/agent/self"] = {"stats": {}}
        status, _, err = run(capsys, "node", "status", "-self")
        assert (status, "is not a client" in err) == (1, True)


def test_drain_sends_the_deadline_and_follows_to_the_end(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    extra_routes = {f"PUT /v1/node/{NID}/drain": recorded("nodes", "drain")}
    with fake_agent(routes() | extra_routes, monkeypatch) as agent:
        line = ["node", "drain", "-enable", "-deadline", "1m30s", "-m", "kernel", NID]
        status, out, _ = run(capsys, *line)
        assert status == 0
        body = agent.requests_to(f"PUT /v1/node/{NID}/drain")[0][1]
        assert body["DrainSpec"] == {"Deadline": 90_000_000_000, "IgnoreSystemJobs": False}
        assert body["Meta"] == {"message": "kernel"}
        assert f'Drain of node "{NID[:8]}" is' in out
        assert run(capsys, "node", "drain", "-disable", NID)[0] == 0
        body = agent.requests_to(f"PUT /v1/node/{NID}/drain")[1][1]
        assert (body["DrainSpec"], body["MarkEligible"]) == (None, True)
        assert run(capsys, "node", "drain", "-enable", "-force", "-detach", NID)[0] == 0
        assert agent.requests_to(f"PUT /v1/node/{NID}/drain")[2][1]["DrainSpec"]["Deadline"] == -1


def test_a_full_node_reports_that_it_takes_no_new_work(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    full = {**NODE, "Attributes": {"unique.pressure": "disk at least 95% full"}}
    with fake_agent(routes() | {f"GET /v1/node/{NID}": full}, monkeypatch):
        out = run(capsys, "node", "status", "-short", NID)[1]
        assert "= not accepting new allocations: disk at least 95% full" in out


def test_a_node_shows_what_its_drain_waits_for(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    strategy = {"Deadline": 3_600_000_000_000, "ForceDeadline": "2026-12-18T18:00:00Z"}
    node = {**NODE, "DrainStrategy": strategy}
    alloc = {
        "ID": AID,
        "JobID": "web",
        "TaskGroup": "front",
        "Reason": "migrate",
        "Description": "waiting for its group",
        "StopsWithin": 5_000_000_000,
        "ToldBy": "2026-12-18T18:00:00Z",
    }
    extra_routes = {
        f"GET /v1/node/{NID}": node,
        f"GET /v1/node/{NID}/drain": {"Allocations": [alloc]},
    }
    with fake_agent(routes() | extra_routes, monkeypatch) as agent:
        out = run(capsys, "node", "status", NID)[1]
        assert "waiting for its group; deadline 2026-12-18T18:00:00Z, plus up to 5s to stop" in out
        # Nomad's own servers have no such route.
        del agent.routes[f"GET /v1/node/{NID}/drain"]
        status, out, _ = run(capsys, "node", "status", NID)
        assert (status, "Waits For" in out) == (0, False)


def test_the_end_of_a_drain_reports_which_groups_fell_below_their_availability(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    event = {"Message": "Node drain complete", "Details": {"below_availability": "web/front"}}
    extra_routes = {f"GET /v1/node/{NID}": {**NODE, "Events": [event]}}
    with fake_agent(routes() | extra_routes, monkeypatch):
        out = run(capsys, "node", "drain", "-monitor", NID)[1]
        assert "below their minimum availability: web/front" in out


@pytest.mark.parametrize(
    "line",
    [
        ["node", "drain", NID],
        ["node", "drain", "-enable", "-disable", NID],
        ["node", "drain", "-enable", "-force", "-no-deadline", NID],
        ["node", "drain", "-enable", "-deadline", "soon", NID],
        ["node", "drain", "-enable"],
        ["node", "eligibility", NID],
    ],
)
def test_invalid_drain_options_are_rejected(
    line: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    status, _, err = run(capsys, *line)
    assert status == 1
    assert "-help" in err


def test_eligibility(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    extra_routes = {f"PUT /v1/node/{NID}/eligibility": recorded("nodes", "ineligible")}
    with fake_agent(routes() | extra_routes, monkeypatch) as agent:
        assert "ineligible" in run(capsys, "node", "eligibility", "-disable", NID)[1]
        assert agent.requests[-1][2]["Eligibility"] == "ineligible"


def test_servers_are_listed_with_the_leader(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    extra_routes = {
        "GET /v1/agent/members": recorded("agent", "members"),
        "GET /v1/status/leader": recorded("agent", "leader"),
        "GET /v1/operator/raft/configuration": recorded("agent", "raft"),
        "GET /v1/operator/autopilot/health": recorded("agent", "autopilot-health"),
        "GET /v1/operator/scheduler/configuration": recorded("agent", "scheduler"),
        "PUT /v1/operator/scheduler/configuration": recorded("agent", "scheduler-set"),
        "GET /v1/operator/keyring/keys": recorded("agent", "keyring"),
        "GET /v1/metrics": recorded("agent", "metrics"),
        "PUT /v1/system/gc": (200, ""),
    }
    with fake_agent(extra_routes, monkeypatch) as agent:
        out = run(capsys, "server", "members")[1]
        assert out.splitlines()[1].split()[:5] == [
            "vm.global",
            "127.0.0.1",
            "27647",
            "alive",
            "true",
        ]
        agent.routes["GET /v1/status/leader"] = (500, "No cluster leader")
        assert "No cluster leader" in run(capsys, "server", "members")[1]
        assert "leader" in run(capsys, "operator", "raft", "list-peers")[1]
        assert "Healthy          = true" in run(capsys, "operator", "autopilot", "health")[1]
        assert "binpack" in run(capsys, "operator", "scheduler", "get-config")[1]
        line = ["operator", "scheduler", "set-config", "-scheduler-algorithm", "spread"]
        assert run(capsys, *line, "-preempt-batch-scheduler=true")[0] == 0
        query, body = agent.requests_to("PUT /v1/operator/scheduler/configuration")[0]
        assert body["SchedulerAlgorithm"] == "spread"
        assert body["PreemptionConfig"]["BatchSchedulerEnabled"] is True
        assert query["cas"] == "5"
        assert "active" in run(capsys, "operator", "root", "keyring", "list")[1]
        assert run(capsys, "system", "gc") == (0, "", "")


def test_deployments_and_evaluations(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    deployment = recorded("jobs", "deployment")
    evaluation = recorded("jobs", "eval-read")
    extra_routes = {
        "GET /v1/deployments": [deployment],
        f"GET /v1/deployment/{deployment['ID']}": deployment,
        f"GET /v1/deployment/allocations/{deployment['ID']}": recorded("jobs", "allocations"),
        f"PUT /v1/deployment/fail/{deployment['ID']}": {"EvalID": "", "RevertedJobVersion": 1},
        f"PUT /v1/deployment/pause/{deployment['ID']}": {"EvalID": ""},
        "GET /v1/evaluations": [evaluation],
        f"GET /v1/evaluation/{evaluation['ID']}": evaluation,
        f"GET /v1/evaluation/{evaluation['ID']}/allocations": [],
    }
    with fake_agent(extra_routes, monkeypatch) as agent:
        assert "successful" in run(capsys, "deployment", "list")[1]
        assert "Deployed" in run(capsys, "deployment", "status", deployment["ID"][:4])[1]
        assert json.loads(run(capsys, "deployment", "status", "-json")[1]) == [deployment]
        assert "reverted to job version 1" in run(capsys, "deployment", "fail", deployment["ID"])[1]
        run(capsys, "deployment", "pause", deployment["ID"])
        assert agent.requests[-1][2]["Pause"] is True
        assert "TriggeredBy" in run(capsys, "eval", "status", evaluation["ID"])[1]
        assert "job-register" in run(capsys, "eval", "list")[1]


def test_evaluations_are_deleted_while_the_broker_is_paused(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    evaluation = recorded("jobs", "eval-read")
    config = recorded("agent", "scheduler")
    settings = config["SchedulerConfig"]
    extra_routes = {
        "GET /v1/operator/scheduler/configuration": config,
        "GET /v1/evaluations": [evaluation],
        f"GET /v1/evaluation/{evaluation['ID']}": evaluation,
        "GET /v1/evaluations/count": {"Count": 3},
        "DELETE /v1/evaluations": lambda _query, body: {"Count": len(body.get("EvalIDs") or "ab")},
    }
    with fake_agent(extra_routes, monkeypatch) as agent:
        status, _, error = run(capsys, "eval", "delete", evaluation["ID"])
        assert (status, "-pause-eval-broker=true" in error) == (1, True)
        settings["PauseEvalBroker"] = True
        assert run(capsys, "eval", "delete", evaluation["ID"][:8])[1] == "Deleted 1 evaluation\n"
        assert agent.requests[-1][2] == {"EvalIDs": [evaluation["ID"]]}
        by_filter = ("eval", "delete", "-filter", "JobID == web")
        monkeypatch.setattr(
            "builtins.input", lambda question: "n" if "3 evaluations" in question else ""
        )
        assert run(capsys, *by_filter)[1] == "Canceled. Nothing was deleted.\n"
        assert agent.requests[-1][0] == "GET /v1/evaluations/count"
        assert agent.requests[-1][1]["namespace"] == "*"
        out = run(capsys, "eval", "delete", "-yes", *by_filter[2:])[1]
        assert out == "Deleted 2 evaluations\nKept 1 evaluation that active jobs still need\n"
        assert agent.requests[-1][2] == {"Filter": "JobID == web"}
        assert "Specify either an evaluation ID or -filter" in run(capsys, "eval", "delete")[2]


def test_a_rejected_unblock_shows_the_agents_error(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    deployment = recorded("jobs", "deployment")
    rejection = (500, "can't unblock running deployment")
    extra_routes = {
        "GET /v1/deployments": [deployment],
        f"PUT /v1/deployment/unblock/{deployment['ID']}": rejection,
    }
    with fake_agent(extra_routes, monkeypatch) as agent:
        status, _, error = run(capsys, "deployment", "unblock", deployment["ID"][:8])
        assert (status, rejection[1] in error) == (1, True)
        assert agent.requests[-1][2] == {"DeploymentID": deployment["ID"]}


def test_status_detects_the_type_of_an_id(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    search_result = {"Matches": {"allocs": [AID], "nodes": [], "jobs": None}, "Truncations": {}}
    extra_routes = {"GET /v1/jobs": [], "PUT /v1/search": search_result}
    with fake_agent(routes() | extra_routes, monkeypatch) as agent:
        status, out, _ = run(capsys, "status", AID[:8])
        assert (status, "Client Status" in out) == (0, True)
        agent.routes["PUT /v1/search"] = {"Matches": {"allocs": [AID], "nodes": [AID]}}
        assert "matches multiple object types" in run(capsys, "status", AID[:8])[2]
        agent.routes["PUT /v1/search"] = {"Matches": {}}
        assert "No object matches the prefix" in run(capsys, "status", "beef")[2]


def test_operator_api_passes_bodies_and_headers(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    import io

    with fake_agent({"GET /v1/jobs": [], "PUT /v1/system/gc": (500, "no")}, monkeypatch):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"")))
        done = subprocess.run(
            [sys.executable, "-m", "nomadpy", "operator", "api", "-verbose", "jobs"],
            input=b"",
            capture_output=True,
            check=False,
        )
        assert (done.returncode, done.stdout) == (0, b"[]")
        assert b"< HTTP 200" in done.stderr
        assert run(capsys, "operator", "api", "-X", "PUT", "/v1/system/gc")[0] == 1
        assert "curl -X GET" in run(capsys, "operator", "api", "-dryrun", "-X", "GET", "jobs")[1]


@contextmanager
def real_api(caller: Any) -> Iterator[str]:
    """The real API in a thread of its own; yields its address."""
    from tests.support.api.serving import serving

    started, stop = threading.Event(), threading.Event()
    address: list[str] = []

    async def serve() -> None:
        async with serving(caller) as api:
            address.append(f"http://{api.server.addresses[0]}")
            started.set()
            while not stop.is_set():
                await asyncio.sleep(0.02)

    thread = threading.Thread(target=lambda: asyncio.run(serve()), daemon=True)
    thread.start()
    assert started.wait(10)
    try:
        yield address[0]
    finally:
        stop.set()
        thread.join(10)


def exec_caller(**replies: Any) -> Any:
    from tests.support.api.serving import FakeCaller, json_answer

    return FakeCaller(
        Alloc__List=json_answer(recorded("allocations", "list")),
        Alloc__Get=json_answer(ALLOC),
        **replies,
    )


def run_exec(address: str, stdin: bytes, *words: str) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(
        [sys.executable, "-m", "nomadpy", "alloc", "exec", "-address", address, *words],
        input=stdin,
        capture_output=True,
        timeout=20,
        check=False,
    )


class Shell:
    """A fake command stream that echoes stdin to stdout and exits with 7 at EOF."""

    def __init__(self) -> None:
        from tests.support.api.serving import FakeStream

        self.inner = FakeStream([], echo=True)
        self.left = False
        self.received: list[dict[str, Any]] = []

    async def receive(self) -> bytes | None:
        return await self.inner.receive()

    async def send(self, chunk: bytes) -> None:
        message = json.loads(chunk)
        self.received.append(message)
        data = (message.get("stdin") or {}).get("data")
        if data:
            self.inner.push(json.dumps({"stdout": {"data": data}}).encode())
        if (message.get("stdin") or {}).get("close"):
            self.inner.push(json.dumps({"stderr": {"data": "ZXJy"}}).encode())
            self.inner.push(b'{"exited":true,"result":{"exit_code":7}}')
            self.inner.end()


def test_exec_connects_both_streams_and_returns_the_exit_code() -> None:
    shell = Shell()
    caller = exec_caller(ClientAlloc__Exec=shell)
    big = bytes(range(256)) * 400
    with real_api(caller) as address:
        done = run_exec(address, big, AID, "cat", "-v", "-h")
    assert (done.returncode, done.stderr) == (7, b"err")
    assert done.stdout == big
    call = next(request for name, request in caller.calls if name == "ClientAlloc.Exec")
    assert (call.command, call.task, call.tty) == (["cat", "-v", "-h"], "task", False)


def test_a_rejected_exec_has_a_short_error() -> None:
    from nomadpy.runtime.errors import NotFoundError

    with real_api(exec_caller(ClientAlloc__Exec=NotFoundError("alloc is not running"))) as address:
        done = run_exec(address, b"", AID, "ls")
    assert done.returncode == 1
    assert done.stderr == b"Error executing: alloc is not running\n"


def test_a_denied_exec_names_the_missing_capability() -> None:
    from nomadpy.acl.missing_permission import refusal

    rejection = refusal(("namespace:alloc-node-exec",), "shop")
    with real_api(exec_caller(ClientAlloc__Exec=rejection)) as address:
        done = run_exec(address, b"", "-token=secret", AID, "ls")
    assert done.returncode == 1
    assert done.stderr.startswith(
        b"Error executing: Permission denied\nYour token lacks alloc-node-exec in namespace shop. "
    )
    assert b'requires capabilities = ["alloc-node-exec"]' in done.stderr


def test_exec_without_a_command_is_rejected(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent(routes(), monkeypatch) as agent:
        status, _, err = run(capsys, "alloc", "exec", AID)
        assert (status, "Specify a command" in err) == (1, True)
        # An agent that does not upgrade answers with an error like any other.
        agent.routes[f"GET /v1/client/allocation/{AID}/exec"] = (403, "Permission denied")
        status, _, err = run(capsys, "alloc", "exec", AID, "ls")
        assert (status, "Permission denied" in err) == (1, True)
