"""Break what a passing check vouches for, and see that `doctor` reports it."""

import json
import os
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest

from nomadpy.agent.host_firewall import access
from nomadpy.agent.network import fingerprint
from nomadpy.cli.commands import doctor
from nomadpy.config.interfaces import HostNetwork
from nomadpy.config.load import load_text
from nomadpy.daemon.diagnostics.alerts import HostChecks, _DiskUsers
from nomadpy.doctor import cluster, connectivity, firewall, host, network, runtimes, settings
from nomadpy.doctor.findings import Finding, describe
from nomadpy.models.cluster.alerts import HostCheckRequest
from nomadpy.pki.certificate_authority import create_ca
from nomadpy.pki.issuing import issue_certificate
from nomadpy.runtime.files.data_dir_lock import lock_data_dir
from tests.support import docker_daemon
from tests.support.cli.faking import run
from tests.support.package_updates import install_copy

NOW_S = 1_800_000_000
private_docker = docker_daemon.private_docker


def client_config(tmp_path, text=""):
    return load_text(text, flags={"client": True, "data_dir": str(tmp_path)})


def responding(body, status=200):
    return lambda _: SimpleNamespace(status=status, body=json.dumps(body).encode())


def problems(findings):
    return "; ".join(finding.message for finding in findings if finding.is_problem)


@pytest.mark.parametrize(
    ("text", "status", "reason"),
    [
        ('bind_addr = "127.0.0.1"', "ok", "Loaded"),
        ('bind_addr = "0.0.0.0"', "warn", "without TLS"),
        ('bind_addr = "127.0.0.1"\nkeyring "file" { path = "DIR/gone.key" }', "warn", "gone.key"),
    ],
)
def test_a_configuration_passes_only_if_the_agent_would_start_with_it(
    tmp_path, monkeypatch, capsys, text, status, reason
):
    monkeypatch.setattr(host, "check_host", lambda _: [])
    monkeypatch.setattr(doctor, "_cluster", lambda *_: [])
    monkeypatch.setattr(doctor, "_connectivity", lambda *_: [])
    text += '\ndata_dir = "DIR"\nserver { enabled = true }'
    (tmp_path / "a.hcl").write_text(text.replace("DIR", str(tmp_path)))
    code, out, _ = run(capsys, "doctor", "-json", "-config", str(tmp_path))
    (finding,) = (row for row in json.loads(out) if row["Check"] == "config")
    assert (code, finding["Status"], reason in finding["Message"]) == (0, status, True)
    assert run(capsys, "config", "validate", str(tmp_path))[0] == (status != "ok")


@pytest.mark.parametrize(
    ("key", "reason"),
    [("own", ""), ("other", "is not the key of"), ("empty", "private key"), ("gone", "No such")],
)
def test_a_certificate_without_its_key_is_reported(tmp_path, key, reason):
    ca = create_ca("ours", now_ns=NOW_S * 10**9)
    certificate, own = issue_certificate(*ca, "client", "global", days=90, now_ns=NOW_S * 10**9)
    files = {"ca": ca[0], "cert": certificate, "own": own, "other": ca[1], "empty": b""}
    for name, content in files.items():
        (tmp_path / name).write_bytes(b"\xef\xbb\xbf" + content)
    text = f'tls {{\nrpc = true\nca_file = "DIR/ca"\ncert_file = "DIR/cert"\nkey_file = "DIR/{key}"\n}}'
    config = client_config(tmp_path, text.replace("DIR", str(tmp_path)))
    findings = settings.check_settings(config, now_s=NOW_S)
    reported = problems(finding for finding in findings if finding.check == "certificates")
    assert (bool(reported), reason in reported) == (bool(reason), True)


