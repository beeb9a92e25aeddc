"""Drivers of other packages: what they do wrong stays theirs."""

from __future__ import annotations

import sys
import types
from importlib.metadata import EntryPoint
from pathlib import Path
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
    """Does as it is told; what it answers is in its config."""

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
    made = types.ModuleType("plain_driver")
    made.Plain = Plain  # type: ignore[attr-defined]
    made.other = "no class"  # type: ignore[attr-defined]
    monkeypatch.setitem(sys.modules, "plain_driver", made)
    return made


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
    # What its class offers beside the base is seen, in every version of Python.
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
async def test_a_driver_that_cannot_be_loaded_is_there_with_the_reason(
    value: str, config: dict[str, Any], reason: str
) -> None:
    driver = load(config, value)
    found = await driver.fingerprint()
    assert (found.detected, found.healthy) == (False, False)
    assert reason in found.description
    assert value in found.description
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
async def test_what_a_driver_raises_or_answers_wrongly_is_an_error_of_the_task(
    outcome: object, reason: str
) -> None:
    driver = load({"start": outcome})
    with pytest.raises(DriverError, match=reason):
        await driver.start(TASK)
    with pytest.raises(DriverError, match="failed unexpectedly in stop: SystemExit"):
        await driver.stop("a/t", signal="", timeout_s=1)


@pytest.mark.usefixtures("module")
async def test_errors_that_the_agent_understands_stay_what_they_are() -> None:
    driver = load({"start": DriverError("no room", recoverable=True)})
    with pytest.raises(DriverError, match=r"^no room$") as caught:
        await driver.start(TASK)
    assert caught.value.recoverable
    with pytest.raises(TaskNotFoundError, match="it is gone"):
        await driver.recover(TaskHandle(driver="plain", task_id="a/t"), TASK)


@pytest.mark.usefixtures("module")
async def test_names_of_other_drivers_are_not_given_twice() -> None:
    entries = [
        offered("plain_driver:Plain", "docker"),
        offered("plain_driver:Plain"),
        offered("plain_driver:other"),
    ]
    found = third_party.load({}, {"docker"}, offered=entries)
    assert list(found) == ["plain"]
    assert isinstance(found["plain"], Plain)
    assert (await found["plain"].fingerprint()) == DriverFingerprint(
        detected=True, healthy=True, description="Healthy"
    )


def test_a_driver_may_import_the_package_by_its_former_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As drivers do that were written for earlier releases."""
    (tmp_path / "former_driver.py").write_text(
        """import agent.drivers.base
from agent.drivers.plugin import TaskDriver
import nomadpy.agent.drivers.base

assert agent.drivers.base is nomadpy.agent.drivers.base
assert agent.drivers.base.__spec__.name == "nomadpy.agent.drivers.base"

class Former(TaskDriver):
    pass
"""
    )
    monkeypatch.syspath_prepend(tmp_path)
    entry = EntryPoint("former", "former_driver:Former", third_party.GROUP)
    assert isinstance(third_party.load({}, (), offered=[entry])["former"], TaskDriver)
