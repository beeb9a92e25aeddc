"""Warm workers on real agents. A ledger that the worker writes shows what really executed."""

import contextlib
import json
import signal
import sys
import urllib.error
import urllib.request
from datetime import timedelta
from pathlib import Path

import psutil
import pytest

from nomadpy import sdk
from nomadpy.demo.cluster import free_ports
from tests.support import worker_program
from tests.support.real_cluster import SECOND, group, job, on_node, real_cluster, shell
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

PLAIN_SERVER = """
import http.server, json, os
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.send_header("Content-Disposition", 'attachment; filename="request.json"')
        self.end_headers()
        self.wfile.write(json.dumps([self.path, self.headers["Content-Type"], body.decode()]).encode())
http.server.HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
"""
FLAWED_SERVER = """
import http.server, json, os, time
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        meta = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.wfile.write(b"HTTP/1.0 200 OK\\r\\n" + meta["value"].encode())
        if meta["do"] == "exit-later":
            time.sleep(1)
        if meta["do"].startswith("exit"):
            os._exit(3)
http.server.HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
"""


@pytest.fixture(scope="module")
def cluster():
    [port] = free_ports(1)
    with (
        real_cluster(servers=1, clients=2, plain_http=port) as running,
        sdk.Client(f"http://127.0.0.1:{port}") as running.sdk,
    ):
        yield running


