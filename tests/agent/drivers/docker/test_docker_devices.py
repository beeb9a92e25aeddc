"""Device plugin reservations in containers."""

from typing import Any

import pytest

from nomadpy.agent.drivers.base import TaskConfig, TaskDevice, TaskMount, TaskPaths
from nomadpy.agent.drivers.docker.container_config.permissions import ConfigRefusedError
from nomadpy.agent.drivers.docker.container_config.request import container_spec
from nomadpy.agent.drivers.docker.policy import DockerPolicy, VolumesPolicy


def host(
    config: dict[str, Any] | None = None, policy: DockerPolicy | None = None, **changes: Any
) -> Any:
    task = TaskConfig(
        id="a/t",
        alloc_id="a",
        task="t",
        namespace="default",
        job_id="j",
        group="g",
        config={"image": "i:1", **(config or {})},
        paths=TaskPaths(alloc="/a/alloc", task="/a/t", local="/a/t/l", secrets="/a/t/s", logs="/l"),
        **changes,
    )
    return container_spec(task, policy or DockerPolicy(), image="sha256:1").body["HostConfig"]


NODE = TaskDevice(host_path="/dev/acme0", task_path="/dev/gpu", permissions="rw")
IN_CONTAINER = {
    "PathOnHost": "/dev/acme0",
    "PathInContainer": "/dev/gpu",
    "CgroupPermissions": "rw",
}


def test_plugin_devices_keep_their_permissions_and_need_no_privilege() -> None:
    assert host(devices=[NODE])["Devices"] == [IN_CONTAINER]


def test_devices_in_the_task_config_need_privilege() -> None:
    config = {"devices": [{"host_path": "/dev/fuse"}]}
    with pytest.raises(ConfigRefusedError, match="allow_privileged"):
        host(config, devices=[NODE])
    devices = host(config, DockerPolicy(allow_privileged=True), devices=[NODE])["Devices"]
    assert [device["PathOnHost"] for device in devices] == ["/dev/fuse", "/dev/acme0"]


@pytest.mark.parametrize("enabled", [False, True])
def test_plugin_mounts_ignore_the_host_path_policy(enabled: bool) -> None:
    policy = DockerPolicy(volumes=VolumesPolicy(enabled=enabled))
    mount = TaskMount(host_path="/opt/acme", task_path="/usr/lib/acme", read_only=True)
    assert host(policy=policy, mounts=[mount])["Mounts"] == [
        {"Type": "bind", "Source": "/opt/acme", "Target": "/usr/lib/acme", "ReadOnly": True}
    ]


def test_a_task_with_nvidia_gpus_runs_under_nvidias_runtime() -> None:
    gpus = {"NVIDIA_VISIBLE_DEVICES": "GPU-1"}
    assert host(device_env=gpus)["Runtime"] == "nvidia"
    assert host(policy=DockerPolicy(nvidia_runtime="nv"), device_env=gpus)["Runtime"] == "nv"
    assert host({"runtime": "runc"}, device_env=gpus)["Runtime"] == "runc"
    # The variable alone, from the job, gives no GPU.
    assert "Runtime" not in host(env=gpus)
