"""Probe every dependency of a client, kill the hung ones that can be restarted, and describe the node accordingly."""

import asyncio
from collections.abc import Callable, Iterable
from typing import NoReturn

from msgspec.structs import replace

from nomadpy.agent.dependencies.base import Dependency, HasDependencies, Reading
from nomadpy.agent.dependencies.history import History
from nomadpy.models.nodes.dependencies import ALLOCATIONS, FAILED, DependencyFailure, attribute_of
from nomadpy.models.nodes.node import DEPENDENCIES_ATTRIBUTE, PRESSURE_ATTRIBUTE, Node, pressure_of
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.event_loop.ticks import next_tick

log = logs.get(__name__)

RETRY_S = 2.0
"""The time between probes while they fail."""
PROBE_LIMIT_S = 45.0
"""The timeout for a probe whose own timeouts do not end it."""
KILL_AFTER_S = 30.0
"""How long a process may hang. An overloaded host can stall one for several seconds."""


class DependencyMonitor:
    """Components add their dependencies before `run`. changed: called when `failures` changes."""

    def __init__(self, clock: Clock, changed: Callable[[], None]) -> None:
        self._clock = clock
        self._changed = changed
        self._dependencies: list[Dependency] = []
        self._failures: dict[str, DependencyFailure] = {}

    def add(self, *dependencies: Dependency) -> None:
        """Monitor these dependencies."""
        self._dependencies += dependencies

    def add_from(self, components: Iterable[object]) -> None:
        """Monitor the dependencies of those components that have any."""
        for component in components:
            if isinstance(component, HasDependencies):
                self.add(*component.dependencies())

    @property
    def failures(self) -> list[DependencyFailure]:
        """The failures to report, by name."""
        return [self._failures[name] for name in sorted(self._failures)]

    def report(self) -> str:
        """Return the value of the node attribute, or ""."""
        return attribute_of(self.failures).get(DEPENDENCIES_ATTRIBUTE, "")

    def describe(self, node: Node) -> Node:
        """Add the failures to a node, and keep the work that they would break from being placed there."""
        if not self._failures:
            return node
        node = replace(node, attributes={**(node.attributes or {}), **attribute_of(self.failures)})
        for failure in self.failures:
            for driver in failure.drivers if failure.is_current else ():
                node = _with_unhealthy_driver(node, driver, failure.summary)
            if failure.stage == FAILED and ALLOCATIONS in failure.scopes:
                pressure = ", ".join(filter(None, (pressure_of(node), failure.summary)))
                attributes = {**(node.attributes or {}), PRESSURE_ATTRIBUTE: pressure}
                node = replace(node, attributes=attributes)
        return node

    async def run(self) -> None:
        """Monitor until canceled."""
        async with asyncio.TaskGroup() as group:
            for dependency in self._dependencies:
                group.create_task(self._monitor(dependency), name=f"dependency {dependency.name}")

    async def _monitor(self, dependency: Dependency) -> NoReturn:
        history, reading = History(dependency), Reading()
        killed_s = float("-inf")
        while True:
            await (asyncio.sleep(RETRY_S) if reading.problem else next_tick(dependency.interval_s))
            started_s = self._clock.monotonic()
            reading = await _probe(dependency, reading)
            now_s = self._clock.monotonic()
            history.record(reading, started_s, now_s)
            self._update(dependency.name, history.failure(now_s))
            hung_s = min(history.down_s(now_s), now_s - killed_s) if reading.is_hung else 0.0
            if dependency.kill is not None and hung_s >= KILL_AFTER_S:
                log.error("killing a hung dependency", dependency=dependency.name)
                killed_s = now_s
                await dependency.kill()

    def _update(self, name: str, failure: DependencyFailure | None) -> None:
        if failure == self._failures.get(name):
            return
        if failure is None:
            log.info("dependency has recovered", dependency=name)
            del self._failures[name]
        else:
            log.warning(
                "dependency problem",
                dependency=name,
                stage=failure.stage,
                problem=failure.summary,
                error=failure.detail,
            )
            self._failures[name] = failure
        self._changed()


async def _probe(dependency: Dependency, previous: Reading) -> Reading:
    """A probe that hangs or raises is no evidence that the dependency works."""
    try:
        async with asyncio.timeout(PROBE_LIMIT_S):
            return await dependency.probe()
    except TimeoutError:
        detail = f"the probe timed out after {PROBE_LIMIT_S:g}s"
    except Exception as error:
        log.exception("dependency probe failed", dependency=dependency.name)
        detail = repr(error)
    problem = f"{dependency.title} cannot be checked"
    return Reading(problem=problem, detail=detail, exits=previous.exits)


def _with_unhealthy_driver(node: Node, name: str, description: str) -> Node:
    drivers = dict(node.drivers or {})
    if name in drivers:
        drivers[name] = replace(
            drivers[name], detected=True, healthy=False, health_description=description
        )
    attributes = dict(node.attributes or {})
    attributes.pop(f"driver.{name}", None)
    return replace(node, drivers=drivers, attributes=attributes)
