"""Copies objects in dependency order and records each outcome.

No state is kept between runs. Each run compares both clusters, so rerunning completes an interrupted copy.
"""

from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from nomadpy.api_client.errors import ApiError
from nomadpy.migration import access, kinds
from nomadpy.migration.jobs import Jobs
from nomadpy.migration.kinds import Item, Kind, NotTakenError, Setting, SkippedError
from nomadpy.migration.scheduler import SchedulerConfig
from nomadpy.migration.vault import VaultPolicies, VaultSecrets
from nomadpy.migration.vault_source import DeniedError

KINDS: tuple[type[Kind], ...] = (
    SchedulerConfig,
    kinds.NodePools,
    kinds.Quotas,
    kinds.Namespaces,
    kinds.Policies,
    kinds.Roles,
    access.Tokens,
    access.AuthMethods,
    access.BindingRules,
    kinds.Variables,
    VaultSecrets,
    VaultPolicies,
    kinds.HostVolumes,
    kinds.CsiVolumes,
    Jobs,
)
NOT_TAKEN = "not taken"


class Outcome(NamedTuple):
    """A report row. `result` is created, updated, unchanged, skipped, or NOT_TAKEN."""

    kind: str
    namespace: str
    name: str
    result: str
    notes: list[str]
    differences: Sequence[str] = ()
    """How a job will behave differently here. Only a dry run fills it in."""


def copy_all(setting: Setting, namespaces: list[str], only: Collection[str]) -> Iterator[Outcome]:
    """Copy the kinds listed in `only`, or all kinds if it is empty. Raises CliError if a cluster does not respond."""
    for kind in (make(setting) for make in KINDS if not only or make.name in only):
        # Listing all namespaces in one request would silently omit those that the token cannot read.
        for namespace in namespaces if kind.namespaced else [""]:
            try:
                rows = kind.rows(namespace)
            except ApiError as error:
                yield Outcome(kind.name, namespace, "*", NOT_TAKEN, [_reason(error)])
                continue
            for row in rows:
                yield copy_item(kind, Item(namespace, row[kind.key], row))


def copy_item(kind: Kind, item: Item) -> Outcome:
    """Copy one object. Raises CliError if a cluster does not respond."""
    try:
        result, notes = _copy(kind, item), item.notes
    except SkippedError as error:
        result, notes = "skipped", [str(error)]
    except (NotTakenError, DeniedError, ApiError) as error:
        result, notes = NOT_TAKEN, [_reason(error)]
    return Outcome(kind.name, item.namespace, item.name, result, notes, item.behavior)


def _copy(kind: Kind, item: Item) -> str:
    item.wanted = kind.read(item)
    item.present = kind.find(item)
    if item.present is not None:
        differences = ", ".join(kind.differences(item, item.present))
        if differences:
            kind.check_replacement(differences)
        item.notes = [f"updated {differences}"] if differences else []
        item.notes += ["started"] if kind.is_due(item) else []
        if not item.notes:
            return "unchanged"
    if kind.setting.dry_run:
        kind.setting.planned[kind.name].add(item.name)
        kind.setting.planned_objects[kind.name, item.namespace, item.name] = item.wanted
    else:
        kind.write(item)
    return "created" if item.present is None else "updated"


def _reason(error: Exception) -> str:
    return " ".join(str(error).split())
