"""Fingerprinting and reserving operator-declared devices."""

from pathlib import Path

import pytest

from nomadpy.agent.devices.base import DeviceError, generic_env, variable_name
from nomadpy.agent.devices.declared import DeclaredDevices, DeclaredInstance, DeclaredPlugin
from nomadpy.agent.drivers.base import TaskDevice, TaskMount
from nomadpy.models.jobs.resources import AllocatedDeviceResource, Attribute

pytestmark = pytest.mark.real_time


def node(path: str, inside: str = "") -> TaskDevice:
    return TaskDevice(host_path=path, task_path=inside or path, permissions="rw")


def allocated_devices(*ids: str, share: int = 0, name: str = "T4") -> AllocatedDeviceResource:
    return AllocatedDeviceResource(
        vendor="acme", type="gpu", name=name, device_ids=list(ids), share=share
    )


def plugin(**changes: object) -> DeclaredPlugin:
    values: dict[str, object] = {
        "vendor": "acme",
        "type": "gpu",
        "name": "T4",
        "instances": [
            DeclaredInstance(id="g1", nodes=[node("/dev/zero", "/dev/acme0")]),
            DeclaredInstance(id="g2", nodes=[node("/dev/full")], pci_bus_id="0000:3b:00.0"),
        ],
        "attributes": {"memory": "16 GiB", "cores": "40", "ecc": "true", "arch": "Turing"},
        "nodes": [node("/dev/null", "/dev/acmectl")],
        "mounts": [TaskMount(host_path="/opt/acme", task_path="/usr/lib/acme", read_only=True)],
        "env": {"ACME_VISIBLE": "${device.ids}", "ACME_SHARE": "${device.share}", "MODE": "x"},
        **changes,
    }
    return DeclaredPlugin([DeclaredDevices(**values)])  # type: ignore[arg-type]


async def test_devices_are_reported_with_typed_attributes_and_their_bus() -> None:
    (group,) = await plugin().fingerprint()
    assert (group.vendor, group.type, group.name) == ("acme", "gpu", "T4")
    assert group.attributes == {
        "memory": Attribute(int_val=16, unit="GiB"),
        "cores": Attribute(int_val=40),
        "ecc": Attribute(bool_val=True),
        "arch": Attribute(string_val="Turing"),
    }
    first, second = group.instances or []
    assert first.healthy
    assert first.locality is None
    assert second.locality is not None
    assert second.locality.pci_bus_id == "0000:3b:00.0"


async def test_a_missing_device_node_is_reported_as_unhealthy(tmp_path: Path) -> None:
    ordinary = tmp_path / "file"
    ordinary.write_text("")
    instances = [
        DeclaredInstance(id="here", nodes=[node("/dev/zero")]),
        DeclaredInstance(id="gone", nodes=[node("/dev/zero"), node(f"{tmp_path}/none")]),
        DeclaredInstance(id="file", nodes=[node(str(ordinary))]),
    ]
    (group,) = await plugin(instances=instances).fingerprint()
    present, missing, file = group.instances or []
    assert present.healthy
    assert not missing.healthy
    assert missing.health_description == f"device node {tmp_path}/none: No such file or directory"
    assert "neither a character nor a block device" in file.health_description


async def test_a_missing_shared_device_node_makes_all_devices_unhealthy(tmp_path: Path) -> None:
    (group,) = await plugin(nodes=[node(f"{tmp_path}/ctl")]).fingerprint()
    assert [device.healthy for device in group.instances or []] == [False, False]


async def test_a_task_gets_only_its_own_and_shared_device_nodes() -> None:
    reservation = await plugin().reserve([allocated_devices("g1", share=250)])
    assert [device.host_path for device in reservation.devices] == ["/dev/null", "/dev/zero"]
    assert reservation.devices[1].task_path == "/dev/acme0"
    assert reservation.mounts[0].task_path == "/usr/lib/acme"
    assert reservation.env == {"ACME_VISIBLE": "g1", "ACME_SHARE": "250", "MODE": "x"}
    both = await plugin().reserve([allocated_devices("g1", "g2")])
    assert both.env["ACME_VISIBLE"] == "g1,g2"
    assert both.env["ACME_SHARE"] == "1000"


async def test_multiple_device_requests_are_merged() -> None:
    twice = [
        allocated_devices("g1", share=250),
        allocated_devices("g2", share=250),
        allocated_devices("g1", share=500),
    ]
    reservation = await plugin().reserve(twice)
    assert reservation.env == {"ACME_VISIBLE": "g1,g2", "ACME_SHARE": "750,250", "MODE": "x"}
    assert generic_env(twice) == {
        "NOMAD_DEVICE_ACME_GPU_T4": "g1,g2",
        "NOMAD_DEVICE_ACME_GPU_T4_SHARE": "750,250",
    }


async def test_two_models_can_share_an_environment_variable() -> None:
    models = [
        DeclaredDevices(
            vendor="acme",
            type="gpu",
            name=name,
            instances=[DeclaredInstance(id=f"{name}-1")],
            env={"ACME_VISIBLE": "${device.ids}", "MODE": name},
        )
        for name in ("T4", "A1")
    ]
    reservation = await DeclaredPlugin(models).reserve(
        [allocated_devices("T4-1"), allocated_devices("A1-1", name="A1")]
    )
    assert reservation.env == {"ACME_VISIBLE": "T4-1,A1-1", "MODE": "A1"}


async def test_undeclared_devices_cannot_be_reserved(tmp_path: Path) -> None:
    with pytest.raises(DeviceError, match="device 'g9' is not declared"):
        await plugin().reserve([allocated_devices("g9")])
    with pytest.raises(DeviceError, match="no acme/gpu/V100 devices"):
        await plugin().reserve([allocated_devices("g1", name="V100")])
    with pytest.raises(DeviceError, match="No such file"):
        await plugin(nodes=[node(f"{tmp_path}/ctl")]).reserve([allocated_devices("g1")])


def test_id_and_share_variables_are_shell_safe() -> None:
    assert (
        variable_name("nvidia", "gpu", "Tesla T4-16GB") == "NOMAD_DEVICE_NVIDIA_GPU_TESLA_T4_16GB"
    )
    assert generic_env(
        [
            allocated_devices("g1", "g2"),
            allocated_devices("g3"),
            allocated_devices("x", share=500, name="A1"),
        ]
    ) == {
        "NOMAD_DEVICE_ACME_GPU_T4": "g1,g2,g3",
        "NOMAD_DEVICE_ACME_GPU_A1": "x",
        "NOMAD_DEVICE_ACME_GPU_A1_SHARE": "500",
    }
    assert generic_env([]) == {}
