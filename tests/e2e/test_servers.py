"""Three servers and two clients: leader failover, a cold start of all servers, and request forwarding.

The tests run in order and share one cluster, which each leaves healthy.
"""

import concurrent.futures
import itertools
import subprocess
import sys
import threading
import time
from collections.abc import Iterator

import pytest

from nomadpy.demo.client import ApiError, until
from nomadpy.demo.cluster import Daemon
from nomadpy.demo.dockerd import Docker
from nomadpy.demo.leftovers import is_alive
from tests.support.real_cluster import (
    Json,
    RealCluster,
    contained,
    group,
    job,
    on_node,
    real_cluster,
    shell,
)

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.needs_root]

WRITERS = 16
# This only detects a stalled failover on a busy machine. The fault kit measures the 3-second target.
ACCEPT_LIMIT_S = 8.0
TICK = (
    'echo "pid $$"; echo words >&2; i=0; while true; do i=$((i+1)); echo "tick $i"; sleep 0.2; done'
)


@pytest.fixture(scope="module")
def cluster(docker: Docker) -> Iterator[RealCluster]:
    """Three servers and two clients over mutual TLS."""
    with real_cluster(docker, servers=3, clients=2) as running:
        yield running


@pytest.fixture(scope="module")
def tickers(cluster: RealCluster, image: str) -> dict[str, Json]:
    """A process and a container on different nodes, by group. They print ticks throughout this module's tests."""
    allocs = cluster.run(
        job(
            "tickers",
            group(shell(TICK), name="plain", Constraints=[on_node("client-1")]),
            group(contained(image, TICK), name="boxed", Constraints=[on_node("client-2")]),
        )
    )
    by_group = {a["TaskGroup"]: a for a in allocs}
    for alloc in by_group.values():
        cluster.wait_log(alloc, "tick 1\n")
    return by_group


def every_node(cluster: RealCluster) -> list[Daemon]:
    return [*cluster.servers, *cluster.clients]


def empty_job(job_id: str) -> Json:
    """A job whose group has count 0, so it uses no capacity."""
    return job(job_id, group(shell("true"), count=0))


# -- routing --------------------------------------------------------------------------------------------------


def test_every_node_answers_for_every_allocation(
    cluster: RealCluster, tickers: dict[str, Json]
) -> None:
    for node, alloc in itertools.product(every_node(cluster), tickers.values()):
        api, alloc_id = cluster.api(node), alloc["ID"]
        where = f"{alloc['TaskGroup']} asked of {node.name}"
        assert api.get(f"/v1/allocation/{alloc_id}")["ID"] == alloc_id, where
        text = api.get(f"/v1/client/fs/logs/{alloc_id}", task="main", type="stdout", plain="true")
        assert text.startswith("pid "), where
        text = api.get(f"/v1/client/fs/logs/{alloc_id}", task="main", type="stderr", plain="true")
        assert text == "words\n", where
        names = {f["Name"] for f in api.get(f"/v1/client/fs/ls/{alloc_id}", path="/")}
        assert {"alloc", "main"} <= names, where
        log = "alloc/logs/main.stderr.0"
        assert api.get(f"/v1/client/fs/stat/{alloc_id}", path=log)["Size"] == 6, where
        assert api.get(f"/v1/client/fs/cat/{alloc_id}", path=log) == "words\n", where
        part = api.get(f"/v1/client/fs/readat/{alloc_id}", path=log, offset="1", limit="3")
        assert part == "ord", where
        usage = api.get(f"/v1/client/allocation/{alloc_id}/stats")
        assert usage["Tasks"]["main"]["ResourceUsage"]["MemoryStats"]["Measured"], where
        stats = api.get("/v1/client/stats", node_id=alloc["NodeID"])
        assert stats["Memory"]["Total"] > 0, where


def test_exec_works_through_any_agent(cluster: RealCluster, tickers: dict[str, Json]) -> None:
    def execute(target: tuple[Daemon, Json]) -> tuple[int, str, str]:
        node, alloc = target
        script = 'echo "in $NOMAD_GROUP_NAME"; echo oh >&2; exit 3'
        command = ["alloc", "exec", "-i=false", "-task", "main", alloc["ID"], "sh", "-c", script]
        done = subprocess.run(
            [sys.executable, "-m", "nomadpy", *command],
            env=cluster.environment(node),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=60,
        )
        return done.returncode, done.stdout, done.stderr

    targets = list(itertools.product(every_node(cluster), tickers.values()))
    with concurrent.futures.ThreadPoolExecutor(4) as threads:
        for (node, alloc), result in zip(targets, threads.map(execute, targets), strict=True):
            expected = (3, f"in {alloc['TaskGroup']}\n", "oh\n")
            assert result == expected, f"{alloc['TaskGroup']} asked of {node.name}"


