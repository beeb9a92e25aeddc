"""Usage history and traces from real agents, tasks, cgroups, Docker and the OpenTelemetry SDK."""

import json
import subprocess
import urllib.request

import pytest

from nomadpy.demo.client import until
from nomadpy.demo.cluster import free_ports
from tests.support.agent.image_registry import registry
from tests.support.otlp_traces import collector, span_paths
from tests.support.real_cluster import (
    SECOND,
    contained,
    group,
    isolated,
    job,
    on_node,
    real_cluster,
    shell,
)

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

MIB = 1 << 20
SECRET = "correct-horse"
API_KEY = "collector-key"


@pytest.fixture(scope="module")
def traces():
    with collector() as running:
        yield running


@pytest.fixture(scope="module")
def cluster(docker, traces):
    tracing = f'tracing {{\n otlp_endpoint = "{traces.endpoint}"\n headers = {{ key = "{API_KEY}" }}\n}}\n'
    with real_cluster(
        docker, acl=True, servers=1, clients=2, server_extra=tracing, client_extra=tracing
    ) as running:
        yield running


def metrics(cluster, metric, **query):
    """Return the values of each series, as a client's API reports them."""
    history = cluster.api(cluster.clients[1]).get("/v1/usage", metric=metric, **query)
    return {
        series.get("Task", ""): [value for value in series["Metrics"][metric] if value is not None]
        for series in history["Series"]
    }


def test_one_trace_follows_a_job_across_agents_and_contains_no_secret(cluster, traces):
    def spans():
        return [span for span in traces.spans() if span.attributes["nomad.job.id"] == "shop"]

    with registry() as images:
        images.login = f"robot:{SECRET}"
        pulled = contained(images.push("traced", "1", says=traces.endpoint), "sleep 300")
        pulled["Config"]["auth"] = [{"username": "robot", "password": SECRET}]
        plain = shell(f"sleep 300 # {SECRET}", Env={"PASSWORD": SECRET})
        groups = [
            group(task, name=task["Driver"], Constraints=[on_node(client.name)])
            for task, client in zip((pulled, plain), cluster.clients, strict=True)
        ]
        cluster.run(job("shop", *groups, Meta={"password": SECRET}))
    placement = "job.submit > evaluation > placement"
    steps = ("", " > task.prepare", " > task.start", " > allocation.health")
    expected = [
        "job.submit",
        "job.submit > deployment",
        "job.submit > evaluation",
        *(placement + step for step in steps * 2),
        f"{placement} > task.prepare > image.pull",
    ]
    until(lambda: len(spans()) >= len(expected), seconds=60, what="the whole trace")
    assert span_paths(spans()) == sorted(expected)
    assert {span.agent for span in spans()} == {daemon.name for daemon in cluster.running()}
    assert not any(span.error for span in spans())
    for _, headers, body in traces.requests:
        assert headers["key"] == API_KEY
        assert not any(secret.encode() in body for secret in (SECRET, API_KEY, cluster.token))
    for daemon in cluster.running():
        assert API_KEY not in daemon.log_text() + json.dumps(
            cluster.api(daemon).get("/v1/agent/self")
        )
    cluster.stop_job("shop")


