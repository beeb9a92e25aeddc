"""Which plugin containers get the host's /dev. tests/e2e/csi_container_checks.py runs them."""

from types import SimpleNamespace

import msgspec
import pytest

from nomadpy.agent.csi.hooks import _needs_host_devices
from nomadpy.models.jobs.task import Task

NO_VARIABLES = SimpleNamespace(resolve=lambda text: text, resolve_all=lambda value: value)


@pytest.mark.parametrize(
    ("config", "destination", "expected"),
    [
        ({}, "/data", True),
        ({"volumes": ["/dev:/host/dev", 3], "mount": 3}, "/data", True),
        ({"privileged": False}, "/data", False),
        ({"volumes": ["/dev:/dev/:rw"]}, "/data", False),
        ({"mount": [{"target": "/dev"}]}, "/data", False),
        ({"mounts": {"target": "/dev"}}, "/data", False),
        ({}, "/dev", False),
    ],
)
def test_a_privileged_plugin_gets_dev_unless_its_job_mounts_it(config, destination, expected):
    task = {
        "Config": {"privileged": True, **config},
        "VolumeMounts": [{"Destination": destination}],
    }
    assert _needs_host_devices(msgspec.convert(task, Task), NO_VARIABLES) is expected
