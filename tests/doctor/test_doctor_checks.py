"""Each check notices the problem it is for, and says how to fix it."""

import datetime
import json
import socket
from pathlib import Path
from types import SimpleNamespace

import pytest

from nomadpy.agent.drivers.isolation.cgroups import Hierarchies
from nomadpy.agent.servers.known_servers import remember_servers
from nomadpy.agent.servers.server_list import ServerList
from nomadpy.config.identity.machine import IdentityFiles, MachineRecord
from nomadpy.config.interfaces import HostNetwork, host_network
from nomadpy.config.load import load, load_text
from nomadpy.doctor import cluster, firewall, host, network, runtimes, settings
from nomadpy.models.calls import ServerAddress
from nomadpy.pki.certificate_authority import create_ca
from nomadpy.pki.issuing import issue_certificate
from nomadpy.provisioning.host import layers
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.files.data_dir_lock import lock_data_dir
from tests.support.cli.faking import fake_agent, run

GIB, DAY_S = 1 << 30, 86_400
NOW_S = 1_800_000_000
CLIENT = {"client": True, "data_dir": "/var/lib/nomadpy"}


def test_missing_cgroup_controllers_are_named(tmp_path):
    (tmp_path / "cgroup.controllers").write_text("cpuset cpu io pids\n")  # A Raspberry Pi.
    finding = runtimes.check_cgroups(Hierarchies(unified=str(tmp_path)))
    assert (finding.status, "cgroup_enable=memory" in finding.fix) == ("warn", True)
    assert runtimes.check_cgroups(Hierarchies()).status == "fail"


def test_missing_programs_come_with_their_package(tmp_path, monkeypatch):
    assert "apt-get install runc" in runtimes.check_oci_runtime(str(tmp_path)).fix
    monkeypatch.setattr(runtimes, "PACKAGED", str(tmp_path))
    config = load_text(f'client {{ cni_path = "{tmp_path}" }}', flags=CLIENT)
    assert "containernetworking-plugins" in runtimes.check_cni(config, str(tmp_path)).fix
    for name in runtimes.NEEDED:
        (tmp_path / name).touch(0o755)
    assert "apt-get install iptables" in runtimes.check_cni(config, str(tmp_path)).fix


