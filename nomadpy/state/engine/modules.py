"""State modules, and the schema that combines them.

The core and each feature declare their part of the replicated state as a `StateModule`. A store is created from a `Schema`,
and each of its snapshots and transactions refers to it, so the core calls a feature without importing it.

Every hook runs on every server while an entry is applied. It must be pure, and changing its effect needs a new log format.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields
from types import ModuleType
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, get_type_hints

from nomadpy.models.cluster.restarts import AnnouncedRestart
from nomadpy.models.frameworks.framework import FrameworkTask
from nomadpy.models.jobs.run import StoredRun
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.node import Node
from nomadpy.models.scheduling.plan import Plan
from nomadpy.state.engine.changes import Change
from nomadpy.state.engine.table import Amounts, Table, TableSpec
from nomadpy.state.schema import RESTORED

if TYPE_CHECKING:
    from nomadpy.state.engine.snapshot import Snapshot
    from nomadpy.state.engine.transaction import Transaction
    from nomadpy.state.reads import Reads

type Handler = Callable[[Transaction, Any], object]
"""Applies a command, and returns its result. The annotation of the second parameter names the command."""

type Follower = Callable[[Transaction, list[Change], list[ServiceRegistration]], None]
"""Takes a transaction's changes, and the service registrations that were removed because of them."""

type Tables = dict[str, Table[Any, Any]]

type TimeRule = Callable[[Any, int], Any]
"""Takes a value and the current time. Returns the same object if it needs no change. See tables/future_times.py."""


class Holds(Protocol):
    """Which service instances a gate keeps from getting requests, in one state."""

    def may_withhold(self, namespace: str, job_id: str) -> bool:
        """Whether any instance of a job can be withheld."""
        ...

    def withholds(self, row: ServiceRegistration) -> bool:
        """Whether an instance must get no requests."""
        ...


class InstanceGate(NamedTuple):
    """Keeps new service instances from getting requests while old ones serve. See tables/withholding.py."""

    table: TableSpec[Any, Any]
    """The table that decides."""
    affected_by: Callable[[Transaction, Change], Iterable[ServiceRegistration]]
    """Returns the instances that a change to that table can affect."""
    holds: Callable[[Reads], Holds]


@dataclass(frozen=True, kw_only=True, slots=True)
class Hooks:
    """How a module takes part in other modules' writes. Hooks of one kind are called in the order of the modules."""

    # Before each commit
    instance_gates: tuple[InstanceGate, ...] = ()
    followers: tuple[Follower, ...] = ()
    """Each writes derived rows. They are skipped if an entry changes only plain tables."""

    # When the core writes or deletes a row
    on_job_change: tuple[Callable[[Transaction, str, str], None], ...] = ()
    """Each takes the namespace and ID of a job that was registered or purged."""
    on_node_delete: tuple[Callable[[Transaction, str, bool], None], ...] = ()
    """Each takes a node's ID, and whether it left after all of its allocations had ended."""
    on_pool_delete: tuple[Callable[[Transaction, str], None], ...] = ()
    on_volume_delete: tuple[Callable[[Transaction, HostVolume], None], ...] = ()
    on_namespace_delete: tuple[Callable[[Transaction, str], None], ...] = ()
    """Each deletes the rows that a later namespace with the same name must not inherit."""
    on_launch: tuple[Callable[[Transaction, FrameworkTask], None], ...] = ()
    """Each takes a task of another scheduler's plan, after its allocation is stored."""
    on_jobless_cancel: tuple[Callable[[Transaction, StoredRun], None], ...] = ()
    """Each takes a canceled run that has no job of its own to stop."""
    on_jobless_release: tuple[Callable[[Transaction, tuple[str, str]], None], ...] = ()
    """Each takes a job whose held runs have joined its queue, and have no jobs of their own."""

    # Questions that the core asks
    launch_refusals: tuple[Callable[[Reads, Plan], str], ...] = ()
    """Each returns why another scheduler's plan cannot be launched, or ""."""
    namespace_refusals: tuple[Callable[[Reads, str], str], ...] = ()
    """Each returns why a namespace cannot be deleted, or ""."""
    quota_usage: tuple[Callable[[Reads, str], Amounts], ...] = ()
    """Each returns what a namespace uses, by the names in models/quotas/usage.py."""
    node_data: tuple[Callable[[Reads, Node], bool], ...] = ()
    """Each returns whether a node has the only copy of some data."""
    expected_absences: tuple[Callable[[Reads], Iterable[AnnouncedRestart]], ...] = ()
    """Each returns periods that count as announced restarts. They may have ended."""

    # Snapshots. Restore hooks take the running state and the restored one.
    kept_tables: tuple[Callable[[Snapshot, Snapshot], Tables], ...] = ()
    """Each returns tables that replace the snapshot's, before it is migrated."""
    after_restore: tuple[Callable[[Snapshot, Snapshot], Snapshot], ...] = ()
    """Each returns the migrated state with what must not go back in time."""
    redactions: tuple[tuple[TableSpec[Any, Any], Callable[[Any], Any]], ...] = ()
    """Each removes the secrets from a table's rows, for a snapshot that is shared."""


