"""Names in the `consul` domain, and Connect, as real tasks use them."""

import contextlib
import http.client
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import dns.message
import dns.query
import pytest

from nomadpy.demo.client import until
from tests.support.network_namespaces import ip, own_network
from tests.support.real_cluster import Json, RealCluster, group, isolated, job, real_cluster

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

BRIDGE = f"npc{os.getpid()}"
NODE = "10.99.0.1"
BRIDGED = [{"Mode": "bridge"}]


@pytest.fixture(scope="module")
def cluster() -> Iterator[RealCluster]:
    extra = f"""
client {{
  network_interface   = "outside"
  bridge_network_name = "{BRIDGE}"
}}
consul {{
  builtin = true
}}
"""
    with own_network():
        ip("link", "add", "outside", "type", "veth", "peer", "name", "beyond")
        ip("address", "add", f"{NODE}/24", "dev", "outside")
        ip("link", "set", "beyond", "up")
        ip("link", "set", "outside", "up")
        with real_cluster(servers=1, clients=1, client_extra=extra) as cluster:
            yield cluster
    shutil.rmtree(Path("/var/lib/cni/networks") / BRIDGE, ignore_errors=True)


def on_port_8600(name: str, kind: str = "A", at: str = "127.0.0.1") -> list[str]:
    query = dns.message.make_query(name, kind)
    by_udp, by_tcp = (
        send(query, at, timeout=5, port=8600) for send in (dns.query.udp, dns.query.tcp)
    )
    return [str(record) for records in by_udp.answer for record in records if by_tcp.answer]


def run_in_alloc(alloc: Json, *words: str) -> str:
    """Run a program in an allocation's network."""
    command = ["nsenter", f"--net=/run/nomadpy/network/{alloc['ID']}/netns", *words]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=20).stdout


def database(address: str, namespace: str) -> Json:
    service = {
        "Name": "db",
        "Provider": "consul",
        "Address": address,
        "PortLabel": "5432",
        "Weights": {"Passing": 5},
    }
    lookup_script = (
        'while sleep 0.3; do echo "db: $(getent ahostsv4 db.service.consul | head -1)"; done'
    )
    part = group(isolated(lookup_script), Networks=BRIDGED, Services=[service])
    return job("db", part, Namespace=namespace)


def test_a_task_resolves_names_in_its_own_namespace_even_without_the_agent(
    cluster: RealCluster,
) -> None:
    api = cluster.any_api
    api.put("/v1/namespace", {"Name": "team"})
    (default,) = cluster.run(database("192.0.2.1", "default"))
    api.put("/v1/jobs", {"Job": database("192.0.2.2", "team")})
    (team,) = until(
        lambda: [
            stub
            for stub in api.get("/v1/job/db/allocations?namespace=team")
            if stub["ClientStatus"] == "running"
        ],
        seconds=20,
        what="the team's job",
    )
    cluster.wait_log(default, "db: 192.0.2.1")
    cluster.wait_log(team, "db: 192.0.2.2")
    srv = ["1 5 5432 c0000201.addr.dc1.consul."]
    until(
        lambda: on_port_8600("_db._tcp.service.consul", "SRV") == srv,
        seconds=20,
        what="the name on port 8600",
    )
    assert on_port_8600("consul.service.consul", at=NODE) == [NODE]
    assert on_port_8600("nomad-client.service.dc1.consul")

    cluster.clients[0].kill()
    script = (
        "import dns.message as m, dns.query as q; "
        "print(q.tcp(m.make_query('db.service.consul', 'A'), '127.0.0.1', 3, 8600).answer[0])"
    )
    try:
        assert "192.0.2.2" in run_in_alloc(team, sys.executable, "-c", script)
    finally:
        cluster.clients[0].start()
    until(
        lambda: "192.0.2.2" in run_in_alloc(team, sys.executable, "-c", script),
        seconds=20,
        what="names again",
    )


def mesh_job(name: str, script: str, service: Json, *ports: Json) -> Json:
    network = {"Mode": "bridge", "ReservedPorts": list(ports)}
    tasks = [isolated(script)] if script else []
    return job(name, group(*tasks, Networks=[network], Services=[{"Name": name, **service}]))


def fetch(port: int, path: str) -> tuple[int, str]:
    connection = http.client.HTTPConnection(NODE, port, timeout=5)
    with contextlib.closing(connection):
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode().strip()


def test_a_service_on_loopback_is_reached_through_each_connect_feature(
    cluster: RealCluster,
) -> None:
    serve = "cd local; echo up > health; echo hello > index.html; exec busybox httpd -f -p 127.0.0.1:9000"
    exposed = {"Paths": [{"Path": "/health", "LocalPathPort": 9000, "ListenerPort": "health"}]}
    check = {"Type": "http", "Path": "/health", "Expose": True, "Interval": "1s", "Timeout": "1s"}
    api = {
        "PortLabel": "9000",
        "Checks": [check],
        "Connect": {"SidecarService": {"Proxy": {"Expose": exposed}}},
    }
    cluster.run(mesh_job("api", serve, api, {"Label": "health", "Value": 9101}))
    until(lambda: fetch(9101, "/health?full") == (200, "up"), seconds=20, what="the exposed path")
    assert fetch(9101, "/index.html") == fetch(9101, "/health/../index.html") == (404, "")
    until(lambda: fetch(8500, "/v1/health/connect/api")[0] == 501, seconds=20, what="the catalog")

    call = "while sleep 0.3; do busybox wget -qO- http://$(getent ahostsv4 api.virtual.consul | head -1 | cut -d' ' -f1)/; done"
    transparent = {"Connect": {"SidecarService": {"Proxy": {"TransparentProxy": {}}}}}
    (caller,) = cluster.run(mesh_job("caller", call, {"PortLabel": "9000", **transparent}))
    cluster.wait_log(caller, "hello")

    listener = {"Port": 8080, "Protocol": "tcp", "Services": [{"Name": "api"}]}
    gateway = {"PortLabel": "in", "Connect": {"Gateway": {"Ingress": {"Listeners": [listener]}}}}
    cluster.run(mesh_job("gate", "", gateway, {"Label": "in", "Value": 9102, "To": 8080}))
    until(lambda: fetch(9102, "/") == (200, "hello"), seconds=20, what="the gateway")
