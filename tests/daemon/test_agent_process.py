"""The agent process: startup errors, shutdown, metrics and SIGHUP."""

import contextlib
import http.client
import os
import signal
import socket
import ssl
import time
from pathlib import Path

import pytest
from cryptography import x509

from nomadpy.pki.issuing import issue_certificate, write_ca, write_certificate
from tests.support.agent_process import AgentProcess


@pytest.mark.slow
def test_sigterm_stops_a_dev_agent_cleanly(tmp_path: Path) -> None:
    with AgentProcess(tmp_path, "", "-dev") as agent:
        agent.until_ready()
        assert list(agent.temporary.glob("nomadpy-dev-*"))
        agent.signal(signal.SIGTERM)
        assert agent.exit_code() == 0
        assert list(agent.temporary.glob("nomadpy-dev-*")) == []
        assert "Traceback" not in agent.output


@pytest.mark.slow
def test_sighup_during_config_loading_does_not_stop_the_agent(tmp_path: Path) -> None:
    slow = tmp_path / "slow.hcl"
    os.mkfifo(slow)
    writers = []

    def is_read() -> bool:
        with contextlib.suppress(OSError):
            writers.append(os.open(slow, os.O_WRONLY | os.O_NONBLOCK))
        return bool(writers)

    with AgentProcess(tmp_path, "", "-dev", "-config", str(slow)) as agent:
        agent.until(is_read, "the agent to open its configuration")
        agent.signal(signal.SIGHUP)
        os.close(writers[0])
        agent.until_ready()


@pytest.mark.slow
@pytest.mark.parametrize("moment", ["import", "exit"])
def test_sighup_outside_the_event_loop_does_not_kill_the_agent(tmp_path, monkeypatch, moment):
    """An agent that restarts in place closes its loop, just like one that exits."""
    hooks = {
        "import": "sys.addaudithook(lambda event, args: event == 'import' and args[0] == 'nomadpy.cli' and hang_up())",
        "exit": "atexit.register(hang_up)",
    }
    (tmp_path / "sitecustomize.py").write_text(
        "import atexit, signal, sys\n"
        "def hang_up():\n"
        "    if 'agent' in sys.argv:\n"
        "        print('sending SIGHUP', flush=True)\n"
        "        signal.raise_signal(signal.SIGHUP)\n" + hooks[moment]
    )
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    with AgentProcess(tmp_path, "", "-dev") as agent:
        agent.until_ready()
        agent.signal(signal.SIGTERM)
        assert agent.exit_code() == 0
        assert "sending SIGHUP" in agent.output


@pytest.mark.slow
def test_an_explicit_data_dir_is_kept_and_reused(tmp_path: Path) -> None:
    home = tmp_path / "home"
    ids = []
    for _ in range(2):
        with AgentProcess(tmp_path, "", "-dev", "-data-dir", str(home)) as agent:
            agent.until_ready()
            ids.append([node["ID"] for node in agent.get("/v1/nodes")])
            agent.signal(signal.SIGINT)
            assert agent.exit_code() == 0
    assert ids[0] == ids[1]
    assert len(ids[0]) == 1


@pytest.mark.slow
@pytest.mark.parametrize("service", ["http", "rpc"])
def test_a_port_in_use_is_reported_with_exit_code_1(tmp_path: Path, service: str) -> None:
    with socket.socket() as blocker:
        blocker.bind(("127.0.0.1", 0))
        blocker.listen()
        port = blocker.getsockname()[1]
        config = (
            f'addresses {{\n  {service} = "127.0.0.1"\n}}\nports {{\n  {service} = {port}\n}}\n'
        )
        with AgentProcess(tmp_path, config, "-dev") as agent:
            assert agent.exit_code() == 1
            assert f"127.0.0.1:{port}" in agent.output
            assert "in use" in agent.output
            assert f"ports.{service}" in agent.output
            assert "Traceback" not in agent.output
            assert list(agent.temporary.iterdir()) == []


@pytest.mark.slow
def test_an_invalid_configuration_exits_1_without_creating_a_directory(
    tmp_path: Path,
) -> None:
    with AgentProcess(tmp_path, "acl {\n  enabled = 3\n}\n", "-dev") as agent:
        assert agent.exit_code() == 1
        assert "acl.enabled" in agent.output
        assert "agent.hcl:6" in agent.output
        assert "Traceback" not in agent.output
        assert list(agent.temporary.iterdir()) == []


