"""Load third-party drivers and isolate the agent from their bugs.

If a package fails to import or rejects its configuration, its driver is reported as undetected, with the reason.
Exceptions and return values of the wrong type become a DriverError that names the driver.
"""

import functools
import inspect
from collections.abc import AsyncIterator, Callable, Container, Iterable, Mapping
from importlib import metadata
from typing import Any

import msgspec

from nomadpy.agent.drivers.base import (
    Driver,
    DriverError,
    DriverFingerprint,
    ExitResult,
    Started,
    TaskConfig,
    TaskHandle,
)
from nomadpy.agent.drivers.plugin import TaskDriver
from nomadpy.models.nodes.stats import ResourceUsage
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError

log = logs.get(__name__)

GROUP = "nomadpy.drivers"
# Driver methods and their return types; None if the result is ignored.
_RETURN_TYPES: dict[str, Any] = {
    "fingerprint": DriverFingerprint,
    "start": Started,
    "recover": None,
    "wait": ExitResult,
    "stop": None,
    "signal": None,
    "destroy": None,
    "stats": ResourceUsage,
    "usage": None,
    "close": None,
    "end_strays": int,
    "validate": list,
    "seen": None,
    "ports_inside": dict,
    "inherited": dict,
}
_STREAMS = ("exec", "notices")
# sys.exit() in a driver would stop the agent.
_ERRORS = (Exception, SystemExit)


def load(
    plugins: Mapping[str, Mapping[str, Any]],
    taken: Container[str],
    *,
    offered: Iterable[metadata.EntryPoint] | None = None,
) -> dict[str, Driver]:
    """Load third-party drivers by name. plugins: their configurations. taken: reserved names.

    offered: the entry points; None uses the installed ones. Blocks while importing the packages.
    """
    drivers: dict[str, Driver] = {}
    for entry in metadata.entry_points(group=GROUP) if offered is None else offered:
        if entry.name in taken or entry.name in drivers:
            log.warning("duplicate driver name", driver=entry.name, value=entry.value)
            continue
        try:
            drivers[entry.name] = _instantiate(entry, dict(plugins.get(entry.name, {})))
        except _ERRORS as error:
            log.warning("failed to load driver", driver=entry.name, error=repr(error))
            drivers[entry.name] = UnusableDriver(entry.name, f"{entry.value}: {error!r}")
    return drivers


def _instantiate(entry: metadata.EntryPoint, config: dict[str, Any]) -> Driver:
    driver_class = entry.load()
    if not (inspect.isclass(driver_class) and issubclass(driver_class, TaskDriver)):
        raise TypeError("not a subclass of nomadpy.agent.drivers.plugin.TaskDriver")
    guards = {
        name: _guard(getattr(driver_class, name), name)
        for name in _RETURN_TYPES
        if hasattr(driver_class, name)
    }
    guards |= {
        name: _guard_stream(getattr(driver_class, name))
        for name in _STREAMS
        if hasattr(driver_class, name)
    }
    # Subclass rather than wrap, so that isinstance still sees the driver's optional interfaces.
    driver: Driver = type(driver_class.__name__, (driver_class,), guards)(entry.name, config)
    return driver


def _guard(method: Callable[..., Any], name: str) -> Callable[..., Any]:
    if inspect.iscoroutinefunction(method):

        @functools.wraps(method)
        async def guarded(self: TaskDriver, *arguments: Any, **kwargs: Any) -> Any:
            try:
                return _checked(name, await method(self, *arguments, **kwargs))
            except NomadError:
                raise
            except _ERRORS as error:
                raise _wrap_error(self, name, error) from error

        return guarded

    @functools.wraps(method)
    def guarded_call(self: TaskDriver, *arguments: Any, **kwargs: Any) -> Any:
        try:
            return _checked(name, method(self, *arguments, **kwargs))
        except NomadError:
            raise
        except _ERRORS as error:
            raise _wrap_error(self, name, error) from error

    return guarded_call


def _guard_stream(method: Callable[..., AsyncIterator[Any]]) -> Callable[..., AsyncIterator[Any]]:
    @functools.wraps(method)
    async def guarded(self: TaskDriver, *arguments: Any, **kwargs: Any) -> AsyncIterator[Any]:
        try:
            async for item in method(self, *arguments, **kwargs):
                yield item
        except NomadError:
            raise
        except _ERRORS as error:
            raise _wrap_error(self, method.__name__, error) from error

    return guarded


def _checked(name: str, result: Any) -> Any:
    expected = _RETURN_TYPES[name]
    if expected is not None and not isinstance(result, expected):
        raise TypeError(f"returned {result!r}, expected {expected.__name__}")
    if isinstance(result, Started):
        # The handle must be serializable, or the task would be lost when the agent restarts.
        msgspec.json.encode(result.handle.state)
    return result


def _wrap_error(driver: TaskDriver, name: str, error: BaseException) -> DriverError:
    log.warning(
        "unexpected error in third-party driver", driver=driver.name, step=name, error=repr(error)
    )
    return DriverError(f"driver {driver.name!r} failed unexpectedly in {name}: {error!r}")


class UnusableDriver(TaskDriver):
    """A placeholder for a driver that failed to load, which reports the reason."""

    def __init__(self, name: str, reason: str) -> None:
        super().__init__(name, {})
        self._reason = reason

    async def fingerprint(self) -> DriverFingerprint:
        """Report the driver as undetected."""
        return DriverFingerprint(detected=False, healthy=False, description=self._reason)

    async def start(self, task: TaskConfig) -> Started:  # noqa: ARG002
        """Always raises."""
        raise self._load_error()

    async def recover(self, handle: TaskHandle, task: TaskConfig) -> None:  # noqa: ARG002
        """Always raises, because the task's state cannot be determined."""
        raise self._load_error()

    async def wait(self, task_id: str) -> ExitResult:  # noqa: ARG002
        """Always raises."""
        raise self._load_error()

    async def stop(self, task_id: str, *, signal: str, timeout_s: float) -> None:  # noqa: ARG002
        """Always raises."""
        raise self._load_error()

    def _load_error(self) -> DriverError:
        return DriverError(f"driver {self.name!r} cannot be loaded on this node: {self._reason}")