def test_logs_are_followed_through_a_node_that_does_not_hold_the_allocation(
    cluster: RealCluster, tickers: dict[str, Json]
) -> None:
    alloc = tickers["boxed"]
    follower = subprocess.Popen(
        [sys.executable, "-m", "nomadpy", "alloc", "logs", "-f", alloc["ID"]],
        env=cluster.environment(cluster.clients[0]),
        stdout=subprocess.PIPE,
        text=True,
    )
    try:
        assert follower.stdout is not None
        assert follower.stdout.readline().startswith("pid ")
        started_at = time.monotonic()
        ticks = [int(follower.stdout.readline().split()[1]) for _ in range(10)]
        last_tick = ticks[-1]
        while time.monotonic() - started_at < 1.5:
            ticks.append(int(follower.stdout.readline().split()[1]))
        assert ticks == list(range(1, len(ticks) + 1))
        assert len(ticks) > last_tick
    finally:
        follower.kill()
        follower.communicate()


def test_a_write_is_immediately_visible_on_every_agent(cluster: RealCluster) -> None:
    nodes = every_node(cluster)
    apis = [cluster.api(n) for n in nodes]
    path = "/v1/job/seen"
    for number in range(15):
        writer = apis[number % len(apis)]
        job_spec = {**empty_job("seen"), "Meta": {"number": str(number)}}
        index = writer.put("/v1/jobs", {"Job": job_spec})["JobModifyIndex"]
        for node, reader in zip(nodes, apis, strict=True):
            response = reader.send("GET", path)
            assert response.body["Meta"] == {"number": str(number)}, f"{number} read on {node.name}"
            assert response.body["Version"] == number
            assert response.body["JobModifyIndex"] == index
    assert {a.get(path, stale="")["ID"] for a in apis} == {"seen"}
    cluster.any_api.delete(path, purge="true")


# -- the leader dies ---------------------------------------------------------------------------------------------


class Writers:
    """Threads that register new jobs through any live agent and record the acknowledged ones."""

    def __init__(self, cluster: RealCluster) -> None:
        self._cluster = cluster
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._write, args=(n,)) for n in range(WRITERS)]
        self._lock = threading.Lock()
        self.acknowledged: dict[str, int] = {}
        self.times: list[float] = []
        self.rejected: list[str] = []

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def _write(self, writer: int) -> None:
        for number in itertools.count():
            if self._stop.is_set():
                return
            nodes = self._cluster.running()
            node = nodes[(writer + number) % len(nodes)]
            job_id = f"w{writer}-{number}"
            try:
                body = {"Job": empty_job(job_id)}
                reply = self._cluster.api(node).send("PUT", "/v1/jobs", body, timeout_s=20)
            except ApiError as error:
                # The agent was killed during the request, so the outcome is unknown.
                with self._lock:
                    self.rejected.append(str(error))
                continue
            with self._lock:
                if reply.status == 200:
                    self.acknowledged[job_id] = reply.body["JobModifyIndex"]
                    self.times.append(time.monotonic())
                else:
                    self.rejected.append(f"{reply.status} {reply.body}")