@pytest.mark.slow
def test_a_second_agent_on_one_data_dir_is_rejected(tmp_path: Path) -> None:
    home = tmp_path / "home"
    (tmp_path / "second").mkdir()
    with AgentProcess(tmp_path, "", "-dev", "-data-dir", str(home)) as first:
        first.until_ready()
        with AgentProcess(tmp_path / "second", "", "-dev", "-data-dir", str(home)) as second:
            assert second.exit_code() == 1
            assert str(home) in second.output
            assert "in use" in second.output
        assert first.get("/v1/status/leader")


@pytest.mark.slow
def test_a_running_agent_reports_metrics(tmp_path: Path) -> None:
    config = 'client {\n  node_class = "fast"\n}\n'
    with AgentProcess(tmp_path, config, "-dev") as agent:
        agent.until_ready()
        metrics = agent.get("/v1/metrics")
        gauges = {row["Name"]: row for row in metrics["Gauges"]}
        node = agent.get("/v1/nodes")[0]
        assert gauges["nomad.raft.peers"]["Value"] == 1
        assert gauges["nomad.nomad.heartbeat.active"]["Value"] == 1
        assert gauges["nomad.client.host.memory.total"]["Value"] > 0
        assert gauges["nomad.runtime.num_goroutines"]["Value"] > 5
        labels = gauges["nomad.client.unallocated.cpu"]["Labels"]
        assert labels["node_id"] == node["ID"]
        assert labels["node_class"] == "fast"
        assert labels["node_status"] == "ready"
        counters = {row["Name"] for row in metrics["Counters"]}
        assert {"nomad.raft.apply", "nomad.nomad.rpc.request"} <= counters
        samples = {row["Name"] for row in metrics["Samples"]}
        assert {"nomad.raft.fsm.apply", "nomad.nomad.fsm.register_node"} <= samples
        text = agent.get("/v1/metrics?format=prometheus").decode()
        assert "\nnomad_raft_peers{" in text
        assert "nomad_raft_apply{" in text

        stats = agent.get("/v1/agent/self")["stats"]
        assert set(stats) == {"client", "nomad", "raft", "runtime", "serf", "state_check"}
        assert stats["client"]["known_servers"] == f"127.0.0.1:{agent.rpc}"
        assert stats["client"]["node_id"] == node["ID"]
        assert stats["client"]["heartbeat_ttl"].endswith("s")
        assert stats["raft"]["state"] == "Leader"
        assert f"Address:127.0.0.1:{agent.rpc}" in stats["raft"]["latest_configuration"]
        assert all(isinstance(text, str) for group in stats.values() for text in group.values())


@pytest.mark.slow
def test_metrics_track_allocations_and_plans(tmp_path: Path) -> None:
    task = {
        "Name": "main",
        "Driver": "raw_exec",
        "Config": {"command": "/bin/sleep", "args": ["600"]},
        "Resources": {"CPU": 30, "MemoryMB": 20, "MemoryMaxMB": 40},
    }
    group = {"Name": "group", "Count": 2, "EphemeralDisk": {"SizeMB": 150}, "Tasks": [task]}
    job = {"ID": "sleeper", "Datacenters": ["dc1"], "TaskGroups": [group]}
    with AgentProcess(tmp_path, "", "-dev") as agent:
        agent.until_ready()
        free = agent.gauges()["nomad.client.unallocated.cpu"]
        agent.put("/v1/jobs", {"Job": job})
        agent.until(lambda: agent.gauges()["nomad.client.allocations.running"] == 2, "two that run")
        gauges = agent.gauges()
        assert gauges["nomad.client.allocated.cpu"] == 60
        assert gauges["nomad.client.unallocated.cpu"] == free - 60
        assert gauges["nomad.client.allocated.memory"] == 40
        assert gauges["nomad.client.allocated.disk"] == 300
        assert gauges["nomad.client.tasks.running"] == 2
        assert gauges["nomad.nomad.job_status.running"] == 1
        assert gauges["nomad.nomad.broker.total_unacked"] == 0
        text = agent.get("/v1/metrics?format=prometheus").decode()
        for timer in ("plan_evaluate", "plan_apply", "worker_invoke_scheduler_service"):
            assert f"nomad_nomad_{timer}_count{{" in text
        agent.signal(signal.SIGTERM)
        assert agent.exit_code() == 0


