"""A cluster with `consul.external`: against a mock with TLS and JWT login, and against a real Consul."""

import contextlib
import json
import os
import signal
import ssl
import subprocess
import sys

import pytest

from nomadpy.demo.client import until
from tests.support.consul.agents import real_consul
from tests.support.consul.mock_agent import AGENT_TOKEN, mock_consul
from tests.support.real_cluster import SECOND, group, job, processes_in, real_cluster, shell

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

LONG_GRACE_CONFIG = 'server {\n  heartbeat_grace = "3m"\n}\n'
IDENTITY = '{\n aud = ["consul.io"]\n ttl = "1h"\n}'
SHORT_WAIT = {"Min": SECOND // 10, "Max": SECOND}
BY_CHECKS = {"MinHealthyTime": SECOND // 2, "HealthCheck": "checks"}
SCRIPT = {
    "Name": "script",
    "Type": "script",
    "Command": "/bin/true",
    "Interval": SECOND,
    "Timeout": SECOND,
}


def template(text):
    return {"EmbeddedTmpl": text, "DestPath": "local/out", "ChangeMode": "noop", "Wait": SHORT_WAIT}


def events(cluster, job_id):
    return "\n".join(
        event["DisplayMessage"]
        for alloc in cluster.allocs(job_id)
        for state in (alloc["TaskStates"] or {}).values()
        for event in state["Events"]
    )


def wait_for_deployment(cluster, job_id):
    def status():
        return (cluster.any_api.get(f"/v1/job/{job_id}/deployment") or {}).get("Status")

    try:
        until(lambda: status() == "successful", seconds=60, what="the deployment")
    except TimeoutError as error:
        raise AssertionError(events(cluster, job_id)) from error


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    """A mock that requires a client certificate, and a cluster that logs in to it."""
    directory = tmp_path_factory.mktemp("consul")
    cert, key = directory / "cert.pem", directory / "key.pem"
    request = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=consul"
    )
    subprocess.run(
        [*request.split(), "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", key, "-out", cert],
        check=True,
        capture_output=True,
    )
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(cert, key)
    tls.load_verify_locations(cert)
    tls.verify_mode = ssl.CERT_REQUIRED
    with mock_consul(tls) as (consul, port):
        block = f"""consul {{
            external = true
            address = "127.0.0.1:{port}"
            ssl = true
            ca_file = "{cert}"
            cert_file = "{cert}"
            key_file = "{key}"
            token = "{AGENT_TOKEN}"
            service_identity {IDENTITY}
            task_identity {IDENTITY}
        }}
        """
        with real_cluster(
            servers=1, clients=1, server_extra=LONG_GRACE_CONFIG + block, client_extra=block
        ) as cluster:
            consul.jwks = lambda: cluster.any_api.get("/.well-known/jwks.json")
            yield cluster, consul


def test_workloads_log_in_register_and_read_keys_and_are_cleaned_up_after_a_crash(secured):
    cluster, consul = secured
    services = [
        {"Name": "shop", "Tags": ["a"], "Meta": {"k": "v"}, "Checks": [SCRIPT]},
        {"Name": "private", "Provider": "nomad"},
    ]
    script = "printenv CONSUL_HTTP_TOKEN; cat secrets/consul_token; echo; while cat local/out; do sleep 0.2; done"
    task = shell(
        script, Consul={}, Services=services, Templates=[template('{{ key "shop/color" }}\n')]
    )
    consul.put_key("shop/color", "red")
    (alloc,) = cluster.run(job("shop", group(task, Update=BY_CHECKS)))
    wait_for_deployment(cluster, "shop")

    (registered,) = consul.services.values()
    assert (registered["Name"], registered["Tags"], registered["Meta"]["k"]) == ("shop", ["a"], "v")
    assert [(check["TTL"], check["Status"]) for check in consul.checks.values()] == [
        ("31s", "passing")
    ]
    assert len(cluster.any_api.get("/v1/service/shop")) == 1
    variable, file = cluster.wait_log(alloc, "red").split()[:2]
    assert variable == file
    assert consul.tokens[file]["nomad_task"] == "main"
    assert (
        cluster.any_api.get(f"/v1/node/{alloc['NodeID']}")["Attributes"]["consul.version"]
        == "1.20.0"
    )

    client, tokens = cluster.clients[0], set(consul.tokens)
    client.kill()
    client.start()
    consul.put_key("shop/color", "blue")
    cluster.wait_log(alloc, "blue")
    assert set(consul.tokens) == tokens

    client.kill()
    cluster.any_api.delete("/v1/job/shop")
    for pid in processes_in({alloc["ID"]}):
        # The task's `cat` and `sleep` exit on their own.
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    foreign = {**registered, "Meta": {"nomadpy-node": "another node"}}
    consul.services["foreign"] = foreign
    client.start()
    until(
        lambda: list(consul.services) == ["foreign"] and not consul.tokens,
        seconds=60,
        what="cleanup",
    )
    output = events(cluster, "shop") + json.dumps(cluster.api(client).get("/v1/agent/self"))
    output += "".join(daemon.log_text() for daemon in cluster.running())
    assert [token for token in (AGENT_TOKEN, *tokens) if token in output] == []


def test_a_job_cannot_read_another_jobs_key(secured):
    cluster, consul = secured
    consul.put_key("shop/color", "red")
    reader = shell("sleep 600", Consul={}, Templates=[template('{{ key "shop/color" }}')])
    cluster.any_api.put("/v1/jobs", {"Job": job("spy", group(reader))})
    denied = "key shop/color (Consul returned 403: Permission denied)"
    until(lambda: denied in events(cluster, "spy"), seconds=30, what="the denial")
    cluster.stop_job("spy")


def test_a_deployment_waits_for_consul_and_explains_why(secured):
    cluster, consul = secured
    consul.is_down = True
    (alloc,) = cluster.run(
        job("late", group(shell("sleep 600", Services=[{"Name": "late"}]), Update=BY_CHECKS))
    )
    reason = 'Failed to register service "late" in Consul, retrying: cannot reach Consul at https://127.0.0.1:'
    until(lambda: reason in events(cluster, "late"), seconds=30, what="the event")
    assert not (cluster.alloc(alloc["ID"]).get("DeploymentStatus") or {}).get("Healthy")
    consul.is_down = False
    wait_for_deployment(cluster, "late")
    cluster.stop_job("late")
    assert "late" not in [service["Name"] for service in consul.services.values()]


@pytest.mark.long
def test_a_real_consul_runs_the_checks_and_serves_the_templates():
    with real_consul() as consul:
        block = f'consul {{\n external = true\n address = "{consul.address}"\n}}\n'
        with real_cluster(
            servers=1, clients=1, server_extra=LONG_GRACE_CONFIG + block, client_extra=block
        ) as cluster:
            checks = [
                {"Name": kind, "Type": kind, "Path": "/", "Interval": SECOND, "Timeout": SECOND}
                for kind in ("http", "tcp")
            ]
            service = {"Name": "web", "PortLabel": "http", "Checks": [*checks, SCRIPT]}
            text = '{{ key "color" }} {{ (node).Node.Node }} {{ range service "web" }}{{ .JobID }}:{{ .Port }}{{ end }}\n'
            script = f"{sys.executable} -m http.server -b $NOMAD_IP_http $NOMAD_PORT_http & while cat local/out; do sleep 0.2; done"
            task = shell(
                script,
                Services=[service],
                Templates=[template(text)],
                Resources={"CPU": 20, "MemoryMB": 128},
            )
            consul.put("/v1/kv/color", "red")
            network = [{"DynamicPorts": [{"Label": "http"}]}]
            (alloc,) = cluster.run(job("site", group(task, Networks=network, Update=BY_CHECKS)))
            wait_for_deployment(cluster, "site")

            def passing():
                return consul.get("/v1/health/service/web?passing").json

            (entry,) = until(passing, seconds=10, what="a passing instance")
            assert sorted(check["Type"] for check in entry["Checks"]) == ["", "http", "tcp", "ttl"]
            cluster.wait_log(alloc, f"red node1 site:{entry['Service']['Port']}")

            # A restart of our agent must not take the instance out of service.
            cluster.clients[0].kill()
            cluster.clients[0].start()
            consul.put("/v1/kv/color", "blue")

            def is_updated():
                assert passing()
                return "blue" in cluster.logs(alloc)

            until(is_updated, seconds=60, what="the changed key")
            consul.put(f"/v1/agent/service/deregister/{entry['Service']['ID']}")
            assert consul.get("/v1/agent/services").json == {}
            until(lambda: consul.get("/v1/agent/services").json, seconds=30, what="the resync")
            cluster.stop_job("site")
            assert consul.get("/v1/agent/services").json == {}
