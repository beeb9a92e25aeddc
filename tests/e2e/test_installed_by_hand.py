"""A cluster from the samples in config/ and manually issued certificates, which later admits hosts with join tokens."""

import json
import shutil
import ssl
from types import SimpleNamespace

import pytest

from nomadpy.demo.client import ApiClient
from nomadpy.pki.issuing import write_ca, write_certificate
from nomadpy.runtime.clock import SystemClock
from tests.support.docs.doc_blocks import ROOT
from tests.support.lan_hosts import lan
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


def install(host, role, ca, server_address):
    """Change only the sample's paths, addresses and number of servers."""
    text = (ROOT / f"config/{role}.hcl").read_text()
    for old, new in {
        '"10.0.0.11", "10.0.0.12", "10.0.0.13"': f'"{server_address}"',
        "10.0.0.11": server_address,
        "bootstrap_expect = 3": "bootstrap_expect = 1",
        "/etc/nomadpy/tls": str(host.config_dir),
        "/var/lib/nomadpy-": f"{host.data_dir}/",
        "/var/lib/nomadpy": str(host.data_dir),
    }.items():
        text = text.replace(old, new)
    host.configure(text, f"{role}.hcl")
    shutil.copy(ca[0], host.config_dir)
    write_certificate(host.config_dir, *ca, role, ips=[host.address], now_ns=SystemClock.now_ns())
    host.start()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory, now_ns = tmp_path_factory.mktemp("ca"), SystemClock.now_ns()
    ca = write_ca(directory, now_ns=now_ns)
    user = write_certificate(directory, *ca, "cli", now_ns=now_ns)
    context = ssl.create_default_context(cafile=ca[0])
    context.load_cert_chain(*user)
    with lan() as add_host:
        server, client = add_host("server", 11), add_host("client", 12)
        install(server, "server", ca, server.address)
        install(client, "client", ca, server.address)
        anonymous = ApiClient(f"{server.address}:4646", context)
        token = wait(lambda: anonymous.put("/v1/acl/bootstrap", None), "ACLs")["SecretID"]

        def api(host):
            return ApiClient(f"{host.address}:4646", context, token=token)

        def nomadpy(command, *operands, status=0):
            flags = ("-address", f"https://{server.address}:4646", "-token", token)
            tls = ("-ca-cert", ca[0], "-client-cert", user[0], "-client-key", user[1])
            return server.nomadpy(*command.split(), *flags, *tls, *operands, status=status)

        wait(lambda: [n["Status"] for n in api(server).get("/v1/nodes")] == ["ready"], "the node")
        yield SimpleNamespace(
            server=server, client=client, api=api, nomadpy=nomadpy, ca=ca, add_host=add_host
        )


def test_doctor_uses_the_agents_certificate_and_finds_no_security_problem(cluster):
    for host in (cluster.server, cluster.client):
        report = json.loads(host.nomadpy("doctor", "-json", "-config", host.config_dir))
        statuses = {(finding["Check"], finding["Status"]) for finding in report}
        assert {("leader", "ok"), ("security", "ok")} <= statuses


def test_every_agent_serves_prometheus_metrics(cluster):
    for host, series in ((cluster.server, "nomad_raft"), (cluster.client, "nomad_client_host")):
        assert series in cluster.api(host).get("/v1/metrics", format="prometheus")


def test_hosts_join_unattended_once_the_cluster_has_its_ca(cluster, tmp_path):
    nomadpy, server, api = cluster.nomadpy, cluster.server, cluster.api(cluster.server)
    assert "cluster import-ca" in nomadpy("cluster token create", status=1)
    other_ca = write_ca(tmp_path, now_ns=SystemClock.now_ns())
    assert "is not trusted" in nomadpy("cluster import-ca", *other_ca, status=1)
    nomadpy("cluster import-ca", *cluster.ca)
    assert "verify_https_client" in nomadpy("cluster token create")
    server.stop()
    server.configure("tls { verify_https_client = false }", "zz.hcl")
    server.start()
    wait(lambda: api.put("/v1/node/pools", {"Name": "workers"}) or True, "the server")
    token = api.put("/v1/cluster/join-token", {"NodePool": "workers"})

    worker = cluster.add_host("worker", 13)
    query = f"-server-address=exec=echo {server.address}"
    flags = ("-disposable", "-node", "worker", query, token["Token"])
    assert "has joined" in worker.cluster("join", *flags)
    assert "Nothing was changed" in worker.cluster("join", *flags)
    assert f"exec=echo {server.address}" in (worker.config_dir / "nomadpy-queries.hcl").read_text()
    assert f"worker  workers    {worker.address}" in nomadpy("cluster token history", token["ID"])

    def node():
        return next(node for node in api.get("/v1/nodes") if node["Name"] == "worker")

    worker.stop()
    assert (node()["NodePool"], node()["StatusDescription"]) == ("workers", "left the cluster")
    worker.configure('client { node_pool = "default" }', "zz.hcl")
    worker.start()
    log = worker.data_dir / "agent.log"
    wait(lambda: "cannot register in another" in log.read_text(), "the rejection")
    assert node()["NodePool"] == "workers"
