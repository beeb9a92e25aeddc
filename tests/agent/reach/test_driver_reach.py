"""What each driver option lets an ordinary namespace token reach. An option without a row fails the test."""

import os
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import pytest

from nomadpy.agent.alloc_dir.private_paths import PrivatePaths
from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.config_schema import decode
from nomadpy.agent.drivers.docker.container_config.bind_sources import BindSources
from nomadpy.agent.drivers.docker.container_config.request import container_spec
from nomadpy.agent.drivers.docker.container_config.seccomp import with_profiles
from nomadpy.agent.drivers.docker.container_config.validation import config_errors
from nomadpy.agent.drivers.docker.policy import DockerPolicy, DockerTaskConfig, VolumesPolicy
from nomadpy.agent.drivers.exec_config import ExecTaskConfig
from nomadpy.agent.drivers.raw_exec_config import RawExecTaskConfig
from nomadpy.agent.drivers.registry import build
from nomadpy.models.jobs.resources import PortMapping
from nomadpy.runtime.clock import SystemClock
from tests.support.agent import container_tasks, exec_tasks, plain_tasks
from tests.support.agent.task_reach import assert_covered, hardened, options_of


class Denied(NamedTuple):
    """It reaches out of the container. by: part of the error. by_default: denied without the hardened settings too."""

    config: dict[str, Any]
    by: str
    by_default: bool = True


class Confined(NamedTuple):
    """It affects only the task. changes: exactly these parts of Docker's request."""

    config: dict[str, Any]
    changes: str = ""


def bind(source, **kwargs):
    return [{"type": "bind", "source": source, "target": "/x", **kwargs}]


