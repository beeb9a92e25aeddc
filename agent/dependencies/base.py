"""How a component describes a dependency to the monitor."""

from collections.abc import Awaitable, Callable
from typing import Protocol, runtime_checkable

import msgspec


class Reading(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one probe. The default is that of a dependency that works, or that nothing needs.

    problem: a clause that names the dependency and that every team may read, such as "Docker is not responding".
    detail: the error, for operators. is_hung: it runs, but does not respond. alloc_ids: those whose state is unknown.
    exits: a counter that rises with every unexpected exit, which shows those that come and go between two probes.
    """

    problem: str = ""
    detail: str = ""
    is_hung: bool = False
    alloc_ids: tuple[str, ...] = ()
    exits: int = 0


class Dependency(msgspec.Struct, frozen=True, kw_only=True):
    """Something that a client needs. For `drivers` and `scopes`, see models/nodes/dependencies.py.

    name: unique on the node. title: how a sentence refers to it. fix: the operator's next step.
    probe: applies its own timeouts, and reports errors in its result. kill: ends a hung process, which its owner restarts.
    is_ours: only the agent starts and stops it, so even one exit is worth an alert. verb: what it does in a crash loop.
    """

    name: str
    title: str
    fix: str
    probe: Callable[[], Awaitable[Reading]]
    kill: Callable[[], Awaitable[None]] | None = None
    is_ours: bool = False
    verb: str = "exiting"
    interval_s: float = 10.0
    drivers: tuple[str, ...] = ()
    scopes: tuple[str, ...] = ()


@runtime_checkable
class HasDependencies(Protocol):
    """A driver or another component with dependencies of its own."""

    def dependencies(self) -> list[Dependency]:
        """Return them. This is called once."""
        ...
