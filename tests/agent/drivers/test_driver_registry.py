"""Building drivers from plugin blocks."""

import asyncio

import pytest

from nomadpy.agent.drivers.base import DriverFingerprint
from nomadpy.agent.drivers.mock import MockDriver
from nomadpy.agent.drivers.registry import Drivers, build
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.errors import ConfigError


async def test_raw_exec_is_off_unless_turned_on() -> None:
    clock = SystemClock()
    for drivers, detected in (
        (build({}, clock), False),
        (build({"raw_exec": {"enabled": True}}, clock), True),
        (build({}, clock, options={"driver.raw_exec.enable": "1"}), True),
    ):
        assert (await drivers["raw_exec"].fingerprint()).detected is detected
        await drivers.close()


async def test_a_driver_that_breaks_or_hangs_is_undetected_and_the_others_are_found() -> None:
    class Broken(MockDriver):
        async def fingerprint(self) -> DriverFingerprint:
            raise RuntimeError("no luck")

    class HangingDriver(MockDriver):
        async def fingerprint(self) -> DriverFingerprint:
            await asyncio.Event().wait()
            raise AssertionError

    clock = SystemClock()
    drivers = Drivers({"a": Broken(clock), "b": HangingDriver(clock), "c": MockDriver(clock)})
    fingerprints = await drivers.fingerprint_all()
    assert (fingerprints["a"].detected, fingerprints["a"].description) == (False, "no luck")
    assert (fingerprints["b"].detected, fingerprints["c"].healthy) == (False, True)
    assert drivers.get("d") is None


async def test_an_invalid_block_is_a_configuration_error() -> None:
    with pytest.raises(ConfigError, match=r'plugin "docker": .*volumes'):
        build({"docker": {"volumes": {"enabled": "perhaps"}}}, SystemClock())
    with pytest.raises(ConfigError, match=r'plugin "docker": gc.image_delay: .*soon'):
        build({"docker": {"gc": {"image_delay": "soon"}}}, SystemClock())
    with pytest.raises(ConfigError, match="unknown key 'enabeld'"):
        build({"raw_exec": {"enabeld": True}}, SystemClock())


async def test_driver_allowlists_and_denylists_apply() -> None:
    clock = SystemClock()
    others = {"exec", "java", "podman", "qemu", "raw_exec"}
    assert set(build({}, clock, mock=True)) == {"docker", "mock_driver", *others}
    assert set(build({}, clock, options={"driver.allowlist": "docker"})) == {"docker"}
    assert set(build({}, clock, options={"driver.denylist": "docker"})) == others
    without_exec = build({}, clock, options={"driver.denylist": "exec"})
    assert set(without_exec) == {"docker", "podman", "raw_exec"}


@pytest.mark.parametrize(
    ("plugin", "block", "error"),
    [
        ("java", {"default_pid_mode": "x"}, "default_pid_mode"),
        ("qemu", {"image_paths": ["images"]}, "absolute"),
        ("nomad-driver-podman", {"recover_stopped": True}, "recover_stopped"),
        ("podman", {"socket_path": "tcp://a"}, "unix://"),
    ],
)
def test_an_invalid_block_of_an_optional_driver_is_rejected(plugin, block, error):
    with pytest.raises(ConfigError, match=error):
        build({plugin: block}, SystemClock())


@pytest.mark.parametrize("option", ["env.denylist", "env.blacklist"])
async def test_denied_variables_of_the_agent_are_withheld_from_tasks(
    monkeypatch: pytest.MonkeyPatch, option: str
) -> None:
    monkeypatch.setenv("DATABASE_DSN", "secret")
    monkeypatch.setenv("COLOR", "blue")
    drivers = build({}, SystemClock(), options={option: "OTHER, DATABASE_DSN"})
    for name in ("raw_exec", "exec", "java", "qemu"):
        inherited = drivers[name].inherited("")
        assert (inherited.get("DATABASE_DSN"), inherited["COLOR"]) == (None, "blue")
    await drivers.close()
