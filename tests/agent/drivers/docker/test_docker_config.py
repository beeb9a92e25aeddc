"""Translating a task and a policy into Docker's create request."""

from typing import Any

import pytest
from msgspec.structs import replace

from nomadpy.agent.drivers.base import TaskConfig, TaskPaths
from nomadpy.agent.drivers.config_schema import decode
from nomadpy.agent.drivers.docker.container_config.labels import is_ours
from nomadpy.agent.drivers.docker.container_config.permissions import ConfigRefusedError
from nomadpy.agent.drivers.docker.container_config.request import (
    ContainerSpec,
    container_spec,
)
from nomadpy.agent.drivers.docker.container_config.validation import config_errors
from nomadpy.agent.drivers.docker.policy import AllowedModes, DockerPolicy, TaskAuth, VolumesPolicy
from nomadpy.models.jobs.resources import (
    AllocatedCpuResources,
    AllocatedMemoryResources,
    AllocatedTaskResources,
    NetworkResource,
    Port,
    PortMapping,
)

ROOT = "/allocs/a1"


def task(config: dict[str, Any], **changes: Any) -> TaskConfig:
    values: dict[str, Any] = {
        "id": "a1/web",
        "alloc_id": "a1",
        "task": "web",
        "namespace": "default",
        "job_id": "shop",
        "group": "front",
        "node_name": "n1",
        "config": {"image": "i:1", **config},
        "env": {"NOMAD_ALLOC_DIR": "/alloc"},
        "resources": AllocatedTaskResources(
            cpu=AllocatedCpuResources(cpu_shares=500),
            memory=AllocatedMemoryResources(memory_mb=256, memory_max_mb=512),
        ),
        "ports": [
            PortMapping(label="http", value=20001, to=8080, host_ip="10.0.0.1"),
            PortMapping(label="admin", value=20002, host_ip="10.0.0.1"),
        ],
        "paths": TaskPaths(
            alloc=f"{ROOT}/alloc",
            task=f"{ROOT}/web",
            local=f"{ROOT}/web/local",
            secrets=f"{ROOT}/web/secrets",
            logs=f"{ROOT}/alloc/logs",
        ),
    }
    values.update(changes)
    return TaskConfig(**values)


ANY_NETWORK = DockerPolicy(allowed_modes=AllowedModes(network=["*"]))


def spec(
    config: dict[str, Any], policy: DockerPolicy | None = None, **changes: Any
) -> ContainerSpec:
    return container_spec(
        task(config, **changes), policy or DockerPolicy(), image="sha256:1", core_mhz=2000
    )


def host(config: dict[str, Any], policy: DockerPolicy | None = None, **changes: Any) -> Any:
    return spec(config, policy, **changes).body["HostConfig"]


def test_defaults_bind_the_three_directories_and_limit_resources() -> None:
    body = spec({"command": "serve", "args": ["-p", "1"]}).body
    assert body["Image"] == "sha256:1"
    assert body["Cmd"] == ["serve", "-p", "1"]
    assert body["HostConfig"]["Binds"] == [
        f"{ROOT}/alloc:/alloc",
        f"{ROOT}/web/local:/local",
        f"{ROOT}/web/secrets:/secrets",
    ]
    assert body["HostConfig"]["Memory"] == 512 * 1024 * 1024
    assert body["HostConfig"]["MemoryReservation"] == 256 * 1024 * 1024
    assert body["HostConfig"]["MemorySwap"] == 512 * 1024 * 1024
    assert body["HostConfig"]["CpuShares"] == 500
    assert body["HostConfig"]["NetworkMode"] == "bridge"
    assert body["HostConfig"]["CapDrop"] == ["ALL"]
    assert "NET_RAW" not in body["HostConfig"]["CapAdd"]
    assert body["Labels"]["com.hashicorp.nomad.task_group_name"] == "front"
    assert "ExposedPorts" not in body


def test_task_directories_in_volume_targets_are_container_paths() -> None:
    config = {
        "volumes": [f"{ROOT}/web/local/a:{ROOT}/web/local/b"],
        "mount": {"type": "tmpfs", "target": f"{ROOT}/alloc/fast"},
    }
    host_config = host(config)
    assert f"{ROOT}/web/local/a:/local/b" in host_config["Binds"]
    assert host_config["Mounts"][0]["Target"] == "/alloc/fast"


def test_ports_are_published_if_the_container_has_its_own_network() -> None:
    container = spec({"ports": ["http", "admin"]})
    assert container.ports == {"http": 8080, "admin": 20002}
    assert container.body["HostConfig"]["PortBindings"]["8080/tcp"] == [
        {"HostIp": "10.0.0.1", "HostPort": "20001"}
    ]
    assert "8080/udp" in container.body["ExposedPorts"]
    shared = spec({"ports": ["http"], "network_mode": "host"})
    assert "PortBindings" not in shared.body["HostConfig"]
    with pytest.raises(ConfigRefusedError, match="Port 'nope' not found, check network block"):
        spec({"ports": ["nope"]})


