"""What an agent process tells systemd, received on a socket as sd_notify(3) describes."""

import os
import signal
import socket

import pytest

from nomadpy.daemon import systemd
from tests.support.agent_process import AgentProcess

SERVER_WITHOUT_QUORUM = """
data_dir  = "{}"
bind_addr = "127.0.0.1"
server {{
  enabled          = true
  bootstrap_expect = 3
}}
"""


@pytest.fixture(params=["path", "abstract"])
def manager(request, tmp_path, monkeypatch):
    name = str(tmp_path / "n") if request.param == "path" else f"@nomadpy-test-{os.getpid()}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
        sock.bind(name.replace("@", "\0"))
        sock.settimeout(60)
        monkeypatch.setenv("NOTIFY_SOCKET", name)
        monkeypatch.setenv("WATCHDOG_USEC", "400000")
        yield sock


def until_message(manager, expected):
    while manager.recv(100) != expected:
        pass


@pytest.mark.slow
def test_a_server_without_a_leader_is_ready_and_pings_the_watchdog(tmp_path, manager):
    with AgentProcess(tmp_path, SERVER_WITHOUT_QUORUM.format(tmp_path / "data")) as agent:
        until_message(manager, b"READY=1")
        socket.create_connection(("127.0.0.1", agent.http)).close()
        agent.signal(signal.SIGHUP)
        assert [manager.recv(100) for _ in range(3)] == [b"WATCHDOG=1"] * 3
        agent.signal(signal.SIGTERM)
        until_message(manager, b"STOPPING=1")
        assert agent.exit_code() == 0


@pytest.mark.slow
@pytest.mark.parametrize("manager", ["path"], indirect=True)
def test_an_agent_with_an_invalid_setting_is_never_ready(tmp_path, manager):
    with AgentProcess(tmp_path, "no_such_setting = 1", "-dev") as agent:
        assert agent.exit_code() == 1
    manager.setblocking(False)
    with pytest.raises(BlockingIOError):
        manager.recv(100)


def test_child_processes_do_not_inherit_systemds_variables():
    environ = {"NOTIFY_SOCKET": "/run/x", "WATCHDOG_USEC": "1", "WATCHDOG_PID": "1", "HOME": "/"}
    systemd.Notifier(environ)
    assert environ == {"HOME": "/"}


def test_tasks_stop_after_the_agent_and_before_docker_and_their_slice_outlasts_both(
    tmp_path, monkeypatch
):
    commands = []
    monkeypatch.setattr(systemd.cgroups, "RUNTIME_UNITS", str(tmp_path))
    monkeypatch.setattr(systemd, "_run", lambda *words: commands.append(words) or "")
    systemd.start_tasks_unit("nomadpy.service", "/var/lib/nomadpy/alloc")
    assert "\nDefaultDependencies=no\n" in (tmp_path / "nomad.slice").read_text()
    assert commands[0] == ("systemctl", "daemon-reload")
    properties = dict(w.split("=", 2)[1:] for w in commands[-1] if w.startswith("--property="))
    assert properties["Before"] == "nomadpy.service"
    assert "docker.service" in properties["After"].split()


def test_cleanup_removes_the_slices_drop_ins_but_not_the_operators(tmp_path, monkeypatch):
    monkeypatch.setattr(systemd.cgroups, "RUNTIME_UNITS", str(tmp_path / "system"))
    monkeypatch.setattr(systemd, "_run", lambda *_: "")
    kept = {"system/system.slice.d/mine.conf", "system.control/system.slice.d/50-CPUWeight.conf"}
    created = {"system/nomad.slice"}
    for unit in ("nomad.slice", "system.slice"):
        created.add(f"system/{unit}.d/00-nomadpy.conf")
        created.add(f"system.control/{unit}.d/50-MemoryAccounting.conf")
    for name in kept | created:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text("[Slice]\n")
    systemd.stop_tasks_units("/var/lib/nomadpy/alloc")
    assert {str(path.relative_to(tmp_path)) for path in tmp_path.rglob("*.conf")} == kept
    assert not list(tmp_path.rglob("nomad*"))


@pytest.mark.parametrize(
    ("jobs", "kind"),
    [
        ("301 reboot.target   start waiting\n305 shutdown.target start waiting", "reboot"),
        ("301 poweroff.target start waiting\n305 shutdown.target start waiting", "poweroff"),
        ("412 nomadpy.service restart running\n413 pre-reboot.target start waiting", ""),
    ],
)
def test_only_a_shutdown_of_the_host_is_a_departure(jobs, kind):
    assert systemd.shutdown_kind(jobs) == kind


@pytest.mark.parametrize(
    ("jobs", "expected"),
    [
        ("412 nomadpy.service restart running", True),
        ("412 nomadpy.service stop    running\n413 my-nomadpy.service restart waiting", False),
    ],
)
def test_a_restart_of_the_agent_is_distinguished_from_a_stop(jobs, expected):
    assert systemd.is_restarting(jobs, "nomadpy.service") == expected