def test_every_driver_reports_its_heap_but_not_its_page_cache(cluster, image):
    # dd holds its 20 MiB buffer while it waits for sleep to read.
    script = (
        "dd if=/dev/zero of=$NOMAD_TASK_DIR/file bs=1M count=100; "
        "dd if=/dev/zero bs=20M count=1 | (head -c1 >/dev/null; echo ready; sleep 300)"
    )
    resources = {"Resources": {"CPU": 20, "MemoryMB": 256}}
    tasks = [
        shell(script, name="raw_exec", **resources),
        isolated(script, name="exec", **resources),
        contained(image, script, name="docker", **resources),
    ]
    (alloc,) = cluster.run(job("cache", group(*tasks, EphemeralDisk={"SizeMB": 500})))
    for task in tasks:
        cluster.wait_log(alloc, "ready", task=task["Name"], seconds=60)

    def peaks():
        peak_bytes = {
            k: max(v) for k, v in metrics(cluster, "MemoryPeakBytes", job="cache").items()
        }
        return peak_bytes if len(peak_bytes) == 3 and min(peak_bytes.values()) >= 20 * MIB else None

    # A file in tmpfs cannot be evicted, so it does count.
    in_tmpfs = subprocess.check_output(["stat", "-fc%T", cluster.folder], text=True) == "tmpfs\n"
    limit = (150 if in_tmpfs else 50) * MIB
    assert max(until(peaks, seconds=30, what="the heap of each task").values()) < limit
    assert all(sum(used) > 0 for used in metrics(cluster, "CPUMHz", job="cache").values())
    rows = json.loads(cluster.command(cluster.servers[0], "top", "-json", "-filter=cache", "tasks"))
    assert {row["Task"] for row in rows} == {"raw_exec", "exec", "docker"}
    assert all(20 * MIB <= row["MemoryBytes"] < 50 * MIB for row in rows), rows

    api = cluster.any_api
    api.put("/v1/acl/policy/nodes", {"Name": "nodes", "Rules": 'node { policy = "read" }'})
    token = api.put("/v1/acl/token", {"Type": "client", "Policies": ["nodes"]})["SecretID"]
    for daemon in cluster.running():
        limited = cluster.api(daemon)
        limited.token = token
        stats = limited.get("/v1/client/stats", node_id=alloc["NodeID"], allocations="true")
        assert stats["Allocations"] == {}
    cluster.stop_job("cache")


def test_traffic_through_the_proxy_is_counted_once(cluster):
    (port,) = free_ports(1)
    service = {"Name": "site", "PortLabel": "http", "Proxy": {"Port": port}}
    serve = shell("cd $NOMAD_TASK_DIR; exec python3 -m http.server $NOMAD_PORT_http")
    networks = [{"DynamicPorts": [{"Label": "http"}]}]
    cluster.run(job("site", group(serve, Networks=networks, Services=[service])))

    def succeeds(node):
        try:
            with urllib.request.urlopen(f"http://127.0.0.{node}:{port}/", timeout=20) as response:
                return bool(response.read())
        except OSError:
            return False

    for node in (1, 2, 1):
        until(lambda node=node: succeeds(node), seconds=60, what="a response through the proxy")
    until(
        lambda: sum(metrics(cluster, "Requests", by="service", service="site").get("", ())) == 3,
        seconds=60,
        what="three requests in the history",
    )
    assert "Requests" in cluster.command(cluster.servers[0], "service", "usage", "site")
    cluster.stop_job("site")


def test_history_outlives_the_task_a_purge_and_an_agent_restart(cluster, traces):
    traces.responsive.clear()
    server, client = cluster.servers[0], cluster.clients[0]
    crashing = group(
        isolated("exec dd if=/dev/zero of=/dev/null bs=200M count=1"),
        Constraints=[on_node(client.name)],
        RestartPolicy={"Attempts": 2, "Delay": SECOND // 10, "Mode": "fail"},
        ReschedulePolicy={"Attempts": 0, "Unlimited": False},
    )
    cluster.any_api.put("/v1/jobs", {"Job": job("nightly", crashing, kind="batch")})
    (alloc,) = cluster.wait_allocs("nightly", "failed", 1)
    events = alloc["TaskStates"]["main"]["Events"]
    killed = sum(event["Details"].get("oom_killed") == "true" for event in events)
    cluster.any_api.delete("/v1/job/nightly", purge="true")
    cluster.any_api.put("/v1/system/gc")
    until(lambda: not cluster.shared(alloc).exists(), seconds=60, what="garbage collection")

    assert client.stop() == 0
    history = cluster.any_api.get("/v1/usage", job="nightly")
    assert [node["NodeName"] for node in history["Unreachable"]] == [client.name]
    client.start()
    kills = until(lambda: metrics(cluster, "OOMKills", job="nightly"), seconds=60, what="history")
    assert sum(kills["main"]) == killed > 0
    lines = cluster.command(server, "job", "usage", "nightly").splitlines()
    (row,) = [line.split() for line in lines if line.startswith("group ")]
    assert row[-2:] == ["2", str(killed)]
    assert "nightly" in cluster.command(server, "waste", "-cpu-price", "1")
    assert client.name in cluster.command(server, "node", "usage", alloc["NodeID"][:8])
