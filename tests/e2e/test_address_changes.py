"""Clients and servers follow a change of their host's IP address, with and without a restart."""

import sys
from types import SimpleNamespace

import pytest
from cryptography import x509

from nomadpy.demo.client import ApiClient
from nomadpy.demo.leftovers import is_alive
from tests.support.lan_hosts import lan
from tests.support.real_cluster import SECOND, group, job, on_node, shell
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

restarts = pytest.mark.parametrize("restart", [False, True], ids=["running", "restarted"])


@pytest.fixture(scope="module")
def cluster():
    with lan() as add_host:
        server, client = add_host("server", 11), add_host("client", 12)
        server.init("-raw-exec")
        client.join(server, "-node", "worker", "-raw-exec")
        check = {"Type": "http", "Path": "/", "Interval": SECOND, "Timeout": 5 * SECOND}
        web = group(
            shell(f"exec {sys.executable} -m http.server -b $NOMAD_IP_http $NOMAD_PORT_http"),
            Networks=[{"DynamicPorts": [{"Label": "http"}]}],
            Services=[{"Name": "web", "Provider": "nomad", "PortLabel": "http", "Checks": [check]}],
        )
        server.api().put("/v1/jobs", {"Job": job("web", web, Constraints=[on_node("worker")])})
        portless = [{"Name": "queue", "Provider": "nomad"}]
        pids = [
            server.run_sleeper("queue", "worker", Services=portless),
            server.run_sleeper("local", "server"),
        ]
        wait(lambda: server.running("web"), "the web server")
        yield SimpleNamespace(
            server=server, client=client, pids=pids, add_host=add_host, numbers=iter(range(30, 99))
        )


def move(cluster, host, *, restart):
    old, pid = host.address, host.agent_pid()
    if restart:
        host.stop()
    host.change_address(next(cluster.numbers))
    if restart:
        host.start()
    # This client verifies the new address, so it only succeeds with a renewed certificate.
    wait(lambda: host.api("").get("/v1/agent/health", registered="true"), "the new address")
    assert (host.agent_pid() != pid) == restart
    [file] = host.data_dir.glob("tls/*-nomad.pem")
    extensions = x509.load_pem_x509_certificate(file.read_bytes()).extensions
    names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert old not in map(str, names.get_values_for_type(x509.IPAddress))


def assert_tasks_survived(cluster):
    for name, pid in zip(("queue", "local"), cluster.pids, strict=True):
        assert wait(lambda name=name: cluster.server.task_pid(name), "the client") == pid
        assert is_alive(pid)


def wait_for_peers(api, hosts):
    def peers():
        servers = api.get("/v1/operator/raft/configuration")["Servers"]
        return sorted(peer["Address"] for peer in servers if peer["Voter"])

    wait(lambda: peers() == sorted(f"{host.address}:4647" for host in hosts), "the Raft peers")


@restarts
def test_services_checks_and_attributes_follow_a_client(cluster, restart):
    server, client = cluster.server, cluster.client
    api, node_id = server.api(), server.node("worker")["ID"]
    move(cluster, client, restart=restart)
    for name in ("web", "queue"):
        wait(
            lambda name=name: (
                [row["Address"] for row in api.get(f"/v1/service/{name}")] == [client.address]
            ),
            f"{name} at the new address",
        )
    [web] = api.get("/v1/service/web")
    wait(lambda: ApiClient(f"{web['Address']}:{web['Port']}").get("/"), "a response")
    checks = f"/v1/client/allocation/{web['AllocID']}/checks"
    wait(
        lambda: [check["Status"] for check in api.get(checks).values()] == ["success"], "the check"
    )
    node = api.get(f"/v1/node/{node_id}")
    assert node["Attributes"]["unique.network.ip-address"] == client.address
    assert node["HTTPAddr"] == f"{client.address}:4646"
    assert_tasks_survived(cluster)


@restarts
def test_clients_follow_the_only_server(cluster, restart):
    server, agent = cluster.server, cluster.client.agent_pid()
    move(cluster, server, restart=restart)
    wait_for_peers(server.api(), [server])
    assert_tasks_survived(cluster)
    assert cluster.client.agent_pid() == agent
    assert "Updated the address" in server.init()
    assert f"https://{server.address}:4646" in (server.config_dir / "admin.env").read_text()


def test_an_announcement_needs_the_node_secret(cluster):
    query = {"address": "10.88.0.1:4647", "proof": "0" * 64}
    assert cluster.client.api("").send("PUT", "/v1/agent/servers", query=query).status == 403
    known = cluster.client.api(cluster.server.admin_token()).get("/v1/agent/servers")
    assert query["address"] not in known


def test_raft_follows_one_of_three_servers(cluster):
    servers = [cluster.server, cluster.add_host("second", 13), cluster.add_host("third", 14)]
    for host in servers[1:]:
        host.join(cluster.server, "-node", host.name, role="server")
    wait_for_peers(cluster.server.api(), servers)
    # The first server is the leader.
    for host, restart in ((servers[1], True), (servers[0], False), (servers[2], False)):
        move(cluster, host, restart=restart)
        wait_for_peers(cluster.server.api(), servers)
    assert_tasks_survived(cluster)