@pytest.mark.parametrize(
    ("inodes", "free_inodes", "flags", "reason"),
    [
        (1000, 500, 0, ""),
        (0, 0, 0, ""),  # Btrfs has no fixed number.
        (1000, 0, 0, "100% of its inodes"),
        (1000, 500, os.ST_RDONLY, "read-only"),
    ],
)
def test_free_space_does_not_pass_a_disk_that_cannot_take_a_file(
    tmp_path, monkeypatch, inodes, free_inodes, flags, reason
):
    blocks = (1 << 25, 1 << 24, 1 << 24)
    status = os.statvfs_result((4096, 4096, *blocks, inodes, free_inodes, free_inodes, flags, 255))
    monkeypatch.setattr(os, "statvfs", lambda _: status)
    (finding,) = host.check_disks(client_config(tmp_path))
    assert (finding.status, reason in finding.message) == ("warn" if reason else "ok", True)
    checks = HostChecks(client_config(tmp_path), None)
    (for_alerts,) = checks._check(HostCheckRequest(), 0, _DiskUsers({}, [])).disks
    assert (for_alerts.status, for_alerts.message) == (finding.status, finding.message)


@pytest.mark.parametrize("flags", [0, os.ST_NOEXEC])
def test_a_noexec_allocation_directory_is_reported(tmp_path, monkeypatch, flags):
    status = os.statvfs_result((4096, 4096, 1, 1, 1, 0, 0, 0, flags, 255))
    monkeypatch.setattr(os, "statvfs", lambda _: status)
    monkeypatch.setattr(runtimes, "check_runtimes", lambda _: [])
    monkeypatch.setattr(firewall, "firewall_findings", lambda _: [])
    monkeypatch.setattr(network, "check_ports", lambda _: Finding("ports", "ok", ""))
    findings = host.check_host(HostNetwork(client_config(tmp_path), {}, "", ""))
    assert ("mounted noexec" in problems(findings)) == bool(flags)


@pytest.mark.parametrize(("address", "status"), [("10.0.0.5", "ok"), ("172.26.64.9", "warn")])
def test_an_interface_in_the_bridges_subnet_is_reported(tmp_path, monkeypatch, address, status):
    for name in (*runtimes.NEEDED, *runtimes.VARIANTS):
        (tmp_path / name).touch(0o755)
    interfaces = {"eth0": [SimpleNamespace(family=socket.AF_INET, address=address)]}
    monkeypatch.setattr(fingerprint.psutil, "net_if_addrs", lambda: interfaces)
    config = client_config(tmp_path, f'client {{ cni_path = "{tmp_path}" }}')
    assert runtimes.check_cni(config, str(tmp_path)).status == status


@pytest.mark.parametrize("changes", [[], [("inet filter", None)]])
def test_missing_firewall_rules_for_tasks_are_reported(tmp_path, monkeypatch, changes):
    monkeypatch.setattr(access, "load", lambda _: "saved")
    monkeypatch.setattr(access, "owner_id", lambda _: "owner")
    ruleset = SimpleNamespace(changes=lambda *_: changes)
    findings = firewall._check_exceptions(client_config(tmp_path), ruleset)
    assert ("outdated in inet filter" in problems(findings)) == bool(changes)


@pytest.mark.parametrize(
    ("silent_for", "status"), [((), "ok"), (("task",), "fail"), (("task", ""), "skip")]
)
def test_dns_passes_only_if_it_responds_to_a_task(monkeypatch, silent_for, status):
    def query_dns(namespace, address):
        return "timed out" if namespace in silent_for else ""

    monkeypatch.setattr(connectivity.packets, "query_dns", query_dns)
    with ThreadPoolExecutor(1) as pool:
        finding = connectivity._check_dns([connectivity._Bridge("br", "gateway", ["task"])], pool)
    assert finding.status == status


@pytest.mark.parametrize(
    ("survey", "status"),
    [
        ({}, "ok"),
        ({"NeedReboot": {"h2": "a new kernel"}}, "warn"),
        ({"Differences": [{"Setting": "acl.enabled", "Groups": [["h1"], ["h2"]]}]}, "warn"),
        ({"Unchecked": ["h2"]}, "skip"),
    ],
)
def test_hosts_pass_only_if_all_of_them_agree_and_need_no_reboot(survey, status):
    (finding,) = cluster.check_hosts(responding(survey))
    assert (finding.status, "h2" in finding.message) == (status, status != "ok")


