"""A probe that times out on a busy host is retried, and never becomes a permanent or empty error."""

import asyncio
import os
import shutil

import pytest

from nomadpy.agent.drivers.base import PROBE_TIMED_OUT, DriverError
from nomadpy.agent.drivers.exec import ExecDriver, ExecPolicy
from nomadpy.agent.drivers.isolation import oci_runtime
from nomadpy.agent.drivers.mock import MockDriver
from nomadpy.agent.drivers.registry import Drivers
from nomadpy.agent.fingerprint.drivers import infos
from nomadpy.agent.network import plugins
from nomadpy.agent.node.registration import Registration
from nomadpy.models.nodes.node import Node
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SeededEntropy
from tests.support.agent.plain_tasks import make_task


def slow_at_first(path, program):
    """A wrapper for `program` whose first call hangs."""
    path.write_text(
        f'#!/bin/sh\nif mkdir {path}.called 2> /dev/null; then exec sleep 60; fi\nexec {program} "$@"\n'
    )
    path.chmod(0o755)


async def test_a_slow_driver_is_probed_again_soon_and_with_more_time():
    class SlowDriver(MockDriver):
        async def fingerprint(self):
            await asyncio.sleep(20)
            return await super().fingerprint()

    clock = SystemClock()
    drivers = Drivers({"slow": SlowDriver(clock)})

    async def fingerprint():
        return Node(drivers=infos(await drivers.fingerprint_all(), 0))

    registration = Registration(None, fingerprint, lambda n: n, clock, SeededEntropy(1), region="r")
    await registration.fingerprint_host()
    assert registration.node.drivers["slow"].health_description == PROBE_TIMED_OUT
    with pytest.raises(TimeoutError):
        # Virtual time, and less than the usual interval of 60 seconds.
        await asyncio.wait_for(registration._refresh_periodically(), 30)
    assert registration.node.drivers["slow"].healthy


@pytest.mark.real_time
async def test_a_runc_probe_that_times_out_is_retried(tmp_path, monkeypatch):
    slow_at_first(tmp_path / "runc", shutil.which("runc"))
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(oci_runtime, "PROBE_TIMEOUT_S", 3.0)
    assert await oci_runtime.find_runtime("nomad.slice") == str(tmp_path / "runc")


@pytest.mark.real_time
async def test_a_start_whose_probes_all_time_out_is_recoverable(tmp_path, monkeypatch):
    runc = tmp_path / "slow-runc"
    runc.write_text("#!/bin/sh\nexec sleep 60\n")
    runc.chmod(0o755)
    monkeypatch.setattr(oci_runtime, "RUNTIMES", (str(runc),))
    monkeypatch.setattr(oci_runtime, "PROBE_TIMEOUT_S", 0.05)
    with pytest.raises(DriverError, match=r"did not run a test container within 0\.05 s") as raised:
        await ExecDriver(SystemClock(), ExecPolicy()).start(make_task(tmp_path, "true"))
    assert raised.value.recoverable


@pytest.mark.needs_root
def test_a_cni_plugin_that_was_slow_once_is_found_by_the_next_fingerprint(tmp_path, monkeypatch):
    slow_at_first(tmp_path / "bridge", "/usr/lib/cni/bridge")
    cni_plugins = plugins.Plugins([str(tmp_path)])
    with monkeypatch.context() as patch:
        patch.setattr(plugins, "_VERSION_TIMEOUT_S", 0.5)
        assert cni_plugins.versions() == {}
    assert list(cni_plugins.versions()) == ["bridge"]
