"""Bugs in third-party drivers do not affect the agent."""

import sys
import types
from importlib.metadata import EntryPoint
from typing import Any

import pytest

from nomadpy.agent.drivers import third_party
from nomadpy.agent.drivers.base import (
    Driver,
    DriverError,
    DriverFingerprint,
    ExitResult,
    HasOwnFiles,
    Started,
    TaskConfig,
    TaskHandle,
    TaskNotFoundError,
    TaskPaths,
)
from nomadpy.agent.drivers.plugin import TaskDriver

TASK = TaskConfig(
    id="a/t",
    alloc_id="a",
    task="t",
    namespace="default",
    job_id="j",
    group="g",
    paths=TaskPaths(alloc="/a", task="/t", local="/l", secrets="/s", logs="/a/logs"),
)


class Plain(TaskDriver):
    """A driver whose results come from its config."""

    host_keys = frozenset({"file"})

    def __init__(self, name: str, config: dict[str, Any]) -> None:
        super().__init__(name, config)
        if "refuse" in config:
            raise ValueError(config["refuse"])

    def seen(self, paths: TaskPaths) -> TaskPaths:
        return paths

    async def start(self, task: TaskConfig) -> Started:
        outcome = self.config.get("start")
        if isinstance(outcome, BaseException):
            raise outcome
        return outcome  # type: ignore[no-any-return]

    async def recover(self, handle: TaskHandle, task: TaskConfig) -> None:
        raise TaskNotFoundError("it is gone")

    async def wait(self, task_id: str) -> ExitResult:
        return ExitResult()

    async def stop(self, task_id: str, *, signal: str, timeout_s: float) -> None:
        sys.exit("enough")


@pytest.fixture
def module(monkeypatch: pytest.MonkeyPatch) -> types.ModuleType:
    """An importable module with the driver."""
    driver_module = types.ModuleType("plain_driver")
    driver_module.Plain = Plain  # type: ignore[attr-defined]
    driver_module.other = "no class"  # type: ignore[attr-defined]
    monkeypatch.setitem(sys.modules, "plain_driver", driver_module)
    return driver_module


def offered(value: str, name: str = "plain") -> EntryPoint:
    return EntryPoint(name=name, value=value, group=third_party.GROUP)


def load(config: dict[str, Any], *values: str) -> Driver:
    entries = [offered(value) for value in values or ("plain_driver:Plain",)]
    return third_party.load({"plain": config}, {"docker"}, offered=entries)["plain"]


@pytest.mark.usefixtures("module")
async def test_a_driver_gets_its_name_and_its_plugin_block() -> None:
    driver = load({"speed": 3})
    assert isinstance(driver, Plain)
    assert (driver.name, driver.config) == ("plain", {"speed": 3})
    assert (await driver.fingerprint()).healthy
    # Methods beyond the base class are visible in every Python version.
    assert isinstance(driver, HasOwnFiles)


@pytest.mark.usefixtures("module")
@pytest.mark.parametrize(
    ("value", "config", "reason"),
    [
        ("no_such_package:X", {}, "No module named 'no_such_package'"),
        ("plain_driver:Missing", {}, "has no attribute 'Missing'"),
        ("plain_driver:other", {}, "not a subclass of nomadpy.agent.drivers.plugin.TaskDriver"),
        ("plain_driver:Plain", {"refuse": "speed must be a number"}, "speed must be a number"),
    ],
)
async def test_a_load_failure_appears_in_the_fingerprint(
    value: str, config: dict[str, Any], reason: str
) -> None:
    driver = load(config, value)
    fingerprint = await driver.fingerprint()
    assert (fingerprint.detected, fingerprint.healthy) == (False, False)
    assert reason in fingerprint.description
    assert value in fingerprint.description
    with pytest.raises(DriverError, match="cannot be loaded on this node"):
        await driver.start(TASK)


@pytest.mark.usefixtures("module")
@pytest.mark.parametrize(
    ("outcome", "reason"),
    [
        (KeyError("shelf"), r"driver 'plain' failed unexpectedly in start: KeyError\('shelf'\)"),
        (SystemExit(3), r"failed unexpectedly in start: SystemExit\(3\)"),
        (None, "returned None, expected Started"),
        (
            Started(handle=TaskHandle(driver="plain", task_id="a/t", state={"x": object()})),
            "failed unexpectedly in start: TypeError",
        ),
    ],
)
async def test_driver_exceptions_and_invalid_results_become_task_errors(
    outcome: object, reason: str
) -> None:
    driver = load({"start": outcome})
    with pytest.raises(DriverError, match=reason):
        await driver.start(TASK)
    with pytest.raises(DriverError, match="failed unexpectedly in stop: SystemExit"):
        await driver.stop("a/t", signal="", timeout_s=1)


@pytest.mark.usefixtures("module")
async def test_known_errors_pass_through_unchanged() -> None:
    driver = load({"start": DriverError("no capacity", recoverable=True)})
    with pytest.raises(DriverError, match=r"^no capacity$") as caught:
        await driver.start(TASK)
    assert caught.value.recoverable
    with pytest.raises(TaskNotFoundError, match="it is gone"):
        await driver.recover(TaskHandle(driver="plain", task_id="a/t"), TASK)


@pytest.mark.usefixtures("module")
async def test_driver_names_cannot_be_registered_twice() -> None:
    entries = [
        offered("plain_driver:Plain", "docker"),
        offered("plain_driver:Plain"),
        offered("plain_driver:other"),
    ]
    drivers = third_party.load({}, {"docker"}, offered=entries)
    assert list(drivers) == ["plain"]
    assert isinstance(drivers["plain"], Plain)
    assert (await drivers["plain"].fingerprint()) == DriverFingerprint(
        detected=True, healthy=True, description="Healthy"
    )