def test_writes_resume_after_a_leader_kill_without_loss_or_duplicates(
    cluster: RealCluster, tickers: dict[str, Json]
) -> None:
    leader = cluster.wait_leader()
    writers = Writers(cluster)
    writers.start()
    try:
        until(lambda: len(writers.acknowledged) > 100, seconds=20, what="the first writes")
        leader.kill()
        killed = time.monotonic()
        # In-flight requests to other servers can still complete now, so look for the gap.
        until(lambda: writers.times[-1] > killed + 3, seconds=30, what="writes after the kill")
    finally:
        writers.stop()
    after = [t for t in writers.times if t > killed]
    gap_s = max(b - a for a, b in itertools.pairwise([killed, *after]))
    print(
        f"\n{len(writers.acknowledged)} writes acknowledged, {len(writers.rejected)} not; longest time without one "
        f"after the kill of the leader: {gap_s:.2f} s"
    )
    assert gap_s < ACCEPT_LIMIT_S
    successor = cluster.wait_leader()
    assert successor is not leader
    leader.start()
    until(
        lambda: _index(cluster, leader) >= _index(cluster, successor), seconds=30, what="catch up"
    )
    for server in cluster.servers:
        rows = {r["ID"]: r for r in cluster.api(server).get("/v1/jobs", prefix="w")}
        missing = writers.acknowledged.keys() - rows.keys()
        assert not missing, f"{server.name} has lost {sorted(missing)[:5]}"
        for job_id, index in writers.acknowledged.items():
            assert rows[job_id]["JobModifyIndex"] == index
            assert rows[job_id]["CreateIndex"] == index
    api = cluster.any_api
    per_job: dict[str, int] = {}
    for evaluation in api.get("/v1/evaluations"):
        per_job[evaluation["JobID"]] = per_job.get(evaluation["JobID"], 0) + 1
    assert {per_job[job_id] for job_id in writers.acknowledged} == {1}
    for job_id in list(writers.acknowledged)[:: max(1, len(writers.acknowledged) // 50)]:
        assert api.get(f"/v1/job/{job_id}")["Version"] == 0
        assert len(api.get(f"/v1/job/{job_id}/versions")["Versions"]) == 1
    for alloc in tickers.values():
        assert cluster.alloc(alloc["ID"])["ClientStatus"] == "running"


def _index(cluster: RealCluster, server: Daemon) -> int:
    return cluster.api(server).send("GET", "/v1/jobs", query={"stale": ""}).index


# -- all servers die ---------------------------------------------------------------------------------------------


def durable_state(cluster: RealCluster, server: Daemon) -> dict[str, object]:
    """Return the state that must survive a cold start of the servers."""
    api = cluster.api(server)
    state: dict[str, object] = {}
    for path in ("/v1/jobs", "/v1/allocations", "/v1/evaluations", "/v1/deployments"):
        reply = api.send("GET", path)
        rows = sorted(reply.body, key=lambda r: str(r["ID"]))
        for row in rows:
            # If a change of health was not recorded yet, the new leader gives it a new time.
            row.get("Health", {}).pop("Since", None)
        state[path] = rows
        state[f"index of {path}"] = reply.index
    for row in api.get("/v1/jobs", prefix="t"):
        for part in ("", "/versions", "/summary", "/allocations", "/deployments", "/submission"):
            reply = api.send("GET", f"/v1/job/{row['ID']}{part}")
            state[f"{row['ID']}{part}"] = (reply.status, reply.body)
    nodes = sorted(api.get("/v1/nodes"), key=lambda n: str(n["ID"]))
    state["nodes"] = [(n["ID"], n["Name"], n["Status"], n["CreateIndex"]) for n in nodes]
    return state


def test_a_cold_start_restores_all_state_and_tasks_keep_running(
    cluster: RealCluster, tickers: dict[str, Json]
) -> None:
    second = job("two", group(shell("echo one; exec sleep 600")))
    cluster.run(second)
    cluster.run({**second, "Meta": {"version": "two"}})
    until(
        lambda: all(d["Status"] != "running" for d in cluster.any_api.get("/v1/deployments")),
        seconds=30,
        what="deployments to end",
    )
    process_alloc, container_alloc = tickers["plain"], tickers["boxed"]
    pid = int(cluster.logs(process_alloc).split()[1])
    container = cluster.container(container_alloc)["State"]
    before = durable_state(cluster, cluster.wait_leader())
    for server in cluster.servers:
        server.kill()
    ticks = {a["ID"]: _last_tick(cluster, a) for a in (process_alloc, container_alloc)}
    time.sleep(1)
    for alloc in (process_alloc, container_alloc):
        assert _last_tick(cluster, alloc) > ticks[alloc["ID"]], "tasks go on without servers"
    for server in cluster.servers:
        server.start()
    started_at = time.monotonic()
    leader = cluster.wait_leader(seconds=40)
    for server in cluster.servers:
        after = durable_state(cluster, server)
        for name, value in before.items():
            if name == "index of /v1/jobs":
                assert after[name] >= value, "only recording health may move it, and only forward"
            else:
                assert after[name] == value, f"{name} on {server.name}"
    print(
        f"\n{leader.name} leads {time.monotonic() - started_at:.1f} s after the start of all servers"
    )
    cluster.wait_nodes(2)
    third = cluster.run(job("third", group(shell("exec sleep 600"), count=4)))
    assert {a["NodeName"] for a in third} == {"client-1", "client-2"}
    for alloc in (process_alloc, container_alloc):
        assert cluster.alloc(alloc["ID"])["TaskStates"] == alloc["TaskStates"]
        until(
            lambda a=alloc: _tick_of(cluster.logs(a)) > ticks[a["ID"]],
            seconds=15,
            what="logs again",
        )
        assert len(cluster.allocs("tickers")) == 2
    assert is_alive(pid)
    assert cluster.container(container_alloc)["State"] == container


def _tick_of(text: str) -> int:
    return max(int(line.split()[1]) for line in text.splitlines() if line.startswith("tick"))


def _last_tick(cluster: RealCluster, alloc: Json) -> int:
    """Read a task's last tick from disk, because the API may be unavailable without servers."""
    return _tick_of((cluster.shared(alloc) / "logs" / "main.stdout.0").read_text())


def test_a_client_serves_its_own_allocations_without_servers(
    cluster: RealCluster, tickers: dict[str, Json]
) -> None:
    alloc = tickers["plain"]
    api = cluster.api(cluster.clients[0])
    for server in cluster.servers:
        server.kill()
    try:
        text = api.get(
            f"/v1/client/fs/logs/{alloc['ID']}", task="main", type="stdout", plain="true"
        )
        assert "tick" in text
        rejected = api.send("PUT", "/v1/jobs", {"Job": empty_job("nobody")}, timeout_s=30)
        assert rejected.status == 500
        assert "Connection refused" in str(rejected.body)
    finally:
        for server in cluster.servers:
            server.start()
    cluster.wait_leader(seconds=40)
    assert cluster.any_api.send("GET", "/v1/job/nobody").status == 404
