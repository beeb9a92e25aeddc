"""Resolving a task's volume_mount blocks to host directories."""

from typing import Any

import pytest

from nomadpy.agent.drivers.base import TaskVolume
from nomadpy.agent.hooks.base import SetupError
from nomadpy.agent.hooks.volume_mounts import task_volumes, uses
from nomadpy.models.jobs.job import VolumeRequest
from nomadpy.models.jobs.task_blocks import VolumeMount
from nomadpy.models.nodes.node import HostVolumeInfo
from tests.support.agent.agent_world import allocation, task

NODE = {
    "data": HostVolumeInfo(name="data", path="/srv/data"),
    "data[2]": HostVolumeInfo(name="data[2]", path="/srv/data2", id="v2"),
    "fixed": HostVolumeInfo(name="fixed", path="/srv/fixed", read_only=True),
}


def resolve_volume(request: dict[str, Any] | None = None, **mount: Any) -> TaskVolume:
    spec = {"name": "v", "type": "host", "source": "data", **(request or {})}
    volume_mount = VolumeMount(**{"volume": "v", "destination": "/data", **mount})
    task_spec = task(volume_mounts=[volume_mount])
    alloc = allocation(task_spec, number=3, group={"volumes": {"v": VolumeRequest(**spec)}})
    (volume,) = task_volumes(alloc, task_spec, NODE, lambda text: text.replace("${X}", "x"))
    return volume


def test_a_mount_resolves_to_the_host_directory() -> None:
    assert resolve_volume() == TaskVolume(name="data", path="/srv/data", target="/data")


def test_each_allocation_can_have_its_own_volume() -> None:
    assert resolve_volume({"per_alloc": True}).path == "/srv/data2"


@pytest.mark.parametrize(
    ("request_", "mount"),
    [({"read_only": True}, {}), ({}, {"read_only": True}), ({"source": "fixed"}, {})],
)
def test_read_only_at_any_level_applies(request_: dict[str, Any], mount: dict[str, Any]) -> None:
    assert resolve_volume(request_, **mount).read_only
    assert not resolve_volume().read_only


def test_names_are_interpolated_and_propagation_is_kept() -> None:
    volume = resolve_volume(
        destination="/d/${X}", propagation_mode="bidirectional", se_linux_label="z"
    )
    assert (volume.target, volume.propagation, volume.selinux_label) == (
        "/d/x",
        "bidirectional",
        "z",
    )


@pytest.mark.parametrize(
    ("request_", "mount", "message"),
    [
        ({"source": "gone"}, {}, "volume 'gone' is not on this node"),
        ({"per_alloc": True, "source": "fixed"}, {}, r"volume 'fixed\[2\]' is not on this node"),
        ({"type": "csi"}, {}, "volume 'data' is not on this node"),
        ({}, {"volume": "w"}, "volume 'w' is not declared in the group"),
        ({}, {"destination": ""}, "'data': the mount has no destination"),
        ({}, {"propagation_mode": "shared"}, "'data': 'shared' is not a propagation mode"),
    ],
)
def test_invalid_mounts_are_reported(
    request_: dict[str, Any], mount: dict[str, Any], message: str
) -> None:
    with pytest.raises(SetupError, match=message):
        resolve_volume(request_, **mount)


def test_a_volume_is_used_by_the_groups_that_request_it() -> None:
    per_alloc = VolumeRequest(name="v", type="host", source="data", per_alloc=True)
    alloc = allocation(number=3, group={"volumes": {"v": per_alloc}})
    assert uses(alloc, "data[2]")
    assert not uses(alloc, "data")
    assert not uses(allocation(), "data")
