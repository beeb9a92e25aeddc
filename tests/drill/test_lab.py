"""The lab itself: its faults are real, and its hosts cannot change this machine."""

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from jepsen_style import launch, undo
from jepsen_style.lab.lab import running_lab

from nomadpy.demo.client import until
from nomadpy.demo.leftovers import is_alive

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long, pytest.mark.core]

CAP_SYS_MODULE, CAP_SYS_TIME = 16, 25
ABANDON = """
import os, pathlib, sys
from jepsen_style.lab.lab import running_lab
with running_lab(pathlib.Path(sys.argv[1])) as lab:
    print(lab.add("orphan", image="fresh").pid, lab.shared.parent, flush=True)
    os._exit(0)
"""


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    with running_lab(tmp_path_factory.mktemp("journals")) as lab:
        yield lab.add("h1")


def ssh_banner(host, timeout_s=60):
    with socket.create_connection((host.address, 22), timeout_s) as connection:
        return connection.recv(4)


def test_systemd_starts_sshd_and_docker(host):
    assert host.run("systemctl --failed --no-legend") == ""
    assert ssh_banner(host) == b"SSH-"
    host.run("tar -c -C /usr bin/busybox | docker import - box:local")
    assert host.run("docker run --rm --memory 64m box:local /bin/busybox echo hi").endswith("hi\n")


def test_a_power_cut_loses_only_unsynced_writes(host):
    boot_id = host.run("cat /proc/sys/kernel/random/boot_id")
    host.run("echo kept >/synced; sync /synced; echo lost >/unsynced")
    host.power_off()
    host.power_on()
    assert host.run("cat /*synced") == "kept\n"
    assert host.run("cat /proc/sys/kernel/random/boot_id") != boot_id


def test_a_reboot_stops_services_and_keeps_their_writes(host):
    host.run("""systemd-run -r -p 'ExecStop=sh -c "echo stopped >/farewell"' true""")
    host.reboot()
    assert host.run("cat /farewell") == "stopped\n"


@pytest.mark.parametrize(("fault", "repair"), [("freeze", "thaw"), ("unplug", "plug")])
def test_a_frozen_or_unplugged_host_does_not_respond(host, fault, repair):
    getattr(host, fault)()
    with pytest.raises(TimeoutError):
        ssh_banner(host, 1)
    getattr(host, repair)()
    assert ssh_banner(host) == b"SSH-"


def test_a_host_has_no_access_to_the_machines_clock_disks_or_kernel_settings(host):
    for process in ("1", "self"):
        bounding = int(host.run(f"grep CapBnd /proc/{process}/status").split()[1], 16)
        assert not bounding & (1 << CAP_SYS_TIME | 1 << CAP_SYS_MODULE)
    assert host.run("find /dev -type b") == ""
    assert (
        host.run("find /proc/sys/{kernel,vm,fs} /sys/block/ -type f ! -name boot_id -writable")
        == ""
    )
    assert host.attempt(f"test -e {__file__}").returncode == 1


def test_hosts_exit_with_their_owner_and_heal_removes_the_rest(tmp_path):
    environment = os.environ | launch.environment(os.environ) | {"TMPDIR": str(tmp_path)}
    output = subprocess.check_output(
        [sys.executable, "-c", ABANDON, tmp_path], env=environment, text=True
    )
    pid, directory = output.split()
    until(lambda: not is_alive(int(pid)), seconds=60, what="the host to exit")
    healed = undo.heal(tmp_path / undo.undo_folder().name)
    assert {entry.kind for entry in healed} == {"folder", "cgroup"}
    assert not any(Path(path).exists() for path in (directory, *(e.name for e in healed)))