@pytest.mark.parametrize(
    ("port", "fields", "statuses"),
    [
        ({}, {}, ["ok"]),
        ({"Warning": "It bypasses the login."}, {}, ["warn", "ok"]),
        ({}, {"PublicNodes": ["h1"]}, ["warn", "ok"]),
        ({}, {"Problems": ["h2 did not respond"]}, ["warn"]),
    ],
)
def test_unintended_ports_and_an_incomplete_list_of_them_are_reported(port, fields, statuses):
    row = {"Node": "h1", "Address": "*", "Port": 20000, "Protocol": "tcp"}
    row |= {"Reason": cluster.exposure.DYNAMIC, **port}
    body = {"Ports": [row], "Problems": [], "PublicNodes": [], "TrustedSources": [], **fields}
    assert [finding.status for finding in cluster.check_open_ports(responding(body))] == statuses
    assert cluster.check_open_ports(responding(body, 500))[0].status == "skip"


@pytest.mark.parametrize(
    ("item", "paused", "status"),
    [
        ({"Status": "failing", "Detail": "The backup is overdue"}, False, "fail"),
        ({"Status": "untested", "Detail": "Too large to test"}, False, "warn"),
        ({"Status": "ok"}, True, "warn"),
    ],
)
def test_an_earlier_backup_does_not_hide_a_current_problem(item, paused, status):
    overview = {"Items": [{"Kind": "state", "BackupTime": 1, **item}], "Paused": paused}
    assert [finding.status for finding in cluster.check_backup_status(overview)] == [status]


@pytest.mark.parametrize("key", ["own", "other", "gone"])
def test_config_validate_warns_about_tls_files_that_would_stop_the_agent(tmp_path, capsys, key):
    now_ns = time.time_ns()
    ca = create_ca("ours", now_ns=now_ns)
    certificate, own = issue_certificate(*ca, "server", "global", days=90, now_ns=now_ns)
    for name, content in {"ca": ca[0], "cert": certificate, "own": own, "other": ca[1]}.items():
        (tmp_path / name).write_bytes(content)
    text = f'tls {{\nrpc = true\nhttp = true\nca_file = "DIR/ca"\ncert_file = "DIR/cert"\nkey_file = "DIR/{key}"\n}}'
    text += '\ndata_dir = "DIR"\nbind_addr = "127.0.0.1"\nserver { enabled = true }'
    (tmp_path / "a.hcl").write_text(text.replace("DIR", str(tmp_path)))
    status, out, _ = run(capsys, "config", "validate", str(tmp_path / "a.hcl"))
    assert (status, f"Warning: {tmp_path / key}" in out) == (0, key != "own")


@pytest.mark.parametrize(("runtime", "status"), [("runc", "ok"), ("nvidia", "warn")])
def test_docker_passes_only_if_containers_get_no_gpus_by_default(monkeypatch, runtime, status):
    monkeypatch.setattr(runtimes, "_remote_info", lambda *_: {"DefaultRuntime": runtime})
    assert runtimes.check_docker({"endpoint": "tcp://docker.invalid"}).status == status


@pytest.mark.parametrize(
    ("line", "is_reported"),
    [
        ("/usr/bin/nomad agent -config /etc", True),
        ("nomad job run", False),
        ("nomadpy agent", False),
        ("", False),
    ],
)
def test_a_nomad_agent_next_to_docker_is_reported(tmp_path, monkeypatch, line, is_reported):
    (tmp_path / "42").mkdir()
    (tmp_path / "42/cmdline").write_text(line.replace(" ", "\0"))
    config = client_config(tmp_path)
    monkeypatch.setattr(runtimes, "check_docker", lambda *_: Finding("docker", "ok", ""))
    monkeypatch.setattr(runtimes, "Path", lambda *p: tmp_path if p == ("/proc",) else Path(*p))
    assert ("PID 42" in problems(runtimes.check_runtimes(config))) == is_reported


