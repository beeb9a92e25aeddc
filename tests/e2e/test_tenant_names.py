"""Cluster DNS for bridge tasks on a real node: restricted by their permissions, and available right after a reboot."""

import asyncio
import contextlib
import os
import select
import shutil
import signal
import socket
import subprocess
from pathlib import Path

import psutil
import pytest

from nomadpy.agent.proxy.controller.client import ProxyClient
from nomadpy.agent.proxy.messages import Request
from nomadpy.demo.client import ApiError, until
from tests.support.network_namespaces import ip, own_network
from tests.support.real_cluster import group, isolated, job, processes_in, real_cluster

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

BRIDGE = f"npt{os.getpid()}"
CLIENT = f"""
client {{
  network_interface   = "outside"
  bridge_network_name = "{BRIDGE}"
  options {{
    "dns.forward"      = "none"
    "proxy.deny_local" = "true"
  }}
}}
"""
SERVER = "acl { restrict_service_lookups = true }\n"
LOOKUP_SCRIPT = (
    "while sleep 0.3; do echo found: $(for space in default team; do "
    "getent ahostsv4 db.$space.service.nomad > /dev/null && echo $space; done); done"
)


@pytest.fixture(scope="module")
def cluster():
    with own_network():
        ip("link", "add", "outside", "type", "veth", "peer", "name", "beyond")
        ip("address", "add", "10.99.0.1/24", "dev", "outside")
        ip("link", "set", "beyond", "up")
        ip("link", "set", "outside", "up")
        options = {"client_extra": CLIENT, "server_extra": SERVER}
        with real_cluster(acl=True, servers=1, clients=1, **options) as cluster:
            yield cluster
    shutil.rmtree(Path("/var/lib/cni/networks") / BRIDGE, ignore_errors=True)


def bridged(name, script, **fields):
    service = {"Name": name, "PortLabel": "5432", "AddressMode": "alloc"}
    part = group(isolated(script), Networks=[{"Mode": "bridge"}], Services=[service], **fields)
    return job(name, part)


def test_a_task_resolves_another_namespace_only_while_a_policy_grants_it(cluster):
    api = cluster.any_api
    api.put("/v1/namespace", {"Name": "team"})
    api.put("/v1/jobs", {"Job": {**bridged("db", "exec sleep 600"), "Namespace": "team"}})
    until(lambda: api.get("/v1/service/db", namespace="team"), seconds=30, what="team's service")
    (alloc,) = cluster.run(bridged("db", LOOKUP_SCRIPT))

    def until_found(line):
        until(lambda: cluster.logs(alloc).endswith(line), seconds=30, what=repr(line))

    until_found("found: default\n")
    assert "team" not in cluster.logs(alloc)
    bound = {"Namespace": "default", "JobID": "db"}
    rules = 'namespace "team" { capabilities = ["read-job"] }'
    api.put("/v1/acl/policy/db", {"Name": "db", "Rules": rules, "JobACL": bound})
    until_found("found: default team\n")
    api.put("/v1/acl/policy/db", {"Name": "db", "Rules": 'node { policy = "read" }'})
    until_found("found: default\n")


def test_a_proxy_cannot_claim_the_http_port_that_the_agent_is_configured_with(cluster):
    port = int(cluster.api(cluster.clients[0]).address.rpartition(":")[2])
    service = {"Name": "web", "PortLabel": "80", "Proxy": {"Port": port}}
    with pytest.raises(ApiError, match="HTTP API"):
        cluster.run(job("web", group(isolated("exec sleep 600"), Services=[service])))


def test_the_proxy_does_not_connect_to_its_own_host_for_a_job(cluster):
    addresses = {7001: "127.0.0.1", 7002: "localhost", 7003: "0.0.0.0", 7004: "10.99.0.1"}
    with socket.create_server(("", 0)) as listener:
        listener.settimeout(30)
        services = [
            {
                "Name": f"relay-{port}",
                "Address": address,
                "PortLabel": str(listener.getsockname()[1]),
                "Proxy": {"Port": port, "Wait": 0},
            }
            for port, address in addresses.items()
        ]
        cluster.run(job("relay", group(isolated("exec sleep 600"), Services=services)))
        denials = "ignoring service address that is local to this host"
        until(
            lambda: cluster.clients[0].log_text().count(denials) == 3,
            seconds=30,
            what="a warning for each local address",
        )

        def relays(port):
            # The proxy resets a connection that it has no instance for.
            with (
                contextlib.suppress(ConnectionError),
                socket.create_connection(("127.0.0.1", port), 30) as connection,
            ):
                # It would retry a connection that has sent nothing.
                connection.sendall(b"%d\n" % port)
                if listener in select.select([listener, connection], [], [], 30)[0]:
                    with listener.accept()[0] as accepted:
                        assert accepted.recv(5) == b"%d\n" % port
                    return True
            return False

        until(lambda: relays(7004), seconds=30, what="the permitted address")
        assert [port for port in addresses if relays(port)] == [7004]


def test_a_task_starts_with_cluster_dns_after_a_reboot(cluster):
    script = "echo start: $(grep nameserver /etc/resolv.conf); exec sleep 600"
    policy = {"Attempts": 3, "Delay": 100_000_000, "Mode": "fail"}
    (alloc,) = cluster.run(bridged("app", script, RestartPolicy=policy))
    first = cluster.wait_log(alloc, "start: nameserver 172.26.64.1\n")
    agent = cluster.clients[0]
    proxy = ProxyClient(str(agent.folder / "data" / "client" / "proxy"))
    proxy_pid = asyncio.run(proxy.request(Request(op="status"))).pid
    agent.kill()
    pids = [proxy_pid, *processes_in({alloc["ID"]})]
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    until(lambda: not any(map(is_running, pids)), seconds=20, what="the processes to exit")
    namespace = Path("/run/nomadpy/network") / alloc["ID"] / "netns"
    subprocess.run(["umount", namespace], check=True)
    namespace.unlink()
    agent.start()
    until(lambda: cluster.logs(alloc).count("start:") == 2, seconds=60, what="a second start")
    assert cluster.logs(alloc) == first * 2
    assert "DNS is not ready yet" not in agent.log_text()


def is_running(pid):
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False
