"""What the options of `podman`, `java` and `qemu` let a namespace token reach. An option without a row fails the test."""

import pytest

from nomadpy.agent.drivers.base import DriverError, TaskVolume
from nomadpy.agent.drivers.java.config import JavaTaskConfig
from nomadpy.agent.drivers.podman import translation
from nomadpy.agent.drivers.podman.config import PodmanPolicy, PodmanTaskConfig
from nomadpy.agent.drivers.podman.service import PodmanService
from nomadpy.agent.drivers.qemu.config import QemuTaskConfig
from nomadpy.agent.drivers.registry import build
from nomadpy.models.jobs.resources import PortMapping
from nomadpy.runtime.clock import SystemClock
from tests.support.agent import container_tasks, exec_tasks, plain_tasks
from tests.support.agent.guests import vm_task, write_disk
from tests.support.agent.task_reach import assert_covered, hardened, options_of

NETWORK, SECURITY = "allowed_modes { network }", "allow_security_opts"
# Each is rejected without any plugin block. The text is part of the error.
PODMAN_DENIED = [
    ({"privileged": True}, 'allow_privileged in plugin "podman"'),
    ({"devices": ["/dev/null"]}, "allow_privileged in the podman plugin"),
    ({"cap_add": ["sys_admin"]}, "capabilities"),
    ({"security_opt": ["unmask=ALL"]}, SECURITY),
    ({"selinux_opts": ["disable"]}, SECURITY),
    ({"apparmor_profile": "unconfined"}, "allow_privileged"),
    ({"oom_score_adj": -1000}, "oom_score_adj"),
    ({"pids_limit": -1}, "pids_limit"),
    ({"init_path": "/etc/passwd"}, "init_path"),
    *(({"ipc_mode": mode}, "allowed_modes { ipc }") for mode in ("host", "container:x", "ns:/x")),
    *(({"userns": mode}, "allowed_modes { userns }") for mode in ("container:x", "ns:/x", "auto:uidmapping=0:0:1")),
    *(({"network_mode": mode}, NETWORK) for mode in ("container:x", "ns:/x", "team-b", "slirp4netns:allow_host_loopback=true")),
    ({"static_mac": "02:00:00:00:00:01"}, NETWORK),
    ({"static_ips": ["10.88.0.2"]}, NETWORK),
    ({"ipv4_address": "10.88.0.2"}, NETWORK),
    ({"ipv6_address": "fd00::2"}, NETWORK),
    ({"ports": ["22"]}, "not found"),
    ({"port_map": {"22": 22}}, "not found"),
    ({"volumes": ["/etc:/x"]}, "volumes are not enabled"),
    ({"volumes": ["../.nomadpy:/x"]}, "the agent's files"),
    ({"volumes": ["local:/x:O,upperdir=/etc,workdir=/tmp"]}, "option 'O'"),
    ({"logging": {"driver": "k8s-file"}}, "driver must be"),
    ({"logging": {"options": {"path": "/etc/x"}}}, "option 'path'"),
    ({"image": "oci-archive:/root/private.tar"}, "archives"),
    ({"auth": {"tls_verify": False}}, "tls_verify"),
    *(({option: "x"}, f"{option} is not supported") for option in ("arch", "os", "variant")),
    ({"memory_reservation": "1g"}, "exceeds"),
]  # fmt: skip
# Each changes exactly these parts of the request. test_driver_reach.py explains why they are harmless.
PODMAN_CONFINED = [
    ({"command": "x", "args": ["y"], "entrypoint": "z"}, "Cmd Entrypoint"),
    ({"working_dir": "/x", "hostname": "x", "tty": True, "init": True}, "WorkingDir Hostname Tty Init"),
    ({"cap_drop": ["all"], "readonly_rootfs": True}, "CapAdd ReadonlyRootfs"),
    ({"cpu_hard_limit": True, "cpu_cfs_period": 5000}, "CpuPeriod CpuQuota"),
    ({"memory_swap": "1g", "memory_swappiness": 9, "shm_size": "1m"}, "MemorySwap MemorySwappiness ShmSize"),
    ({"extra_hosts": ["x:127.0.0.1"], "labels": {"a": "b"}}, "ExtraHosts Labels"),
    ({"sysctl": {"net.core.somaxconn": "9"}, "ulimit": {"nofile": "9"}, "tmpfs": ["/x"]}, "Sysctls Ulimits Tmpfs"),
    ({"userns": "keep-id", "ipc_mode": "task:x", "network_mode": "task:x"}, "UsernsMode IpcMode NetworkMode"),
    ({"auth": {"username": "u", "password": "p"}, "auth_soft_fail": True, "force_pull": True}, ""),
    # Like its registry credentials, the operator's sockets are open to every namespace.
    ({"auth": {"variable": "v"}, "image_pull_timeout": "1m", "socket": "default"}, ""),
]  # fmt: skip


def named(config):
    nested = ("auth", "logging")
    return {f"{key}.{inner}" for key in nested for inner in config.get(key, ())} | (
        config.keys() - nested
    )