@pytest.mark.parametrize(
    ("options", "is_open"),
    [
        ('"dns.addresses" = "203.0.113.7"', True),
        ('"dns.addresses" = "127.0.0.1:5353,169.254.1.1"', False),
        ('"dns.addresses" = "203.0.113.7", "dns.forward" = "none"', False),
        ('"dns.addresses" = "203.0.113.7", "dns.enabled" = "false"', False),
    ],
)
def test_an_open_resolver_is_reported(tmp_path, options, is_open):
    config = client_config(tmp_path, f"client {{ options = {{ {options} }} }}")
    assert ("open resolver" in problems(settings.check_security(config))) == is_open


def test_an_agent_whose_program_was_updated_is_reported(tmp_path):
    program, config = install_copy("cat", tmp_path / "cat"), client_config(tmp_path)
    with lock_data_dir(tmp_path), subprocess.Popen([program], stdin=subprocess.PIPE) as agent:
        (tmp_path / "agent.lock").write_text(str(agent.pid))
        assert not list(host.check_updates(config))
        install_copy("cat", program)
        assert f"outdated {program}" in problems(host.check_updates(config))


@pytest.mark.slow
def test_a_directory_that_docker_cannot_see_is_reported(tmp_path, private_docker):
    plugin = {"endpoint": private_docker.endpoint}
    assert runtimes.check_docker(plugin, str(tmp_path / "alloc")).status == "ok"
    code = f"import {runtimes.__name__} as r; print(r.check_docker({plugin}, '{tmp_path}/alloc'))"
    script = f'mount -t tmpfs private {tmp_path} && mkdir {tmp_path}/alloc && "$0" -c "$1"'
    output = subprocess.check_output(["unshare", "-m", "sh", "-c", script, sys.executable, code])
    assert f"Docker cannot see {tmp_path}/alloc" in output.decode()


@pytest.mark.parametrize(
    ("state", "limit", "config", "is_low"),
    [
        ("active", 1024, "{}", True),
        ("active", "infinity", "{}", False),
        ("inactive", 1024, "{}", False),
        ("active", 1024, '{"default-ulimits": {"nofile": {}}}', False),
    ],
)
def test_a_low_limit_on_open_files_is_reported(tmp_path, monkeypatch, state, limit, config, is_low):
    (tmp_path / "systemctl").write_text(
        f"#!/bin/sh\necho LimitNOFILESoft={limit}; echo ActiveState={state}"
    )
    (tmp_path / "systemctl").chmod(0o755)
    (tmp_path / "daemon.json").write_text(config)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert bool(runtimes.check_open_files(tmp_path / "daemon.json")) == is_low


@pytest.mark.parametrize(
    ("rule", "is_open"),
    [
        ("ct state new udp dport 4650-4651 accept", False),
        ("udp dport 4650-4651 ct state { new, untracked } accept", True),
        ("-A INPUT -p udp -m conntrack --ctstate NEW -m udp --dport 4650:4651 -j ACCEPT", False),
    ],
)
def test_a_rule_for_new_connections_opens_wireguard_but_not_vxlan(rule, is_open):
    assert firewall._is_accepted(firewall.PortRange("udp", 4650, 4650), rule)
    assert firewall._is_accepted(firewall.PortRange("udp", 4651, 4651), rule) == is_open


def test_many_similar_findings_are_counted_and_hide_no_failure():
    findings = [Finding("alerts", "warn", f"host {number}", "Look.") for number in range(2000)]
    text = describe([*findings, Finding("alerts", "fail", "the last", "Act.")])
    assert len(text.splitlines()) < 30
    assert "And 1990 more" in text
    assert "the last" in text