NETWORK, NO_VOLUMES = "allowed_modes { network }", "volumes are not enabled"
LOCAL_BIND = {"name": "local", "options": {"o": "bind", "device": "/etc"}}
PROFILE = 'seccomp={"defaultAction": "SCMP_ACT_ERRNO"}'
DOCKER = [
    # The host's devices, kernel and namespaces.
    Denied({"privileged": True}, "privileged mode is disabled"),
    Denied(
        {"devices": [{"host_path": "/dev/null", "container_path": "/x", "cgroup_permissions": "r"}]},
        "allow_privileged",
    ),
    Denied({"cap_add": ["sys_admin"]}, "capabilities"),
    Denied({"cap_add": ["ALL"]}, "capabilities"),
    Denied({"runtime": "other"}, "runtime"),
    Denied({"isolation": "process"}, "Windows"),
    *(Denied({f"{kind}_mode": "host"}, "allowed_modes") for kind in ("pid", "ipc", "uts", "userns")),
    *(Denied({f"{kind}_mode": "container:other"}, "allowed_modes") for kind in ("pid", "ipc")),
    Denied({"security_opt": ["seccomp=unconfined"]}, "allow_privileged"),
    Denied({"security_opt": ["systempaths=unconfined"]}, "allow_privileged"),
    Denied({"security_opt": ["seccomp=/etc/passwd"]}, "outside the allocation"),
    Denied({"security_opt": ["label=disable"]}, "allow_security_opts"),
    Denied({"security_opt": ["apparmor=other"]}, "allow_security_opts"),
    Denied({"security_opt": [PROFILE]}, "allow_security_opts"),
    Confined({"security_opt": ["no-new-privileges"]}, "SecurityOpt"),
    Denied({"oom_score_adj": -1000}, "oom_score_adj"),
    Confined({"cap_drop": ["all"]}, "CapAdd"),
    # Docker mounts the cgroup tree read-only, and runc sets only sysctls of the container's own namespaces.
    Confined({"cgroupns": "host"}, "CgroupnsMode"),
    Confined({"sysctl": {"net.core.somaxconn": "9"}}, "Sysctls"),
    # The host's loopback, and the traffic of other containers.
    *(
        Denied({"network_mode": mode}, NETWORK, by_default=mode != "host")
        for mode in ("host", "container:web-of-another-allocation", "team-b")
    ),
    Denied({"mac_address": "02:42:ac:11:00:02"}, NETWORK),
    Denied({"ipv4_address": "172.17.0.2"}, NETWORK),
    Denied({"ipv6_address": "fd00::2"}, NETWORK),
    Confined({"network_mode": "container:sidecar-own"}, "NetworkMode"),
    # Aliases work only on the named networks that the operator allows.
    Confined({"network_aliases": ["db"]}, "NetworkingConfig"),
    Denied({"ports": ["22"]}, "not found"),
    Denied({"port_map": {"22": 22}}, "not found"),
    Confined({"ports": ["http"]}, "ExposedPorts PortBindings"),
    # The daemon connects to any address or socket, with the host's cloud credentials.
    Denied(
        {"logging": {"type": "syslog", "config": {"syslog-address": "unix:///x"}}},
        "allow_log_drivers",
    ),
    Denied({"logging": {"driver": "awslogs"}}, "allow_log_drivers"),
    # The host's files. test_mount_sources.py covers symlinks that appear after the check.
    Denied({"volumes": ["/etc:/x"]}, NO_VOLUMES),
    Denied({"volumes": ["../..:/x"]}, NO_VOLUMES),
    Denied({"volumes": ["local/link:/x"]}, NO_VOLUMES),
    Denied({"volumes": ["../.nomadpy:/x"]}, "the agent's files"),
    Denied({"volume_driver": "local", "volumes": ["team-b:/x"]}, NO_VOLUMES),
    *(
        row
        for key in ("mount", "mounts")
        for row in (
            Denied({key: bind("/etc", readonly=True)}, NO_VOLUMES),
            Denied({key: bind("local/link", bind_options={"propagation": "rshared"})}, NO_VOLUMES),
            Denied(
                {key: [{"target": "/x", "volume_options": {"no_copy": True, "labels": {}, "driver_config": LOCAL_BIND}}]},
                NO_VOLUMES,
            ),
            Confined(
                {key: [{"type": "tmpfs", "target": "/x", "tmpfs_options": {"size": 9, "mode": 7}}]},
                "Mounts",
            ),
        )
    ),
    Confined({"tmpfs": ["/x"]}, "Tmpfs"),
    # It writes only to volumes that the task may write to.
    Confined({"seed_volumes": ["/x"]}),
    Confined({"volume_subpath": [{"target": "/x", "path": "y"}]}),
    # Only images of the task's namespace. test_image_mounts.py covers symlinks in them.
    Confined({"image_mount": [{"image": f"nomadpy.internal/x@sha256:{0:064}", "target": "/x", "file": "f", "key": "0" * 64}]}),
    # The shared image cache. test_docker_images.py covers private_images against a registry.
    Denied({"load": "image.tar"}, "allow_image_load"),
    Confined({"image": "other", "force_pull": True, "image_pull_timeout": "1s"}),
    Confined({"auth": {"username": "u", "password": "p", "email": "e", "server_address": "s"}}),
    Confined({"auth": {"variable": "nomad/jobs/own"}, "auth_soft_fail": True}),
    # The labels that identify a container cannot be forged.
    Confined({"labels": {"com.hashicorp.nomad.alloc_id": "other", "com.hashicorp.nomad.namespace": "b"}}),
    Confined({"labels": {"own": "x"}}, "Labels"),
    # More than the job reserved, but nobody's data.
    Confined({"memory_hard_limit": 999}, "Memory MemoryReservation MemorySwap"),
    Confined({"cpuset_cpus": "0"}, "CpusetCpus"),
    Confined({"cpu_hard_limit": True, "cpu_cfs_period": 5000}, "CpuPeriod CpuQuota"),
    Confined({"pids_limit": 9}, "PidsLimit"),
    Confined({"shm_size": 9}, "ShmSize"),
    Confined({"storage_opt": {"size": "1G"}}, "StorageOpt"),
    Confined({"ulimit": {"nofile": "9"}}, "Ulimits"),
    # Inside the container only.
    Confined({"command": "x", "args": ["y"], "entrypoint": ["z"]}, "Cmd Entrypoint"),
    *(
        Confined({hook: [{"command": ["x"], "user": "0", "work_dir": "/x", "env": ["A=1"]}]})
        for hook in ("post_start", "pre_stop")
    ),
    Confined({"writable_copies": ["/x"]}),
    Confined({"work_dir": "/x", "hostname": "x"}, "WorkingDir Hostname"),
    Confined({"tty": True, "interactive": True, "init": True}, "Tty OpenStdin Init"),
    Confined({"attach": True, "interactive": True}, "OpenStdin StdinOnce LogConfig Healthcheck"),
    Confined({"group_add": ["0"], "readonly_rootfs": True}, "GroupAdd ReadonlyRootfs"),
    Confined({"dns_servers": ["127.0.0.1"], "dns_options": ["x"]}, "Dns DnsOptions"),
    Confined({"dns_search_domains": ["x"], "extra_hosts": ["x:127.0.0.1"]}, "DnsSearch ExtraHosts"),
    Confined({"healthchecks": {"disable": True}}, "Healthcheck"),
    Confined({"advertise_ipv6_address": True, "container_exists_attempts": 2}),
]  # fmt: skip


def named(config: Any, options: set[str], prefix: str = "") -> set[str]:
    """The options that a row sets."""
    if prefix.removesuffix(".") in options or not isinstance(config, dict | list):
        return {prefix.removesuffix(".")}
    parts = (
        [(f"{k}.", v) for k, v in config.items()]
        if isinstance(config, dict)
        else [("", v) for v in config]
    )
    return {name for key, value in parts for name in named(value, options, prefix + key)}


def row_id(row) -> str:
    return "+".join(row.config)


