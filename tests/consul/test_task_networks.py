"""Who reaches the Consul API, and as whom: tasks in bridge mode, processes on the node, and other hosts."""

import contextlib
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

from nomadpy.demo.client import until
from tests.support.consul.agents import ConsulClient
from tests.support.network_namespaces import Neighbor, ip, own_network
from tests.support.real_cluster import group, job, real_cluster, shell

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

BRIDGE = f"npc{os.getpid()}"
NODE, PUBLIC = "10.99.0.1", "10.99.0.11"
GATEWAY = "172.26.64.1"
CLIENT = f"""
client {{
  network_interface   = "outside"
  bridge_network_name = "{BRIDGE}"
}}
consul {{
  builtin        = true
  bind_addresses = ["{PUBLIC}"]
}}
"""
CURL = ["curl", "-s", "--noproxy", "*", "-w", " %{http_code}"]


@pytest.fixture(scope="module", params=[False, True], ids=["without ACLs", "with ACLs"])
def acl(request):
    return request.param


@pytest.fixture(scope="module")
def neighbor():
    with own_network(), tempfile.TemporaryDirectory(prefix="nomadpy-net-") as directory:
        other = Neighbor(Path(directory) / "neighbor", "outside", f"{NODE}/24", "10.99.0.2/24")
        with contextlib.closing(other):
            ip("address", "add", f"{PUBLIC}/24", "dev", "outside")
            other.run("ip", "route", "add", "default", "via", NODE)
            yield other


@pytest.fixture(scope="module")
def cluster(neighbor, acl):
    with real_cluster(servers=1, clients=1, client_extra=CLIENT, acl=acl) as running:
        running.any_api.put("/v1/namespace/shop", {"Name": "shop"})
        yield running
    shutil.rmtree(Path("/var/lib/cni/networks") / BRIDGE, ignore_errors=True)


def start(cluster, name, script, network, **task_fields):
    """Run a job in the namespace `shop`, and return the first line of its output."""
    task = shell(f"{script}; exec sleep 600", **task_fields)
    job_spec = job(name, group(task, Networks=[network]), Namespace="shop")
    api = cluster.any_api
    api.put("/v1/jobs", {"Job": job_spec})

    def output():
        for alloc in api.get(f"/v1/job/{name}/allocations", namespace="shop"):
            path = f"/v1/client/fs/logs/{alloc['ID']}"
            return api.get(path, task="main", type="stdout", plain="true", namespace="shop").strip()
        return ""

    return until(output, seconds=40, what=f"the output of {name}")


@pytest.fixture(scope="module")
def in_task(cluster):
    """Runs curl in the network of a bridge-mode allocation, and returns the body and the status."""
    alloc_id = start(cluster, "cart", "echo $NOMAD_ALLOC_ID", {"Mode": "bridge"})
    namespace = f"/run/nomadpy/network/{alloc_id}/netns"

    def curl(*words):
        command = ["nsenter", f"--net={namespace}", *CURL, "-m", "20", *words]
        return subprocess.run(command, capture_output=True, text=True).stdout

    return curl


@pytest.mark.parametrize("host", ["127.0.0.1", NODE, GATEWAY, "172.17.0.1"])
def test_a_bridge_task_writes_to_its_own_namespace_without_a_token(cluster, in_task, host):
    assert in_task("-XPUT", "-d", host, f"{host}:8500/v1/kv/from") == "true 200"
    assert in_task("127.0.0.1:8500/v1/kv/from?raw") == f"{host} 200"
    if cluster.token:
        node, headers = ConsulClient(8500), {"X-Consul-Token": cluster.token}
        assert node.get("/v1/kv/from?raw&ns=shop", headers=headers).text == host
        assert node.get("/v1/kv/from", headers=headers).status == 404


def test_a_task_cannot_act_outside_its_namespace(in_task):
    assert in_task("-XPUT", "127.0.0.1:8500/v1/kv/a?ns=default").endswith(" 403")
    assert in_task("127.0.0.1:8500/v1/kv/a?ns=default").endswith(" 403")
    assert in_task("-XPUT", "127.0.0.1:8500/v1/agent/maintenance?enable=true").endswith(" 403")


def test_a_tasks_source_address_does_not_identify_it(in_task):
    assert "anonymous callers lack" in in_task("-XPUT", f"{PUBLIC}:8500/v1/kv/a?ns=shop")


@pytest.mark.parametrize("host", ["127.0.0.1", NODE, GATEWAY])
def test_only_the_node_reaches_its_own_addresses_and_cannot_write(neighbor, in_task, host):
    node = ConsulClient(8500, host)

    def is_served():
        with contextlib.suppress(ConnectionRefusedError):
            return node.get("/v1/status/leader").status == 200

    until(is_served, seconds=20, what=f"the API on {host}")
    assert node.put("/v1/kv/a", headers={"X-Consul-Token": "made-up"}).status == 403
    assert node.put("/v1/kv/a").status == 403
    with pytest.raises(subprocess.CalledProcessError):
        neighbor.run(*CURL, "--connect-timeout", "0.5", f"{host}:8500/v1/status/leader")


def test_a_container_on_dockers_bridge_is_an_anonymous_caller(cluster, tmp_path):
    container = Neighbor(tmp_path / "container", "docker0", "172.17.0.1/16", "172.17.0.2/16")

    def status(*words):
        with contextlib.suppress(subprocess.CalledProcessError):
            return container.run(*CURL, "--connect-timeout", "1", *words)[-3:]

    with contextlib.closing(container):
        container.run("ip", "route", "add", "default", "via", "172.17.0.1")
        for host in ("172.17.0.1", NODE):
            leader = f"{host}:8500/v1/status/leader"
            assert until(lambda url=leader: status(url), seconds=20, what=leader) == "200"
            assert status("-XPUT", f"{host}:8500/v1/kv/a") == "403"
        ip("link", "delete", "docker0")


def test_other_hosts_reach_the_addresses_that_the_operator_listed(cluster, neighbor):
    assert neighbor.run(*CURL, f"{PUBLIC}:8500/v1/status/leader").endswith(" 200")


def test_a_host_network_task_authenticates_with_its_workload_identity(cluster):
    put = 'curl -s -w " %{http_code}" -XPUT -H "X-Consul-Token: $CONSUL_HTTP_TOKEN" 127.0.0.1:8500/v1/kv/host'
    fields = {"Identity": {"Env": True}, "Env": {"CONSUL_HTTP_TOKEN": "${NOMAD_TOKEN}"}}
    assert start(cluster, "on-host", put, {"Mode": "host"}, **fields) == "true 200"


def test_a_bridge_task_is_identified_when_it_uses_consuls_dns_name(cluster):
    put = 'curl -s -w " %{http_code}" -XPUT consul.service.consul:8500/v1/kv/by-name'
    assert start(cluster, "by-name", put, {"Mode": "bridge"}, Driver="exec") == "true 200"


def test_a_group_that_declares_port_8500_keeps_it(cluster):
    network = {"Mode": "bridge", "DynamicPorts": [{"Label": "grpc", "To": 8500}]}
    assert start(cluster, "own-port", "curl -s 127.0.0.1:8500; echo exit $?", network) == "exit 7"


def test_a_task_is_served_again_after_its_agent_is_killed(cluster, in_task):
    (client,) = cluster.clients
    client.kill()
    client.start()
    until(
        lambda: in_task("-XPUT", f"{NODE}:8500/v1/kv/again") == "true 200",
        seconds=40,
        what="the allocation's listener",
    )