def test_task_network_ports_follow_port_map() -> None:
    resources = AllocatedTaskResources(
        networks=[
            NetworkResource(
                ip="10.0.0.1", reserved_ports=[Port(label="db", value=5432)], dynamic_ports=[]
            )
        ]
    )
    assert spec({}, resources=resources).ports == {"db": 5432}
    mapped = spec({"port_map": [{"db": 15432}]}, resources=resources)
    assert "15432/tcp" in mapped.body["HostConfig"]["PortBindings"]


@pytest.mark.parametrize(
    ("config", "reason"),
    [
        ({"privileged": True}, "privileged mode is disabled"),
        ({"devices": [{"host_path": "/dev/sda"}]}, "allow_privileged"),
        ({"security_opt": ["seccomp=unconfined"]}, "allow_privileged"),
        ({"cap_add": ["sys_admin", "CAP_NET_RAW"]}, r"\[net_raw, sys_admin\]"),
        ({"pid_mode": "host"}, "pid_mode 'host'"),
        ({"ipc_mode": "container:x"}, "ipc_mode"),
        ({"userns_mode": "host"}, "userns_mode"),
        ({"uts_mode": "host"}, "uts_mode"),
        ({"runtime": "evil"}, "runtime 'evil' is not allowed"),
        ({"volumes": ["/var/run/docker.sock:/d.sock"]}, "volumes are not enabled"),
        ({"volumes": ["../../other:/x"]}, "volumes are not enabled"),
        ({"volumes": ["..:/x:ro"]}, "contains the agent's files"),
        ({"volumes": ["../.nomadpy/web:/x"]}, "contains the agent's files"),
        (
            {"mount": {"type": "bind", "source": "../.artifacts", "target": "/x"}},
            "contains the agent's files",
        ),
        ({"volumes": ["data:/x"], "volume_driver": "nfs"}, "volume driver"),
        ({"mount": {"type": "bind", "source": "/etc", "target": "/x"}}, "volumes are not enabled"),
        ({"mounts": [{"type": "volume", "source": "v", "target": "/x"}]}, "cannot mount volume"),
        ({"cpu_hard_limit": True, "cpu_cfs_period": 5}, "cpu_cfs_period"),
    ],
)
def test_host_access_is_rejected_by_default(config: dict[str, Any], reason: str) -> None:
    assert config_errors({"image": "i", **config}) == []
    with pytest.raises(ConfigRefusedError, match=reason):
        spec(config)


def test_an_operator_can_allow_host_access() -> None:
    policy = DockerPolicy(
        allow_privileged=True,
        allow_caps=["all"],
        volumes=VolumesPolicy(enabled=True),
        allow_runtimes=["kata"],
    )
    assert host({"privileged": True}, policy)["Privileged"] is True
    assert "SYS_ADMIN" in host({"cap_add": ["sys_admin"]}, policy)["CapAdd"]
    assert host({"runtime": "kata"}, policy)["Runtime"] == "kata"
    assert "/etc:/x:ro" in host({"volumes": ["/etc:/x:ro"]}, policy)["Binds"]
    assert host({"devices": {"host_path": "/dev/fuse"}}, policy)["Devices"] == [
        {"PathOnHost": "/dev/fuse", "PathInContainer": "/dev/fuse", "CgroupPermissions": "rwm"}
    ]
    shared = DockerPolicy(allowed_modes=AllowedModes(pid=["host"]))
    assert host({"pid_mode": "host"}, shared)["PidMode"] == "host"


def test_allocation_paths_can_be_mounted_unless_a_symlink_escapes() -> None:
    assert f"{ROOT}/web/local/d:/x" in host({"volumes": ["local/d:/x"]})["Binds"]
    assert f"{ROOT}/alloc/d:/x" in host({"volumes": ["../alloc/d:x"]})["Binds"]
    with pytest.raises(ConfigRefusedError):
        container_spec(
            task({"volumes": ["local/d:/x"]}),
            DockerPolicy(),
            image="i",
            resolve=lambda path: "/etc" if path.endswith("/d") else path,
        )
    with pytest.raises(ConfigRefusedError):
        # A sibling directory with the same name prefix.
        host({"volumes": ["/allocs/a10/x:/x"]})