# -- certificates ---------------------------------------------------------------------------------


class _ClusterCA:
    """A cluster CA and one server's certificate files."""

    def __init__(self, directory: Path) -> None:
        self._ca = write_ca(directory, now_ns=time.time_ns())
        self.files = write_certificate(directory, *self._ca, "server", now_ns=time.time_ns())

    @property
    def settings(self) -> str:
        """The tls block."""
        certificate, key = self.files
        return (
            "tls {\n  rpc = true\n  http = true\n"
            f'  ca_file = "{self._ca[0]}"\n  cert_file = "{certificate}"\n  key_file = "{key}"\n}}\n'
        )

    def renew(self) -> None:
        """Replace the server's certificate and key."""
        ca_pem, key = (file.read_bytes() for file in self._ca)
        pair = issue_certificate(ca_pem, key, "server", "global", now_ns=time.time_ns())
        for file, content in zip(self.files, pair, strict=True):
            file.write_bytes(content)

    @property
    def serial(self) -> int:
        """Return the serial number of the certificate on disk."""
        return x509.load_pem_x509_certificate(self.files[0].read_bytes()).serial_number

    def served(self, port: int) -> int:
        """Return the serial number of the certificate served to a new connection, or 0 if there is none."""
        context = ssl.create_default_context(cafile=str(self._ca[0]))
        context.load_cert_chain(*map(str, self.files))
        context.check_hostname = False
        try:
            with (
                socket.create_connection(("127.0.0.1", port), timeout=5) as plain,
                context.wrap_socket(plain) as secure,
            ):
                der = secure.getpeercert(binary_form=True)
        except ssl.SSLError:
            raise
        except OSError:
            return 0
        assert der is not None
        return x509.load_der_x509_certificate(der).serial_number


def reload_by_api(port: int) -> tuple[int, str]:
    """Status and text of PUT /v1/agent/reload."""
    anything = ssl.create_default_context()
    anything.check_hostname = False
    anything.verify_mode = ssl.CERT_NONE
    connection = http.client.HTTPSConnection("127.0.0.1", port, timeout=10, context=anything)
    with contextlib.closing(connection):
        connection.request("PUT", "/v1/agent/reload")
        response = connection.getresponse()
        return response.status, response.read().decode()


@pytest.mark.slow
def test_sighup_reloads_certificates_and_a_damaged_one_changes_nothing(tmp_path: Path) -> None:
    ca = _ClusterCA(tmp_path)
    first = ca.serial
    config = (
        f'data_dir = "{tmp_path / "home"}"\nbind_addr = "127.0.0.1"\nadvertise {{\n  http = "127.0.0.1"\n'
        '  rpc = "127.0.0.1"\n}\nserver {\n  enabled = true\n  bootstrap_expect = 1\n}\n'
    )
    with AgentProcess(tmp_path, config + ca.settings) as agent:
        for port in (agent.http, agent.rpc):
            agent.until(lambda port=port: ca.served(port) == first, "the first certificate")

        ca.renew()
        second = ca.serial
        assert second != first
        assert ca.served(agent.http) == first
        agent.signal(signal.SIGHUP)
        for port in (agent.http, agent.rpc):
            agent.until(lambda port=port: ca.served(port) == second, "the new certificate")

        good = ca.files[0].read_bytes()
        ca.files[0].write_bytes(b"no certificate")
        agent.signal(signal.SIGHUP)
        agent.until(lambda: "failed to reload certificates" in agent.output, "the refusal")
        status, text = reload_by_api(agent.http)
        assert (status, "keeping the old ones" in text) == (500, True)
        ca.files[0].write_bytes(good)
        assert ca.served(agent.http) == second
        assert ca.served(agent.rpc) == second

        ca.renew()
        status, text = reload_by_api(agent.http)
        assert (status, "certificates reloaded" in text) == (200, True)
        assert ca.served(agent.http) == ca.serial != second

        agent.signal(signal.SIGTERM)
        assert agent.exit_code() == 0