class Service:
    def __init__(self, cluster, name, directory):
        self.cluster, self.name, self.ledger = cluster, name, directory / "ledger"
        self.ledger.touch()

    def deploy(self, version="1", command=f"{sys.executable} {worker_program.__file__}", **workers):
        task = shell(f"exec {command}", Env={"LEDGER": str(self.ledger), "VERSION": version})
        task["Resources"]["MemoryMB"] = 256
        policies = {
            "RestartPolicy": {"Attempts": 1, "Delay": SECOND // 10, "Mode": "fail"},
            "ReschedulePolicy": {"Attempts": 0, "Unlimited": False},
        }
        spec = job(self.name, group(task, **policies), kind="batch", Meta={"do": "echo"})
        spec["Constraints"] = workers.pop("Constraints", None)
        spec["ParameterizedJob"] = {"MetaOptional": ["do", "value"]}
        if workers.pop("Enabled", True):
            spec["RunPolicy"] = {"Workers": {"Max": 1} | workers}
        self.cluster.any_api.put("/v1/jobs", {"Job": spec})

    def start(self, action="echo", value="", **options):
        return self.cluster.sdk.start_run(self.name, meta={"do": action, "value": value}, **options)

    def result(self, run):
        return self.cluster.sdk.wait_run(run, check=False, timeout=timedelta(seconds=90))

    def call(self, *arguments, **options):
        return self.result(self.start(*arguments, **options))

    def events(self, run, kind):
        rows = (line.split() for line in self.ledger.read_text().splitlines())
        return [int(pid) for run_id, event, pid in rows if (run_id, event) == (run.id, kind)]

    def executing(self, run):
        return wait(lambda: self.events(run, "start"), "the run to start", 90)[-1]

    def workers(self):
        allocs = self.cluster.any_api.get(f"/v1/job/{self.name}%2Fworkers/allocations")
        return [alloc for alloc in allocs if alloc["ClientStatus"] in ("pending", "running")]


@pytest.fixture
def service(cluster, request, tmp_path):
    service = Service(cluster, request.node.name[5:40].replace("_", "-").strip("-"), tmp_path)
    yield service
    cluster.sdk.stop(service.name, purge=True)


def stdout(run):
    return json.loads(run.instances[0].tasks[0].stdout)


def test_one_process_serves_many_runs_and_exits_when_idle(service):
    service.deploy(IdleTimeout=3 * SECOND)
    runs = [service.call("echo", f'${{{number}}} "é"') for number in range(20)]
    assert [stdout(run)["value"] for run in runs] == [f'${{{n}}} "é"' for n in range(20)]
    [pid] = {service.executing(run) for run in runs}
    children = service.cluster.any_api.get(f"/v1/jobs?prefix={service.name}/")
    assert [child["ID"] for child in children] == [f"{service.name}/workers"]
    wait(lambda: not psutil.pid_exists(pid), "the idle worker to exit")
    for value in ("short", "é" * 4000):
        run = service.call("echo", value, payload=b'{"a": 1}')
        echoed = json.loads(service.cluster.sdk.read_stdout(run))
        assert (echoed["value"], echoed["payload"]) == (value, '{"a": 1}')


def test_files_go_in_and_out_and_are_gone_afterward(service, tmp_path):
    service.deploy()
    inputs = {'deep/a "b"; é.txt': b"abc", "empty": b"", "large": b"x" * (3 << 20)}
    run = service.call("files", inputs=inputs, payload=b"extra")
    service.cluster.sdk.download(run, tmp_path / "out")
    for name, data in inputs.items():
        assert (tmp_path / "out" / name).read_bytes() == data.upper()
    assert stdout(run)["payload"] == "extra"
    assert not any(Path(directory).exists() for directory in stdout(run)["dirs"])
    for size in (10, 100_000):
        assert service.cluster.sdk.read_stdout(service.call("bytes", str(size))) == b"\xff" * size
    assert "limited to 16 MiB" in service.call("bytes", str(17 << 20)).reason


def test_any_http_server_is_a_worker(service, tmp_path):
    (tmp_path / "server.py").write_text(PLAIN_SERVER)
    service.deploy(command=f"{sys.executable} {tmp_path}/server.py", Path="/v1/predict")
    for options, expected in (
        ({}, ["/v1/predict", "application/json", '{"do":"echo","value":"a b"}']),
        ({"payload": b"[1]"}, ["/v1/predict?do=echo&value=a+b", "application/json", "[1]"]),
    ):
        [path] = service.cluster.sdk.download(
            service.call("echo", "a b", **options), tmp_path / expected[2][:1]
        )
        assert json.loads(path.read_text()) == expected


def test_a_cut_or_encoded_response_is_no_success(service, tmp_path):
    (tmp_path / "server.py").write_text(FLAWED_SERVER)
    service.deploy(command=f"{sys.executable} {tmp_path}/server.py")
    part = "--x\r\nContent-Transfer-Encoding: base64\r\n\r\nYWJj\r\n--x--\r\n"
    for action, response, cause in (
        ("exit", "\r\nthe first half", "exited"),
        ("stay", f"Content-Type: multipart/mixed; boundary=x\r\n\r\n{part}", "Transfer-Encoding"),
    ):
        run = service.call(action, response, retries=0)
        assert (run.state, run.instances[0].attempts) == ("failed", 1)
        assert cause in run.reason


def test_a_result_outlasts_its_worker_while_it_waits_for_a_second_copy(service, tmp_path):
    host, peer = service.cluster.clients
    (tmp_path / "server.py").write_text(FLAWED_SERVER)
    command = f"{sys.executable} {tmp_path}/server.py"
    service.deploy(command=command, Constraints=[on_node(host.name)])
    service.call("stay", "\r\n")
    [worker] = service.workers()
    response = "Content-Disposition: attachment; filename=a\r\nContent-Length: 5\r\n\r\nwhole"
    agent = psutil.Process(peer.process.pid)
    agent.suspend()
    try:
        run = service.start("exit-later", response, retries=0)
        wait(
            lambda: f"task exited: alloc_id={worker['ID']}" in host.log_text(), "the worker to exit"
        )
    finally:
        agent.resume()
    run = service.result(run)
    assert (run.state, run.instances[0].attempts) == ("succeeded", 1)


def test_a_crashed_worker_leaves_no_files_of_its_runs(service, tmp_path):
    service.deploy()
    record = tmp_path / "directory"
    assert service.call("abandon", str(record), inputs={"a": b"a"}, retries=0).state == "failed"
    assert service.call().state == "succeeded"
    assert not Path(record.read_text()).exists()


def test_dispatching_works_from_the_sdk_and_the_cli(service):
    service.deploy()
    client = service.cluster.sdk
    submission = client.dispatch(service.name, meta={"value": "a"}, idempotency_token="once")
    assert client.wait(submission).state == "succeeded"
    assert json.loads(client.result(submission).stdout)["value"] == "a"
    again = client.dispatch(service.name, meta={"value": "a"}, idempotency_token="once")
    assert again.job_id == submission.job_id
    with pytest.raises(sdk.JobFailedError, match="status 422"):
        client.wait(client.dispatch(service.name, meta={"do": "reject"}))
    words = ("job", "dispatch", "-wait", "-meta", "value=b", service.name)
    assert '"value": "b"' in service.cluster.command(service.cluster.servers[0], *words)


def test_failures_follow_the_retry_policy(service):
    service.deploy()
    for action, value, state, executions, cause in (
        ("reject", "", "failed", 1, "no such color"),
        ("link", "", "failed", 1, "'dangling' is neither a file"),
        ("misname", "", "failed", 1, "has an invalid name"),
        ("tidy", "", "succeeded", 1, ""),
        ("raise", "", "failed", 2, "the model is on fire"),
        ("crash", "1", "succeeded", 2, ""),
        ("crash", "9", "failed", 2, "exited"),
    ):
        run = service.call(action, value)
        [instance] = run.instances
        assert (run.state, instance.attempts) == (state, executions)
        assert len(service.events(run, "start")) == executions
        assert cause in run.reason + instance.tasks[0].stderr_tail
    assert len(service.events(service.call("raise", retries=0), "start")) == 1


@pytest.mark.parametrize("concurrency", [1, 3])
def test_a_run_that_crashes_its_worker_fails_no_other(cluster, tmp_path, concurrency):
    service = Service(cluster, f"poison-{concurrency}", tmp_path)
    service.deploy(Min=1, Concurrency=concurrency)
    for _ in range(2):
        poison = service.start("poison", "0.5", retries=0)
        others = [service.start("sleep", "0.8", retries=0) for _ in range(3)]
        assert service.result(poison).state == "failed"
        assert [service.result(run).state for run in others] == ["succeeded"] * 3
    cluster.sdk.stop(service.name, purge=True)


def test_a_frozen_worker_is_not_healthy_and_is_replaced(service):
    service.deploy(Min=1, StartTimeout=8 * SECOND)
    frozen = psutil.Process(service.executing(service.call()))
    frozen.send_signal(signal.SIGSTOP)
    wait(lambda: service.cluster.sdk.health(service.name).state != "healthy", "bad health", 60)
    run = service.call()
    assert run.state == "succeeded"
    assert service.executing(run) != frozen.pid


def test_removing_failing_workers_does_not_strand_their_runs(service):
    service.deploy(command="false")
    run = service.start()
    wait(lambda: "exited with code 1" in service.cluster.sdk.get_run(run).reason, "the cause", 60)
    service.deploy(command="true", Enabled=False)
    assert service.result(run).state == "canceled"
    assert service.result(service.cluster.sdk.retry_run(run)).state == "succeeded"


def test_the_size_of_workers_comes_only_from_their_block(service):
    service.deploy(Min=1)
    service.call()
    with pytest.raises(sdk.NomadError, match="workers of a fixed size"):
        service.start(count=2)
    with pytest.raises(sdk.NomadError, match="set min and max"):
        service.cluster.sdk.scale(f"{service.name}/workers", "group", 3)


def test_workers_grow_to_the_maximum_and_shrink_to_the_minimum(service):
    service.deploy(Min=1, Max=3, IdleTimeout=2 * SECOND)
    runs = [service.start("sleep", "2") for _ in range(12)]
    assert {service.result(run).state for run in runs} == {"succeeded"}
    pids = {service.executing(run) for run in runs}
    assert len(pids) == 3
    wait(lambda: sum(map(psutil.pid_exists, pids)) == 1, "idle workers to exit")
    assert service.executing(service.call()) in pids


@pytest.mark.parametrize("state", ["canceled", "timed_out"])
def test_a_stop_ends_the_work_before_the_result_and_spares_a_neighbor(cluster, tmp_path, state):
    service = Service(cluster, state.replace("_", "-"), tmp_path)
    service.deploy(Concurrency=2)
    options = {"time_limit": timedelta(seconds=1)} if state == "timed_out" else {}
    neighbor = service.start("sleep", "6", retries=0)
    run = service.start("sleep", "600", **options)
    pid = service.executing(run)
    if state == "canceled":
        cluster.sdk.cancel_run(run)
    assert service.result(run).state == state
    ticks = service.events(run, "tick")
    assert service.result(neighbor).state == "succeeded"
    assert service.events(run, "tick") == ticks
    assert service.events(run, "start") == service.events(neighbor, "start") == [pid]
    cluster.sdk.stop(service.name, purge=True)


def test_an_update_lets_runs_finish_and_later_runs_get_the_new_version(service):
    service.deploy("old")
    slow = service.start("sleep", "5")
    service.executing(slow)
    service.deploy("new")
    assert stdout(service.call())["version"] == "new"
    assert stdout(service.result(slow))["version"] == "old"
    assert len(service.events(slow, "start")) == 1


def test_a_drain_lets_runs_finish_and_moves_the_worker(service):
    service.deploy(Min=1)
    # A drain moves an allocation once it has been healthy for 10 seconds.
    slow = service.start("sleep", "18")
    service.executing(slow)
    [worker] = service.workers()
    api, node = service.cluster.any_api, f"/v1/node/{worker['NodeID']}"
    api.put(f"{node}/drain", {"DrainSpec": {"Deadline": 600 * SECOND}})
    try:
        allocation = f"/v1/allocation/{worker['ID']}"
        wait(lambda: api.get(allocation)["DesiredStatus"] == "stop", "the drain", 60)
        assert not service.cluster.sdk.get_run(slow).finished
        assert service.result(slow).state == "succeeded"
        assert len(service.events(slow, "start")) == 1
        assert service.call().instances[0].node_name != worker["NodeName"]
    finally:
        api.put(f"{node}/drain", {"DrainSpec": None, "MarkEligible": True})


def test_a_forced_drain_moves_a_run_without_using_a_retry(service):
    service.deploy(Min=1)
    slow = service.start("sleep", "600", retries=0)
    first_pid = service.executing(slow)
    [worker] = service.workers()
    api, node = service.cluster.any_api, f"/v1/node/{worker['NodeID']}"
    api.put(f"{node}/drain", {"DrainSpec": {"Deadline": 600 * SECOND}})
    try:
        allocation = f"/v1/allocation/{worker['ID']}"
        wait(lambda: api.get(allocation)["DesiredStatus"] == "stop", "the drain", 60)
        api.put(f"{node}/drain", {"DrainSpec": {"Deadline": -1}})
        wait(lambda: len(service.events(slow, "start")) == 2, "the run to start again", 60)
        assert not psutil.pid_exists(first_pid)
        api.put(f"/v1/run/{slow.id}/cancel", {})
        assert service.result(slow).state == "canceled"
    finally:
        api.put(f"{node}/drain", {"DrainSpec": None, "MarkEligible": True})


def test_an_agent_restart_keeps_an_idle_worker_and_lets_a_run_finish(service):
    cluster = service.cluster
    host = cluster.clients[0]
    service.deploy(Constraints=[on_node(host.name)])
    pid = service.executing(service.call())
    host.kill()

    def is_connected():
        return any(row.status == "ESTABLISHED" for row in psutil.Process(pid).net_connections())

    wait(lambda: not is_connected(), "the old agent's connection to close", 30)
    host.start()
    wait(is_connected, "the new agent's probe", 90)
    slow = service.start("sleep", "5", retries=0)
    assert service.executing(slow) == pid
    host.kill()
    host.start()
    assert service.result(slow).state == "succeeded"
    assert service.events(slow, "start") == [pid]


def test_a_stream_arrives_before_its_result_and_shows_a_retry(service, tmp_path):
    service.deploy()
    run = service.start("stream", str(tmp_path / "read"))
    received = []
    for chunk in service.cluster.sdk.follow_stdout(run, on_retry=lambda: received.append(b"|")):
        received.append(chunk)
        (tmp_path / "read").touch()
    assert b"".join(received) == b"1 |2 done"
    assert service.result(run).instances[0].tasks[0].stdout == "2 done"


def test_an_interrupted_map_executes_only_what_has_no_result(service):
    service.deploy()
    items = [
        sdk.RunOptions(meta={"do": "sleep", "value": "0.2"}, idempotency_key=f"item-{number}")
        for number in range(12)
    ]
    for _ in range(2):
        with contextlib.closing(service.cluster.sdk.map(service.name, items)) as results:
            next(results)
    assert "canceled" in {run.state for run in service.cluster.sdk.runs(service.name)}
    assert [run.state for run in service.cluster.sdk.map(service.name, items)] == ["succeeded"] * 12
    assert service.ledger.read_text().count("start") == 12


def test_a_worker_that_never_listens_is_not_healthy(service):
    service.deploy(command="sleep 600", Min=1, StartTimeout=SECOND)
    run = service.start(start_within=timedelta(seconds=15))
    states = set()

    def reason():
        states.add(service.cluster.any_api.get(f"/v1/job/{service.name}/health")["State"])
        return "did not respond within 1s" in service.cluster.sdk.get_run(run).reason

    wait(reason, "the cause", 30)
    assert "healthy" not in states
    assert service.result(run).state == "timed_out"


def test_only_its_node_can_send_a_worker_runs(service):
    service.deploy()
    process = psutil.Process(service.executing(service.call()))
    [(host, port)] = [row.laddr for row in process.net_connections() if row.status == "LISTEN"]
    assert host == "127.0.0.1"
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with pytest.raises(urllib.error.HTTPError, match="403") as refused:
        opener.open(f"http://{host}:{port}/", b'{"do": "echo"}')
    refused.value.close()