def test_mounts_of_every_kind_are_translated() -> None:
    policy = DockerPolicy(volumes=VolumesPolicy(enabled=True))
    config = {
        "mount": [
            {"type": "tmpfs", "target": "/t", "tmpfs_options": [{"size": "1000", "mode": 511}]},
            {
                "type": "volume",
                "target": "/v",
                "source": "vol",
                "volume_options": {
                    "no_copy": True,
                    "driver_config": [{"name": "d", "options": [{"a": "b"}]}],
                },
            },
            {"type": "bind", "target": "/b", "source": "local/x", "readonly": "true"},
        ]
    }
    assert host(config, policy)["Mounts"] == [
        {
            "Type": "tmpfs",
            "Target": "/t",
            "ReadOnly": False,
            "TmpfsOptions": {"SizeBytes": 1000, "Mode": 511},
        },
        {
            "Type": "volume",
            "Target": "/v",
            "ReadOnly": False,
            "Source": "vol",
            "VolumeOptions": {
                "NoCopy": True,
                "Labels": {},
                "DriverConfig": {"Name": "d", "Options": {"a": "b"}},
            },
        },
        {"Type": "bind", "Target": "/b", "ReadOnly": True, "Source": f"{ROOT}/web/local/x"},
    ]


def test_miscellaneous_options_reach_the_daemon() -> None:
    container = spec(
        {
            "entrypoint": ["/init"],
            "hostname": "h",
            "labels": [{"a": "b"}],
            "dns_servers": ["1.1.1.1"],
            "extra_hosts": ["x:1.2.3.4"],
            "ulimit": {"nofile": "100:200", "core": "-1"},
            "sysctl": [{"net.core.somaxconn": "1000"}],
            "shm_size": "1000000",
            "readonly_rootfs": True,
            "init": True,
            "tty": True,
            "interactive": True,
            "work_dir": "/w",
            "pids_limit": 20,
            "cap_drop": ["chown"],
            "cpu_hard_limit": True,
            "memory_hard_limit": 1024,
            "healthchecks": {"disable": True},
            "logging": {"type": "syslog", "config": [{"tag": "x"}]},
            "tmpfs": ["/run:size=1m"],
            "network_mode": "backend",
            "network_aliases": ["web"],
            "group_add": ["5"],
        },
        replace(ANY_NETWORK, allow_log_drivers=["sys*"]),
        user="1000",
    )
    body, hosted = container.body, container.body["HostConfig"]
    assert (body["Entrypoint"], body["Hostname"], body["Tty"]) == (["/init"], "h", True)
    assert (body["WorkingDir"], body["User"], body["OpenStdin"]) == ("/w", "1000", True)
    assert body["Labels"]["a"] == "b"
    assert body["Healthcheck"] == {"Test": ["NONE"]}
    assert body["NetworkingConfig"]["EndpointsConfig"] == {"backend": {"Aliases": ["web"]}}
    assert hosted["Ulimits"] == [
        {"Name": "nofile", "Soft": 100, "Hard": 200},
        {"Name": "core", "Soft": -1, "Hard": -1},
    ]
    assert hosted["ShmSize"] == 1_000_000
    assert hosted["PidsLimit"] == 20
    assert hosted["Tmpfs"] == {"/run": "size=1m"}
    assert "CHOWN" not in hosted["CapAdd"]
    assert (hosted["CpuPeriod"], hosted["CpuQuota"]) == (100_000, 25_000)
    assert hosted["Memory"] == 1024 * 1024 * 1024
    assert hosted["LogConfig"] == {"Type": "syslog", "Config": {"tag": "x"}}
    assert container.tty


def test_cap_drop_applies_with_cap_add_all() -> None:
    policy = DockerPolicy(allow_caps=["all"])
    host_config = host({"cap_add": ["ALL"], "cap_drop": ["CAP_NET_RAW", "mknod"]}, policy)
    assert (host_config["CapAdd"], host_config["CapDrop"]) == (["ALL"], ["MKNOD", "NET_RAW"])
    assert "CapDrop" not in host({"cap_add": ["all"], "cap_drop": ["all"]}, policy)


def test_memory_without_a_hard_limit_is_only_reserved() -> None:
    memory = AllocatedMemoryResources(memory_mb=256, memory_max_mb=-1)
    resources = AllocatedTaskResources(memory=memory)
    host_config = host({}, resources=resources)
    assert host_config["MemoryReservation"] == 256 * 1024 * 1024
    assert not {"Memory", "MemorySwap"} & host_config.keys()
    limited = host({"memory_hard_limit": 512}, resources=resources)
    assert limited["Memory"] == limited["MemorySwap"] == 512 * 1024 * 1024