def docker_request(
    root: Path, config: dict[str, Any], policy: DockerPolicy, **kwargs
) -> dict[str, Any]:
    """Pass the checks of a start; return the request, flattened."""
    ports = [PortMapping(label="http", value=20000)]
    task = container_tasks.make_task(root, "true", more=config, alloc_id="own", ports=ports)
    if not (link := root / "web/local/link").is_symlink():
        link.symlink_to("/etc")
    if errors := config_errors(task.config):
        raise DriverError(errors[0])
    task = with_profiles(task, policy)
    body = container_spec(task, policy, image="id", core_mhz=1000, resolve=os.path.realpath).body
    body = BindSources(task, PrivatePaths(**kwargs)).secure(body)
    return body.pop("HostConfig") | body


def test_every_docker_option_has_a_row():
    options = options_of(DockerTaskConfig)
    assert_covered(options, {name for row in DOCKER for name in named(row.config, options)})


@pytest.mark.parametrize("row", DOCKER, ids=row_id)
def test_a_docker_option_reaches_only_what_its_row_states(tmp_path, row):
    safe = decode(hardened().plugins["docker"], DockerPolicy)
    if isinstance(row, Confined):
        before, after = (docker_request(tmp_path, config, safe) for config in ({}, row.config))
        changed = {key for key in before | after if before.get(key) != after.get(key)}
        assert changed == set(row.changes.split())
        return
    for policy in (safe, DockerPolicy()) if row.by_default else (safe,):
        with pytest.raises(DriverError) as caught:
            docker_request(tmp_path, row.config, policy)
        assert row.by in caught.value.message
    if not row.by_default:
        assert docker_request(tmp_path, row.config, DockerPolicy())


@pytest.mark.parametrize(
    "config",
    [
        {"volumes": ["/etc/shadow:/x"]},
        {"volumes": ["../../other/web/secrets:/x"]},
        {"volumes": ["../.nomadpy:/x"]},
        {"volumes": ["/etc:/x:rshared"]},
        {"mount": bind("../..")},
        {"mount": [{"target": "/x", "volume_options": {"driver_config": LOCAL_BIND}}]},
    ],
    ids=str,
)
def test_enabled_docker_volumes_still_exclude_private_paths(tmp_path, config):
    policy = DockerPolicy(volumes=VolumesPolicy(enabled=True))
    with pytest.raises(DriverError, match="cannot mount"):
        docker_request(tmp_path / "own", config, policy, secrets=(str(tmp_path),))


# The task's config and user, and part of the error on a hardened node. HOST is a file outside the task's root.
EXEC = [
    ({"command": "HOST"}, "", "no such file"),
    ({"command": "../../../../../../../..HOST", "args": ["x"]}, "", "no such file"),
    ({"work_dir": "/proc/1/cwd/../../../..", "command": "HOST"}, "", "no such file|chdir"),
    ({"pid_mode": "host"}, "", "allowed_modes"),
    ({"ipc_mode": "host"}, "", "allowed_modes"),
    ({"cap_add": ["sys_admin"]}, "", "allow_caps"),
    ({"cap_add": ["setuid"], "cap_drop": ["all"]}, "", "denied_host_uids"),
    ({"cap_add": ["setgid"]}, "", "denied_host_gids"),
    ({"pids_limit": 1 << 20}, "", "pids_limit"),
    ({}, "root", "denied_host_uids"),
    ({}, "80000", "dynamic_users"),
]


def test_every_exec_option_has_a_row():
    assert_covered(options_of(ExecTaskConfig), {name for config, _, _ in EXEC for name in config})


@pytest.mark.real_time
@pytest.mark.parametrize(("config", "user", "error"), EXEC, ids=str)
async def test_an_exec_option_reaches_nothing_outside_the_task(tmp_path, config, user, error):
    program = exec_tasks.open_to_all(tmp_path) / "program"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o755)
    command = config.get("command", "/bin/true").replace("HOST", str(program))
    task = exec_tasks.make_task(tmp_path, "", user=user, config={**config, "command": command})
    with pytest.raises(DriverError, match=error):
        await build(hardened().plugins, SystemClock())["exec"].start(task)


# raw_exec has no isolation: every option reaches whatever its user can. The guard is that it is off by default.
RAW_EXEC = {
    "command": "/bin/true",
    "args": ["x"],
    "work_dir": "/",
    "cgroup_v2_override": "other.slice",
    "cgroup_v1_override": {"cpu": "/other"},
    "oom_score_adj": -1000,
    "denied_envvars": ["PATH"],
}


def test_every_raw_exec_option_has_a_row():
    assert_covered({field.name for field in msgspec.structs.fields(RawExecTaskConfig)}, {*RAW_EXEC})


@pytest.mark.real_time
@pytest.mark.parametrize("option", RAW_EXEC)
async def test_no_raw_exec_option_works_unless_the_operator_enables_the_driver(tmp_path, option):
    task = plain_tasks.make_task(tmp_path, "", config={"command": "x", option: RAW_EXEC[option]})
    with pytest.raises(DriverError, match="raw_exec is disabled"):
        await build({}, SystemClock())["raw_exec"].start(task)
