"""Only tasks of the allowed jobs can reach a service, from any node and by any route.

Two agents share a machine and its bridge, in a private network namespace.
"""

import functools
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from nomadpy.demo.client import ApiError, until
from nomadpy.demo.cluster import free_ports
from tests.support.network_namespaces import ip, own_network
from tests.support.real_cluster import (
    SECOND,
    Json,
    RealCluster,
    group,
    isolated,
    job,
    on_node,
    real_cluster,
)

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

BRIDGE = f"npp{os.getpid()}"
SERVE = "mkdir -p /tmp/www; echo treasure > /tmp/www/index.html; exec busybox httpd -f -p 8000 -h /tmp/www"
FETCH_COMMAND = "timeout 3 busybox wget -q -O- http://{}/ 2>&1 | head -n 1"
CHECK = {"Type": "http", "Path": "/", "Interval": SECOND, "Timeout": SECOND}


@pytest.fixture(scope="module")
def cluster() -> Iterator[RealCluster]:
    extra = f'client {{\n  network_interface = "outside"\n  bridge_network_name = "{BRIDGE}"\n}}\n'
    with own_network():
        ip("link", "add", "outside", "type", "veth", "peer", "name", "beyond")
        ip("address", "add", "10.99.0.1/24", "dev", "outside")
        ip("link", "set", "beyond", "up")
        ip("link", "set", "outside", "up")
        with real_cluster(servers=1, clients=2, client_extra=extra) as cluster:
            yield cluster
    shutil.rmtree(Path("/var/lib/cni/networks") / BRIDGE, ignore_errors=True)


def secret(port: int) -> Json:
    """A web server on the first node that only `friend` may reach."""
    service = {
        "Name": "secret",
        "PortLabel": "http",
        "Checks": [CHECK],
        "Proxy": {"Port": port, "Allow": ["friend"], "Wait": 0},
    }
    network = {"Mode": "bridge", "DynamicPorts": [{"Label": "http", "To": 8000}]}
    return job(
        "secret",
        group(isolated(SERVE), Networks=[network], Services=[service]),
        Constraints=[on_node("client-1")],
    )


def client_job(name: str, direct: str) -> Json:
    """A job with a task on each node that connects both through its upstream and directly."""
    upstream = {"DestinationName": "secret", "LocalBindPort": 9000}
    service = {
        "Name": name,
        "PortLabel": "7000",
        "Connect": {"SidecarService": {"Proxy": {"Upstreams": [upstream]}}},
    }
    script = (
        f'while sleep 0.5; do echo "upstream: $({FETCH_COMMAND.format("$NOMAD_UPSTREAM_ADDR_secret")})"; '
        f'echo "direct: $({FETCH_COMMAND.format(direct)})"; done'
    )
    return job(
        name,
        group(isolated(script), count=2, Networks=[{"Mode": "bridge"}], Services=[service]),
        Constraints=[{"Operand": "distinct_hosts", "RTarget": "true"}],
    )


def try_fetch(url: str, *inside: str) -> str:
    """Fetch a URL from the host or from an allocation's network. Return "" if there is no response."""
    words = [*inside, "timeout", "3", "busybox", "wget", "-q", "-O-", url]
    return subprocess.run(words, capture_output=True, text=True, check=False).stdout


def task_log(cluster: RealCluster, alloc: Json) -> str:
    """Return a task's log, or "" while its agent is down."""
    try:
        return cluster.logs(alloc)
    except ApiError:
        return ""


def test_only_tasks_of_the_named_jobs_reach_a_service(cluster: RealCluster) -> None:
    (port,) = free_ports(1)
    (served,) = cluster.run(secret(port))
    # Its check passes, though nothing outside its network can connect.
    until(
        lambda: [row.get("Status") for row in cluster.any_api.get("/v1/service/secret")] == [None],
        seconds=30,
        what="a healthy instance",
    )
    address = cluster.alloc(served["ID"])["NetworkStatus"]["Address"]
    netns_flag = f"--net=/run/nomadpy/network/{served['ID']}/netns"
    assert try_fetch(f"http://{address}:8000/", "nsenter", netns_flag) == "treasure\n"
    assert try_fetch(f"http://{address}:8000/") == ""
    assert try_fetch(f"http://127.0.0.1:{port}/") == ""
    allowed_allocs = cluster.run(client_job("friend", f"{address}:8000"))
    denied_allocs = cluster.run(client_job("stranger", f"{address}:8000"))
    assert {alloc["NodeName"] for alloc in allowed_allocs} == {"client-1", "client-2"}
    for allowed in allowed_allocs:
        cluster.wait_log(allowed, "upstream: treasure")
    for denied_alloc in denied_allocs:
        cluster.wait_log(denied_alloc, "direct: ")
    for caller in (*allowed_allocs, *denied_allocs):
        assert "direct: treasure" not in cluster.logs(caller)
    for denied_alloc in denied_allocs:
        assert "treasure" not in cluster.logs(denied_alloc)
    gauges = cluster.api(cluster.daemon("client-1")).get("/v1/metrics")["Gauges"]
    denied = [gauge["Value"] for gauge in gauges if gauge["Name"] == "nomad.client.proxy.denied"]
    assert sum(denied) > 0
    log = (cluster.daemon("client-1").folder / "data/client/proxy/proxy.log").read_text()
    assert log.count("service=default/secret job='default/stranger'") == 1
    for caller, last_steps in (("friend", {"route"}), ("stranger", {"allow"})):
        result = cluster.any_api.get("/v1/network/check", **{"from": caller, "to": "secret"})
        assert result["Allowed"] == (caller == "friend")
        assert {path["Steps"][-1]["Name"] for path in result["Paths"]} == last_steps
    # Restarted agents recover their tasks without interrupting traffic.
    for agent in cluster.clients:
        agent.kill()
        agent.start()
    for allowed in allowed_allocs:
        before = until(functools.partial(task_log, cluster, allowed), seconds=30, what="its agent")
        until(
            lambda friend=allowed, before=before: (
                len(task_log(cluster, friend)) > len(before) + 200
            ),
            seconds=30,
            what="more answers",
        )
        responses = [
            line for line in task_log(cluster, allowed).splitlines() if line.startswith("upstream")
        ]
        assert set(responses[responses.index("upstream: treasure") :]) == {"upstream: treasure"}