@pytest.mark.parametrize(
    ("extra", "names"),
    [
        (None, {"alloc_id", "job_id", "job_name", "namespace", "node_id", "node_name", "task_group_name", "task_name"}),
        ([], {"alloc_id"}),
        (["job_name", "task*"], {"alloc_id", "job_name", "task_group_name", "task_name"}),
    ],
)  # fmt: skip
def test_containers_have_the_configured_labels(extra: list[str] | None, names: set[str]) -> None:
    body = spec({"labels": {"own": "1"}}, DockerPolicy(extra_labels=extra)).body
    prefix = "com.hashicorp.nomad."
    assert set(body["Labels"]) == {"own", *(prefix + name for name in names)}
    assert is_ours(body["Labels"], task({}))
    assert not is_ours(body["Labels"], task({}, alloc_id="another"))


def test_reserved_cores_become_a_cpu_set() -> None:
    cores = AllocatedTaskResources(cpu=AllocatedCpuResources(cpu_shares=1, reserved_cores=[1, 3]))
    assert host({}, resources=cores)["CpusetCpus"] == "1,3"
    assert host({}, resources=cores)["CpuShares"] == 2


def test_all_config_errors_are_reported() -> None:
    errors = config_errors(
        {"imag": "x", "args": {"a": 1}, "tty": "perhaps", "port_map": {"a": "b"}}
    )
    assert len(errors) == 5
    assert "image is required" in errors
    assert "unknown key 'imag'" in errors
    later = config_errors(
        {
            "image": "i",
            "image_pull_timeout": "soon",
            "mount": {"type": "magic", "target": "/x"},
            "volumes": ["nowhere"],
            "ulimit": {"nofile": "many"},
            "ports": ["a"],
            "port_map": {"a": 1},
        }
    )
    assert len(later) == 5


@pytest.mark.parametrize(
    ("config", "message"),
    [
        ({"isolation": "hyperv"}, "isolation is only supported on Windows"),
        ({"oom_score_adj": -500}, "oom_score_adj must be between 0 and 1000, not -500"),
        ({"auth": [{"user": "u"}]}, "unknown field `user`"),
        ({"mount": [{"target": "/x", "read_only": True}]}, "unknown field `read_only`"),
        ({"auth": [{"variable": "v", "password": "p"}]}, "only one of password and variable"),
    ],
)
def test_invalid_options_are_rejected_by_name(config: dict[str, Any], message: str) -> None:
    (error,) = config_errors({"image": "i", **config})
    assert message in error


def test_the_plugin_block_of_nomads_documentation_is_understood() -> None:
    policy = decode(
        {
            "infra_image": "registry.k8s.io/pause:3.3",
            "infra_image_pull_timeout": "30m",
            "windows_allow_insecure_container_admin": False,
            "gc": [{"dangling_containers": [{"enabled": True, "period": "3m", "dry_run": True}]}],
        },
        DockerPolicy,
    )
    assert policy.gc.dangling_containers.dry_run is True


def test_credentials_are_not_printed() -> None:
    assert "hunter2" not in repr(TaskAuth(username="u", password="hunter2"))


@pytest.mark.parametrize("value", ["1:2:3", "--1", "1:--2"])
def test_a_ulimit_must_be_one_or_two_numbers(value: str) -> None:
    assert config_errors({"image": "i", "ulimit": {"nofile": value}}) == [
        f"ulimit nofile={value!r} must be SOFT or SOFT:HARD"
    ]


def test_a_mac_address_is_set_where_old_and_new_daemons_read_it() -> None:
    mac = "02:42:ac:11:00:63"
    body = spec({"mac_address": mac}, ANY_NETWORK).body
    assert body["MacAddress"] == mac
    assert body["NetworkingConfig"]["EndpointsConfig"] == {"bridge": {"MacAddress": mac}}
    assert "NetworkingConfig" not in spec({"mac_address": mac, "network_mode": "host"}).body


@pytest.mark.parametrize(("mode", "sent"), [("", ":z"), (":ro", ":ro,z"), (":ro,Z", ":ro,Z")])
def test_a_volume_gets_the_selinux_label_unless_it_has_its_own(mode: str, sent: str) -> None:
    policy = DockerPolicy(volumes=VolumesPolicy(enabled=True, selinuxlabel="z"))
    container = container_spec(task({"volumes": [f"/srv/v:/data{mode}"]}), policy, image="i")
    assert f"/srv/v:/data{sent}" in container.body["HostConfig"]["Binds"]


@pytest.mark.parametrize(
    ("target", "covered"),
    [
        ("/shared", ["/alloc/data", "/alloc/tmp"]),
        ("/alloc/data/in", ["/alloc/data", "/alloc/tmp"]),
        ("/alloc/data/", ["/alloc/tmp"]),
        ("/alloc", []),
    ],
)
def test_hidden_folders_are_covered_unless_the_task_mounts_something_there(
    target: str, covered: list[str]
) -> None:
    config = host({"volumes": [f"../alloc/tmp:{target}:ro"]}, hidden_folders=["data", "tmp"])
    assert [mount["Target"] for mount in config.get("Mounts", [])] == covered
