"""The `qemu` driver's command line, fingerprint and shutdown."""

import json
import os
import socket
from pathlib import Path

import pytest

from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.config_schema import decode
from nomadpy.agent.drivers.qemu import command_line
from nomadpy.agent.drivers.qemu import driver as qemu_driver
from nomadpy.agent.drivers.qemu.config import QemuTaskConfig
from nomadpy.agent.drivers.registry import build
from nomadpy.agent.task_checks import config_problems
from nomadpy.models.jobs.resources import PortMapping
from nomadpy.runtime.clock import SystemClock
from tests.support.agent.guests import vm_task, write_disk
from tests.support.agent.plain_tasks import log_text
from tests.support.waiting import until

COMMON = "-name disk.img -m 200M -drive file=/images/disk.img,if={},id=image0 -nographic"
# Logged by Nomad 1.11.3, with the task directory as the task sees it here.
RECORDED = [
    (
        {"drive_interface": "virtio", "port_map": {"ssh": 22}},
        (
            f"-machine type=pc,accel=tcg {COMMON.format('virtio')} -snapshot -netdev"
            " user,id=user.0,hostfwd=udp::20260-:22,hostfwd=tcp::20260-:22"
            " -device virtio-net,netdev=user.0"
        ),
    ),
    (
        {"graceful_shutdown": True, "guest_agent": True},
        (
            f"-machine type=pc,accel=tcg {COMMON.format('ide')} -monitor unix:/qm.sock,server=on,wait=off"
            " -chardev socket,path=/qa.sock,server=on,wait=off,id=qga0 -device virtio-serial"
            " -device virtserialport,chardev=qga0,name=org.qemu.guest_agent.0 -snapshot"
        ),
    ),
    (
        {"accelerator": "kvm", "machine_type": "q35"},
        f"-machine type=q35,accel=kvm {COMMON.format('ide')} -snapshot -enable-kvm -smp 1",
    ),
]
SSH = PortMapping(label="ssh", value=20260, to=2222)


def arguments(task):
    config = decode(task.config, QemuTaskConfig)
    return " ".join(command_line.arguments(config, task, "/images/disk.img"))


@pytest.mark.needs_root
@pytest.mark.parametrize(("config", "expected"), RECORDED)
def test_the_command_line_is_nomads(tmp_path, config, expected):
    task = vm_task(tmp_path, {**config, "args": ["-snapshot"]}, memory_mb=200, ports=[SSH])
    assert arguments(task) == expected


def test_validation_rejects_unsupported_options_but_skips_interpolated_ones():
    args = ["-netdev", "bridge,id=a"]
    (problem,) = config_problems("qemu", {"image_path": "a", "args": args, "emulator": "${meta.e}"})
    assert "`-netdev bridge` is not supported" in problem
    (problem,) = config_problems(
        "podman", {"image": "a", "init_path": "/x", "shm_size": "${meta.s}"}
    )
    assert "init_path is not supported" in problem


@pytest.mark.needs_root
def test_in_a_group_network_qemu_listens_on_the_mapped_port(tmp_path):
    config = {"port_map": {"ssh": 22}}
    assert "tcp::2222-:22" in arguments(
        vm_task(tmp_path, config, ports=[SSH], network_namespace="/n")
    )
    with pytest.raises(DriverError, match="no port is labeled 'ssh'"):
        arguments(vm_task(tmp_path, config))
    with pytest.raises(DriverError, match="at least 128 MiB"):
        arguments(vm_task(tmp_path, {}, memory_mb=127))


@pytest.mark.real_time
async def test_the_fingerprint_lists_the_allowed_emulators(tmp_path, monkeypatch):
    for name in ("x86_64", "i386", "arm"):
        program = tmp_path / f"qemu-system-{name}"
        program.write_text("#!/bin/sh\necho 'QEMU emulator version 7.2.22 (Debian 1:7.2+dfsg-7)'\n")
        program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    driver = build({"qemu": {"emulators_allowlist": ["x86_64", "i386"]}}, SystemClock())["qemu"]
    assert (await driver.fingerprint()).attributes == {
        "driver.qemu.version": "7.2.22",
        "driver.qemu.emulators": "i386,x86_64",
    }
    monkeypatch.setenv("PATH", str(tmp_path / "none"))
    assert not (await driver.fingerprint()).detected


@pytest.mark.real_time
async def test_kvm_is_given_to_the_tasks_user_and_qemu_gets_its_own_memory(tmp_path, monkeypatch):
    # A stand-in for both QEMU and the device, because test hosts may have no KVM.
    (tmp_path / "qemu/bin").mkdir(parents=True)
    program = tmp_path / "qemu/bin/qemu-system-x86_64"
    monkeypatch.setenv("PATH", f"{program.parent}:{os.environ['PATH']}")
    os.mknod(tmp_path / "kvm", 0o20600, os.stat(os.devnull).st_rdev)
    program.write_text(f"#!/bin/sh\nstat -c '%U %a' {tmp_path}/kvm; exec sleep 60\n")
    program.chmod(0o755)
    monkeypatch.setattr(qemu_driver, "KVM", str(tmp_path / "kvm"))
    driver, task = build({}, SystemClock())["qemu"], vm_task(tmp_path, {"accelerator": "kvm"})
    await driver.start(task)
    await until(lambda: log_text(tmp_path), "output")
    (bundle,) = tmp_path.rglob("config.json")
    limit = json.loads(bundle.read_text())["linux"]["resources"]["memory"]["limit"]
    await driver.destroy(task.id)
    assert (log_text(tmp_path), limit) == ("nobody 600\n", (128 + 256) << 20)


@pytest.mark.real_time
@pytest.mark.long
@pytest.mark.parametrize(("graceful", "signal"), [(True, 9), (False, 0)])
async def test_a_guest_that_ignores_the_power_button_is_stopped_anyway(tmp_path, graceful, signal):
    """The image is read-only, has a comma in its name, and is in one of the operator's directories."""
    (tmp_path / "images").mkdir()
    disk = write_disk(tmp_path / "images/a,b.img", handles_shutdown=False)
    disk.chmod(0o644)
    driver = build({"qemu": {"image_paths": [str(disk.parent)]}}, SystemClock())["qemu"]
    config = {"image_path": str(disk), "args": ["-snapshot"], "graceful_shutdown": graceful}
    task = vm_task(tmp_path, {**config, "guest_agent": True, "port_map": {"ssh": 22}}, ports=[SSH])
    await driver.start(task)
    await until(
        lambda: "up\n" in log_text(tmp_path) or "qemu" in log_text(tmp_path, "stderr"), "boot"
    )
    socket.create_connection(("127.0.0.1", SSH.value), timeout=5).close()
    assert Path(task.paths.task, "qa.sock").is_socket()
    await driver.stop(task.id, signal="", timeout_s=2)
    assert (await driver.wait(task.id)).signal == signal
    await driver.destroy(task.id)


@pytest.mark.needs_root
def test_the_agent_does_not_follow_a_symlink_in_place_of_the_monitor(tmp_path, monkeypatch):
    task = vm_task(tmp_path, {})
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX) as other:
        other.bind("other.sock")
        other.listen()
        other.setblocking(False)
        Path(task.paths.task, "qm.sock").symlink_to(tmp_path / "other.sock")
        assert not qemu_driver._power_down(task)
        with pytest.raises(BlockingIOError):
            other.accept()
