"""Service name resolution in bridge mode: with different resolvers, without an agent, and after a stop."""

import contextlib
import os
import shutil
import socket
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import dns.message
import dns.query
import dns.rrset
import pytest

from nomadpy.demo.client import until
from tests.support.network_namespaces import ip, own_network
from tests.support.real_cluster import Json, RealCluster, group, isolated, job, real_cluster

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

BRIDGE = f"npd{os.getpid()}"
LOCALHOST = "127.0.0.1"
RESOLVER_PORT, NODE_PORT = 5390, 5391
REMOTE_ADDRESS = "192.0.2.7"
LOOKUP_SCRIPT = (
    "while sleep 0.3; do for name in db.service.nomad 1.db.service.nomad example.org; do "
    'echo "$name: $(getent ahostsv4 $name | grep STREAM | cut -d" " -f1 | sort | xargs)"; done; done'
)


def serve_elsewhere() -> None:
    """Run the fake host's DNS server, which resolves every name to one address."""
    sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    sock.bind((LOCALHOST, RESOLVER_PORT))

    def serve() -> None:
        while True:
            data, client = sock.recvfrom(4096)
            query = dns.message.from_wire(data)
            response = dns.message.make_response(query)
            name = query.question[0].name
            response.answer = [dns.rrset.from_text(name, 60, "IN", "A", REMOTE_ADDRESS)]
            sock.sendto(response.to_wire(), client)

    threading.Thread(target=serve, daemon=True).start()


@contextlib.contextmanager
def continuous_queries(name: str) -> Iterator[None]:
    """Check that every query for the name is answered during the block."""
    query = dns.message.make_query(name, "A")
    stop = threading.Event()

    def query_loop() -> int:
        count = 0
        while not stop.wait(0.005):
            assert dns.query.udp(query, LOCALHOST, timeout=3, port=NODE_PORT).answer
            count += 1
        return count

    with ThreadPoolExecutor(1) as pool:
        queries = pool.submit(query_loop)
        try:
            yield
        finally:
            stop.set()
        assert queries.result() > 100


@pytest.fixture(scope="module")
def cluster() -> Iterator[RealCluster]:
    extra = f"""
client {{
  network_interface   = "outside"
  bridge_network_name = "{BRIDGE}"
  options {{
    "dns.forward"   = "{LOCALHOST}:{RESOLVER_PORT}"
    "dns.addresses" = "{LOCALHOST}:{NODE_PORT}"
  }}
}}
"""
    with own_network():
        ip("link", "add", "outside", "type", "veth", "peer", "name", "beyond")
        ip("address", "add", "10.99.0.1/24", "dev", "outside")
        ip("link", "set", "beyond", "up")
        ip("link", "set", "outside", "up")
        serve_elsewhere()
        with real_cluster(servers=1, clients=1, client_extra=extra) as cluster:
            yield cluster
    shutil.rmtree(Path("/var/lib/cni/networks") / BRIDGE, ignore_errors=True)


def network(alloc: Json, *words: str) -> str:
    """Run a program in an allocation's network."""
    netns_flag = f"--net=/run/nomadpy/network/{alloc['ID']}/netns"
    done = subprocess.run(
        ["nsenter", netns_flag, *words], capture_output=True, text=True, check=False, timeout=20
    )
    return done.stdout


def database(count: int) -> Json:
    service = {"Name": "db", "PortLabel": "5432", "AddressMode": "alloc"}
    part = group(
        isolated("exec sleep 600"), count=count, Networks=[{"Mode": "bridge"}], Services=[service]
    )
    return job("db", part)


def test_tasks_find_services_by_name(cluster: RealCluster) -> None:
    members = sorted(cluster.run(database(2)), key=lambda alloc: str(alloc["Name"]))
    addresses = [cluster.alloc(alloc["ID"])["NetworkStatus"]["Address"] for alloc in members]
    (client,) = cluster.run(
        job("client", group(isolated(LOOKUP_SCRIPT), Networks=[{"Mode": "bridge"}]))
    )
    all_addresses = " ".join(sorted(addresses))
    for line in (
        f"db.service.nomad: {all_addresses}\n",
        f"1.db.service.nomad: {addresses[1]}\n",
        f"example.org: {REMOTE_ADDRESS}\n",
    ):
        cluster.wait_log(client, line)
    # A task's DNS server on the node's port 53 does not get other tasks' queries.
    port = {"Label": "dns", "Value": 53}
    mapped = {"Mode": "bridge", "ReservedPorts": [port]}
    cluster.run(job("resolver", group(isolated("exec sleep 600"), Networks=[mapped])))
    # Another resolver, while there is no agent.
    agent = cluster.clients[0]
    path = Path(f"/run/nomadpy/network/{client['ID']}/resolv.conf")
    server = path.read_text().split("nameserver ")[1].split()[0]
    with continuous_queries("0.db.service.nomad"):
        agent.kill()
        output = network(client, "busybox", "nslookup", "0.db.service.nomad", server)
        assert f"Address: {addresses[0]}" in output
        agent.start()
        cluster.run(database(1))
    assert server in path.read_text()
    cluster.wait_log(client, f"\ndb.service.nomad: {addresses[0]}\n")
    # An instance that is replaced keeps its index.
    cluster.any_api.put(f"/v1/allocation/{members[0]['ID']}/stop")

    def replaced() -> str:
        rows = cluster.any_api.get("/v1/service/db")
        (address,) = [row["Address"] for row in rows] or [""]
        return str(address) if address != addresses[0] else ""

    address = until(replaced, seconds=30, what="a new instance")
    cluster.wait_log(client, f"\ndb.service.nomad: {address}\n")
    query = dns.message.make_query("0.db.service.nomad", "A")
    response = dns.query.udp(query, LOCALHOST, timeout=5, port=NODE_PORT)
    assert [str(record) for record in response.answer[0]] == [address]