def test_a_docker_socket_without_a_listener_is_reported(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind("docker.sock")
    finding = runtimes.check_docker({"endpoint": f"unix://{tmp_path}/docker.sock"})
    assert (finding.status, "does not respond" in finding.message) == ("warn", True)


@pytest.mark.parametrize(
    ("used", "free", "status"),
    [(50, 50, "ok"), (91, 9, "warn"), (96, 4, "fail"), (1, 1, "warn"), (0.1, 0.1, "fail")],
)
def test_disk_space_is_judged_by_size_and_by_share(used, free, status):
    assert host.check_disk("/d", used=used * GIB, free=free * GIB, max_percent=95).status == status


def test_an_unsynchronized_clock_is_a_warning():
    assert [host.check_clock(state).status for state in (0, 5, -1)] == ["ok", "warn", "skip"]


def test_a_runtime_that_is_half_a_year_old_is_a_warning(tmp_path):
    days = [datetime.date(2027, 6, 30), datetime.date(2027, 7, 1)]
    assert [host.check_python(tmp_path, day).status for day in days] == ["ok", "ok"]
    (tmp_path / layers.COMPLETE).write_text("2027-01-01")
    assert [host.check_python(tmp_path, day).status for day in days] == ["ok", "warn"]


def test_advertising_the_docker_bridge_is_a_warning():
    host_network = HostNetwork(load([], CLIENT), {"docker0": ["172.17.0.1"]}, "docker0", "")
    assert network.check_address(host_network).status == "warn"
    assert (
        network.check_address(host_network._replace(interfaces={}, preferred="")).status == "fail"
    )


def test_a_port_in_use_fails_unless_the_agent_holds_it(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as blocker:
        port = blocker.getsockname()[1]
        flags = {**CLIENT, "data_dir": str(tmp_path), "bind": "127.0.0.1", "ports.http": str(port)}
        config = load([], {**flags, "servers": f"127.0.0.1:{port}"})
        assert network.check_ports(host_network(config)).status == "fail"
        with lock_data_dir(tmp_path):
            assert network.check_ports(host_network(config)).status == "ok"
        assert network.check_servers(config)[0].status == "ok"
    assert network.check_servers(config)[0].status == "fail"


@pytest.mark.parametrize(
    ("peers", "expected"), [([], ["fail"]), (["127.0.0.1:1"], ["fail"]), (["127.0.0.2:1"], [])]
)
def test_a_server_that_has_joined_ignores_a_retired_join_address(tmp_path, peers, expected):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        join = [f"127.0.0.1:{closed.getsockname()[1]}"]
        config = load([], {"server": True, "data_dir": str(tmp_path), "retry-join": join})
        files = IdentityFiles(config)
        files.directory.mkdir(parents=True)
        files.save(MachineRecord("", peers=peers))
        assert [finding.status for finding in network.check_servers(config)] == expected


def test_a_client_checks_the_servers_that_it_remembers_instead_of_a_retired_one(tmp_path):
    with socket.socket() as retired, socket.create_server(("127.0.0.1", 0)) as current:
        retired.bind(("127.0.0.1", 0))
        servers = f"127.0.0.1:{retired.getsockname()[1]}"
        config = load([], {**CLIENT, "data_dir": str(tmp_path), "servers": servers})
        assert [finding.status for finding in network.check_servers(config)] == ["fail"]
        known = ServerList([servers], SystemEntropy())
        (state_dir := Path(config.client.state_dir)).mkdir(parents=True)
        remember_servers(known, state_dir)
        known.update([ServerAddress(name="s2", rpc=f"127.0.0.1:{current.getsockname()[1]}")])
        assert [finding.status for finding in network.check_servers(config)] == ["ok"]
        current.close()
        assert [finding.status for finding in network.check_servers(config)] == ["fail"]


def test_a_cloud_auto_join_entry_is_reported_without_its_credentials():
    config = load([], {**CLIENT, "servers": "provider=aws secret_access_key=hunter2"})
    (finding,) = network.check_servers(config)
    assert finding.is_problem
    assert "auto-join" in finding.message
    assert "hunter2" not in str(finding)


@pytest.mark.parametrize(("age_days", "status"), [(59, "ok"), (75, "warn"), (91, "fail")])
def test_a_certificate_is_reported_once_its_renewal_is_overdue(tmp_path, age_days, status):
    ca = create_ca("ours", now_ns=NOW_S * 10**9)
    certificate, _ = issue_certificate(*ca, "client", "global", days=90, now_ns=NOW_S * 10**9)
    (tmp_path / "ca").write_bytes(ca[0])
    (tmp_path / "cert").write_bytes(b"\xef\xbb\xbf" + certificate.replace(b"\n", b"\r\n"))
    text = f'tls {{\nrpc = true\nca_file = "{tmp_path}/ca"\ncert_file = "{tmp_path}/cert"\nkey_file = "k"\n}}'
    findings = settings.check_certificates(
        load_text(text, flags=CLIENT), now_s=NOW_S + age_days * DAY_S
    )
    assert [finding.status for finding in findings] == [status, "ok"]


def test_every_security_warning_goes_away_with_its_fix(tmp_path):
    (tmp_path / "0.hcl").write_text(
        "telemetry { require_token = false }\n"
        'plugin "raw_exec" { config { enabled = true } }\n'
        'plugin "docker" { config {\nallow_privileged = true\nvolumes { enabled = true }\n} }'
    )
    findings = settings.check_security(load([str(tmp_path)], CLIENT))
    reported = {finding.message.partition(":")[0] for finding in findings}
    assert reported >= {
        "acl.enabled",
        "plugin.docker.config.volumes.enabled",
        "telemetry.require_token",
    }
    (tmp_path / "1.hcl").write_text("\n".join(finding.fix.split("`")[1] for finding in findings))
    assert [
        finding.status for finding in settings.check_security(load([str(tmp_path)], CLIENT))
    ] == ["ok"]


def test_cluster_problems_are_named_and_missing_permissions_skip_a_check():
    responses = {
        "/v1/status/leader": (200, "10.0.0.1:4647"),
        "/v1/operator/autopilot/health": (
            429,
            {"FailureTolerance": 0, "Servers": [{"Name": "s2", "Healthy": False}]},
        ),
        "/v1/nodes": (200, [{"Name": "n1", "Status": "down"}]),
        "/v1/network/status": (
            200,
            {
                "Config": {"Enabled": True},
                "Nodes": [
                    {"Name": "n2", "Status": "ready", "Backend": "wireguard,vxlan", "Problem": ""},
                    {"Name": "n3", "Status": "ready", "Backend": "vxlan", "Problem": ""},
                ],
            },
        ),
        "/v1/backup": (403, "Permission denied"),
    }

    def get(path):
        status, body = responses[path]
        headers = {"date": "Fri, 15 Jan 2027 08:05:00 GMT"}
        return SimpleNamespace(status=status, headers=headers, body=json.dumps(body).encode())

    findings = {finding.check: finding for finding in cluster.check_cluster(get, lambda: NOW_S)}
    assert "300 seconds" in findings["clock"].message
    assert "s2" in findings["quorum"].message
    assert "n1 (down)" in findings["nodes"].message
    assert "WireGuard on 1 node and unencrypted VXLAN on n3" in findings["network"].message
    assert findings["backups"].status == "skip"
    responses["/v1/status/leader"] = (200, "")
    assert list(cluster.check_cluster(get, lambda: NOW_S))[-1][:2] == ("leader", "fail")


def test_a_broken_configuration_fails_with_its_file_and_line(capsys, tmp_path):
    (tmp_path / "a.hcl").write_text("servr {}\n")
    words = ("-json", "-config", str(tmp_path), "-address", f"unix://{tmp_path}/none")
    status, out, _ = run(capsys, "doctor", *words)
    config, api = json.loads(out)
    assert (status, config["Status"], api["Status"]) == (1, "fail", "fail")
    assert "a.hcl:1" in config["Message"]


def test_an_open_tcp_port_does_not_count_for_the_tunnels_udp_port():
    rules = ":INPUT DROP [0:0]\n-A INPUT -p tcp -m tcp --dport 4650 -j ACCEPT\n"
    assert firewall.blocked_by_iptables(rules, {4650}, "udp") == {4650}
    assert firewall.blocked_by_iptables(rules.replace("tcp", "udp"), {4650}, "udp") == set()


def test_shared_host_directories_and_an_open_consul_api_are_unsafe(tmp_path):
    def reported():
        findings = settings.check_security(load([str(tmp_path)], CLIENT))
        return {finding.message.partition(":")[0]: finding.fix for finding in findings}

    (tmp_path / "0.hcl").write_text(
        'consul {\nbuiltin = true\nbind_addresses = ["0.0.0.0"]\n}\n'
        'plugin "docker" {\nconfig {\nvolumes { allowed_paths = ["/srv"] }\n}\n}'
    )
    names = ("consul.bind_addresses", "plugin.docker.config.volumes.allowed_paths")
    (tmp_path / "1.hcl").write_text("\n".join(reported()[name].split("`")[1] for name in names))
    assert reported().keys().isdisjoint(names)


@pytest.mark.parametrize(
    ("item", "warnings", "status"),
    [
        ({"Status": "ok", "BackupTime": 1}, [], "ok"),
        ({"Status": "pending", "BackupTime": 1}, [], "ok"),
        ({"Status": "pending"}, [], "warn"),
        ({"Status": "unprotected", "Coverage": "none"}, [], "warn"),
        ({"Status": "ok", "BackupTime": 1}, ["Your token cannot read 2 of the 3 items"], "skip"),
    ],
)
def test_backups_pass_only_if_everything_was_seen_and_has_a_backup(item, warnings, status):
    overview = {"Items": [{"Kind": "state", **item}], "Warnings": warnings}
    assert [finding.status for finding in cluster.check_backup_status(overview)] == [status]


@pytest.mark.parametrize(("code", "status"), [(403, "skip"), (404, "ok")])
def test_alerts_do_not_pass_for_a_token_that_may_not_see_them(
    code, status, tmp_path, monkeypatch, capsys
):
    (tmp_path / "a.hcl").write_text("servr {}\n")  # This leaves out the host checks.
    routes = {"GET /v1/status/leader": "h1:4647", "GET /v1/alerts": []}
    with fake_agent(routes, monkeypatch) as agent:
        agent.default = (code, "")
        findings = json.loads(run(capsys, "doctor", "-json", "-config", str(tmp_path))[1])
    assert [finding["Status"] for finding in findings if finding["Check"] == "alerts"] == [status]


def test_an_unhealthy_driver_and_a_node_outside_the_network_are_reported():
    driver = {"Detected": True, "Healthy": False, "HealthDescription": "no response"}
    node = {"Name": "n1", "Status": "ready", "Drivers": {"docker": driver}}
    assert "docker on n1" in cluster.check_nodes([node])[0].message
    assert cluster.check_nodes([])[0].status == "warn"
    outside = node | {"Backend": "", "Problem": "WireGuard is not installed"}
    (finding,) = cluster.check_network({"Config": {"Enabled": True}, "Nodes": [outside]})
    assert finding.status == "warn"
    alone = {"FailureTolerance": 0, "Servers": [{"Name": "s1", "Healthy": True}]}
    assert cluster.check_quorum(alone)[0].status == "warn"
