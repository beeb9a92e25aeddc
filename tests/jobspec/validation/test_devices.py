"""Validation of device shares and NUMA placement."""

from typing import Any

import msgspec
import pytest

from nomadpy.jobspec.canonical.canonicalize import canonicalize
from nomadpy.jobspec.parsing.parse import parse
from nomadpy.jobspec.validation.error_list import format_errors
from nomadpy.jobspec.validation.job import validate
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.resources import RequestedDevice
from nomadpy.runtime.errors import InvalidRequestError
from tests.support.job_recordings import complete, small_job


def job(*devices: dict[str, Any], **resources: Any) -> Job:
    return complete(small_job(task={"Resources": {"Devices": list(devices), **resources}}))


def errors_of(*devices: dict[str, Any], **resources: Any) -> str:
    return format_errors(validate(job(*devices, **resources)))


def device_of(source_job: Job) -> RequestedDevice:
    (group,) = source_job.task_groups or []
    (task,) = group.tasks or []
    assert task.resources is not None
    (device,) = task.resources.devices or []
    return device


@pytest.mark.parametrize("share", [1, 250, 999, 1000])
def test_a_share_is_thousandths_of_one_device(share: int) -> None:
    assert validate(job({"Name": "gpu", "Share": share})) == []
    assert validate(job({"Name": "gpu", "Share": share, "Count": 1})) == []


@pytest.mark.parametrize("share", [0, -1, -500, 1001, 2**40])
def test_share_out_of_range_is_rejected(share: int) -> None:
    message = "device share must be between 1 and 1000 (thousandths of a device)"
    assert message in errors_of({"Name": "gpu", "Share": share})


def test_a_share_can_apply_to_several_devices() -> None:
    assert validate(job({"Name": "gpu", "Share": 500, "Count": 2})) == []


@pytest.mark.parametrize("share", ["half", 0.5, True, [500]])
def test_share_must_be_an_integer(share: Any) -> None:
    body = {"Name": "gpu", "Share": share}
    raw = small_job(task={"Resources": {"Devices": [body]}})
    with pytest.raises(InvalidRequestError):
        parse(msgspec.json.encode({"Job": raw}).decode(), name="job.json")


def test_job_file_and_api_shares_match() -> None:
    text = """
ID: train
Type: batch
TaskGroups:
  - Name: train
    Tasks:
      - Name: train
        Driver: raw_exec
        Config: {command: /bin/true}
        Resources:
          Devices:
            - {Name: nvidia/gpu, Share: 500}
"""
    parsed = canonicalize(parse(text, name="job.yaml"), region="global")
    assert validate(parsed) == []
    assert device_of(parsed) == RequestedDevice(name="nvidia/gpu", count=1, share=500)


def test_share_is_serialized_only_when_set() -> None:
    shared, exclusive = job({"Name": "gpu", "Share": 500}), job({"Name": "gpu"})
    wire = msgspec.to_builtins(device_of(shared))
    assert wire["Share"] == 500
    assert msgspec.convert(wire, RequestedDevice) == device_of(shared)
    assert "Share" not in msgspec.to_builtins(device_of(exclusive))
    for variant in (shared, exclusive):
        assert msgspec.json.decode(msgspec.json.encode(variant), type=Job) == variant


@pytest.mark.parametrize("affinity", ["prefer", "require"])
def test_devices_can_request_the_numa_node_of_the_cores(affinity: str) -> None:
    new_job = job(
        {"Name": "nvidia/gpu"},
        {"Name": "fpga"},
        Cores=2,
        NUMA={"Affinity": affinity, "Devices": ["nvidia/gpu"]},
    )
    assert validate(new_job) == []


@pytest.mark.parametrize(
    ("numa", "message"),
    [
        ({"Affinity": "always"}, "numa affinity must be one of none, prefer, or require"),
        (
            {"Devices": ["gpu"]},
            "numa affinity must be prefer or require when numa devices are specified",
        ),
        (
            {"Affinity": "none", "Devices": ["gpu"]},
            "numa affinity must be prefer or require when numa devices are specified",
        ),
        (
            {"Affinity": "require", "Devices": ["nvidia/gpu"]},
            'numa device "nvidia/gpu" is not one of the devices that the task requests',
        ),
        (
            {"Affinity": "prefer", "Devices": ["gpu", "fpga"]},
            'numa device "fpga" is not one of the devices that the task requests',
        ),
    ],
)
def test_invalid_numa_devices_are_rejected(numa: dict[str, Any], message: str) -> None:
    assert message in errors_of({"Name": "gpu"}, Cores=1, NUMA=numa)