@dataclass(frozen=True, kw_only=True, slots=True)
class StateModule:
    """The tables, commands and hooks of the core or of one feature."""

    tables: Sequence[TableSpec[Any, Any]] = ()
    handlers: Sequence[Handler] = ()
    """One for each of the module's commands."""
    time_rules: Mapping[TableSpec[Any, Any], TimeRule] = field(default_factory=dict)
    migrations: Sequence[tuple[int, Callable[[Transaction], None]]] = ()
    """Each runs when the log reaches its format, and when a snapshot from before that format is restored."""
    hooks: Hooks = Hooks()


class Schema:
    """Everything that the servers of a cluster store and apply."""

    def __init__(self, *modules: StateModule) -> None:
        """Raises ValueError if two modules declare the same table or command."""
        specs = [spec for module in modules for spec in module.tables]
        self.tables = _unique("table", ((spec.name, spec) for spec in specs))
        self.first_indexes = {
            **{spec.name: spec.first_index for spec in specs},
            # A table that the API can list but that is always empty. Its index is 1, as on a new server.
            "scaling_policies": 1,
            RESTORED: 0,
        }
        self.plain_data = frozenset(spec.name for spec in specs if spec.is_plain)
        handlers = (handler for module in modules for handler in module.handlers)
        self.handlers = _unique("command", ((_command_of(run), run) for run in handlers))
        self.time_rules = {
            spec: rule for module in modules for spec, rule in module.time_rules.items()
        }
        self.migrations = sorted(
            (step for module in modules for step in module.migrations), key=lambda step: step[0]
        )
        self.hooks = Hooks(
            **{
                kind.name: sum((getattr(module.hooks, kind.name) for module in modules), ())
                for kind in fields(Hooks)
            }
        )


def tables_in(module: ModuleType) -> list[TableSpec[Any, Any]]:
    """Return the tables that a Python module declares."""
    return [value for value in vars(module).values() if isinstance(value, TableSpec)]


def handlers_in(*modules: ModuleType) -> list[Handler]:
    """Return the `apply_*` functions that these Python modules define."""
    return [
        function
        for module in modules
        for name, function in vars(module).items()
        if name.startswith("apply_") and function.__module__ == module.__name__
    ]


def _command_of(handler: Handler) -> type:
    command: type = list(get_type_hints(handler).values())[1]
    return command


def _unique[K, V](noun: str, items: Iterable[tuple[K, V]]) -> dict[K, V]:
    result: dict[K, V] = {}
    for key, value in items:
        if key in result:
            raise ValueError(f"the {noun} {key} is declared twice")
        result[key] = value
    return result