async def podman_request(root, config, **changes):
    """Pass the checks of a start on a rootful service; return the request, flattened."""
    ports = [PortMapping(label="http", value=20000)]
    task = container_tasks.make_task(
        root, "true", more=config, alloc_id="own", ports=ports, **changes
    )
    if errors := translation.config_errors(task.config):
        raise DriverError(errors[0])
    service = PodmanService(SystemClock(), PodmanPolicy(), f"unix://{root}/none", core_mhz=1000)
    service._host = {"security": {"rootless": False}}
    body = service._spec((await service._checked(task))[0], "id", "").body
    return body.pop("HostConfig") | body


def test_every_option_has_a_row():
    rows = [*PODMAN_DENIED, *PODMAN_CONFINED]
    assert_covered(options_of(PodmanTaskConfig), {name for row in rows for name in named(row[0])})
    assert_covered(options_of(QemuTaskConfig), {name for row, _ in QEMU for name in row})
    # The rest are arguments of a program in the exec driver's container.
    arguments = {"class_", "class_path", "jar_path", "jvm_options", "args", "work_dir"}
    assert_covered(options_of(JavaTaskConfig) - arguments, {n for row in JAVA for n in row[0]})


@pytest.mark.real_time
@pytest.mark.parametrize(("config", "error"), PODMAN_DENIED, ids=str)
async def test_a_podman_option_that_reaches_outside_is_rejected_by_default(tmp_path, config, error):
    with pytest.raises(DriverError) as caught:
        await podman_request(tmp_path, config)
    assert error in caught.value.message


@pytest.mark.real_time
@pytest.mark.parametrize(("config", "changes"), PODMAN_CONFINED, ids=str)
async def test_a_confined_podman_option_changes_only_its_own_settings(tmp_path, config, changes):
    before, after = [await podman_request(tmp_path, options) for options in ({}, config)]
    assert {key for key in before | after if before.get(key) != after.get(key)} == set(
        changes.split()
    )


@pytest.mark.real_time
async def test_a_mount_point_cannot_add_fields_to_a_podman_mount(tmp_path):
    volume = TaskVolume(name="v", path=str(tmp_path), target="/x,source=/etc")
    with pytest.raises(DriverError, match="comma"):
        await podman_request(tmp_path, {}, volumes=[volume])


# The config, the user, and part of the error on a node whose exec driver is hardened.
JAVA = [
    ({"pid_mode": "host"}, "", "allowed_modes"),
    ({"ipc_mode": "host"}, "", "allowed_modes"),
    ({"cap_add": ["sys_admin"]}, "", "allow_caps"),
    ({"cap_add": ["setuid"], "cap_drop": ["all"]}, "", "denied_host_uids"),
    ({"pids_limit": 1 << 20}, "", "pids_limit"),
    ({}, "root", "denied_host_uids"),
]


@pytest.mark.real_time
@pytest.mark.parametrize(("config", "user", "error"), JAVA, ids=str)
async def test_java_has_the_restrictions_of_exec(tmp_path, config, user, error):
    task = exec_tasks.make_task(tmp_path, "", user=user, config={"class": "Main", **config})
    with pytest.raises(DriverError, match=error):
        await build(hardened().plugins, SystemClock())["java"].start(task)


QEMU = [
    *(({"image_path": path}, "image_paths") for path in ("/etc/passwd", "../other/local/a", "/images/../etc/a", "/images2/a")),
    ({"drive_interface": "ide,file=/etc/passwd"}, "drive_interface"),
    ({"machine_type": "pc,firmware=/etc/passwd"}, "machine_type"),
    ({"accelerator": "tcg,dumpdtb=/x"}, "accelerator"),
    ({"accelerator": "kvm:tcg"}, "accelerator"),
    ({"emulator": "../../sh"}, "plain name"),
    ({"emulator": "i386"}, "emulators_allowlist"),
    *(({"args": [flag, "x"]}, "args_allowlist") for flag in ("-drive", "--drive")),
    ({"args": ["-netdev", "bridge,id=a"]}, "bridge helper"),
    ({"port_map": {"ssh": 22}}, "no port"),
    # Their sockets are in the task's directory. test_qemu.py covers a symlink there.
    ({"graceful_shutdown": True, "guest_agent": True}, "denied_host_uids"),
]  # fmt: skip


@pytest.mark.real_time
@pytest.mark.parametrize(("config", "error"), QEMU, ids=str)
async def test_qemu_has_its_allowlists_and_the_restrictions_of_exec(tmp_path, config, error):
    block = {
        "image_paths": ["/images"],
        "args_allowlist": ["-netdev"],
        "emulators_allowlist": ["x86_64"],
    }
    driver = build({**hardened().plugins, "qemu": block}, SystemClock())["qemu"]
    with pytest.raises(DriverError, match=error):
        await driver.start(vm_task(tmp_path, config, user="root"))


@pytest.mark.real_time
@pytest.mark.parametrize("method", ["args", "symlink"])
async def test_without_allowlists_qemu_still_cannot_open_a_host_file(tmp_path, method):
    outside = write_disk(tmp_path / "outside.img")
    task = vm_task(tmp_path, {"args": ["-hdb", str(outside)] if method == "args" else []})
    disk = tmp_path / plain_tasks.ALLOC / "web/local/disk.img"
    write_disk(disk) if method == "args" else disk.symlink_to(outside)
    assert await exec_tasks.run(build({}, SystemClock())["qemu"], task) == 1
    assert "No such file or directory" in plain_tasks.log_text(tmp_path, "stderr")
