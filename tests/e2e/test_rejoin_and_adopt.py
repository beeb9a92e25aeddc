"""`cluster init` and `cluster join` on hosts that already have a configuration."""

import socket
import subprocess
import sys
from types import SimpleNamespace

import pytest
from cryptography import x509

from nomadpy.demo.leftovers import is_alive
from nomadpy.runtime.clock import SystemClock
from tests.support.lan_hosts import lan
from tests.support.network_namespaces import ip
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

NOMAD_SERVER = """
data_dir   = "/opt/nomad/data"
datacenter = "west"

server {
  enabled              = true
  bootstrap_expect     = 3
  node_certificate_ttl = "40s"

  server_join {
    retry_join = ["10.88.0.77", "provider=gce tag_value=server"]
  }

  client_introduction {
    enforcement = "strict"
  }
}
"""


@pytest.fixture(scope="module")
def cluster():
    with lan() as add_host:
        server, client = add_host("server", 11), add_host("client", 12)
        server.configure(NOMAD_SERVER, "server.hcl")
        server.init("-adopt", server.config_dir)
        client.join(server, "-node", "worker", "-dc", "east", "-raw-exec")
        assert server.node("worker")["Status"] == "ready"
        pid = server.run_sleeper("shop", "worker", Disconnect={"LostAfter": 3600 * 10**9})
        yield SimpleNamespace(server=server, client=client, pid=pid, add_host=add_host)


def test_init_adopts_a_nomad_server_without_changing_its_file(cluster):
    server = cluster.server
    assert (server.config_dir / "server.hcl").read_text() == NOMAD_SERVER
    assert server.api().get("/v1/agent/self")["config"]["Datacenter"] == "west"
    assert server.node("server") is None
    assert "already a server" in server.init("-adopt", server.config_dir)


@pytest.mark.parametrize("running", [False, True], ids=["powered off", "disconnected"])
def test_an_expired_client_rejoins_with_its_configuration_and_identity(cluster, running):
    server, client = cluster.server, cluster.client
    config = (client.config_dir / "nomadpy.hcl").read_text()
    node_id = server.node("worker")["ID"]

    def has_expired():
        pem = (client.data_dir / "tls" / "global-client-nomad.pem").read_bytes()
        expiry = x509.load_pem_x509_certificate(pem).not_valid_after_utc
        return expiry.timestamp() + 1 < SystemClock().now_ns() / 1e9

    if running:
        ip("link", "set", client.name, "down")
    else:
        client.stop()
    wait(has_expired, "the certificate to expire")
    ip("link", "set", client.name, "up")
    assert "rejoined" in client.join(server)
    assert (client.config_dir / "nomadpy.hcl").read_text() == config
    node = server.node("worker")
    assert (node["ID"], node["Datacenter"], node["Status"]) == (node_id, "east", "ready")
    assert is_alive(cluster.pid)


def test_join_fails_while_the_servers_reject_the_node(cluster):
    server, host = cluster.server, cluster.add_host("gpu", 13)
    nomad = 'name = "gpu"\nclient {\n enabled = true\n node_pool = "gpus"\n}\n'
    host.configure(nomad, "client.hcl")
    output = host.join(server, "-adopt", host.config_dir, status=1)
    assert 'rejected this node: node pool "gpus" does not exist' in output
    assert "has joined" not in output

    server.api().put("/v1/node/pools", {"Name": "gpus"})
    host.join(server, "-adopt", host.config_dir)
    assert server.node("gpu")["NodePool"] == "gpus"
    assert (host.config_dir / "client.hcl").read_text() == nomad


def test_init_prints_the_error_of_an_agent_that_exits_during_startup(cluster, tmp_path):
    flags = ["-server", "-no-service", "-bind", "127.0.0.1", "-data-dir", tmp_path]
    command = [sys.executable, "-m", "nomadpy", "cluster", "init", *flags]
    with socket.create_server(("127.0.0.1", 4647)):
        done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 1
    assert "The agent exited with code 1 during startup" in done.stderr
    assert "127.0.0.1:4647" in done.stderr
