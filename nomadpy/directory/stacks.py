"""Plan, deploy and remove a directory's stacks. Functions take a client for the stack's namespace, and raise CliError."""

import dataclasses
import hashlib
from collections.abc import Callable, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.directory.changes import Action, Change
from nomadpy.directory.files import Declaration
from nomadpy.directory.jobs import DEFERRED, submitted_index, with_health
from nomadpy.directory.kinds import Key
from nomadpy.directory.objects import Cluster
from nomadpy.directory.secrets import literal_items, resolved
from nomadpy.models.cluster.directory import StoredObject
from nomadpy.stacks.building.project import plan_project
from nomadpy.stacks.building.sources import Sources
from nomadpy.stacks.deployed import StackState, read_stack
from nomadpy.stacks.jobs import stack_jobs
from nomadpy.stacks.lock import DeployLock
from nomadpy.stacks.operations.removal import take_down
from nomadpy.stacks.plan import StackPlan
from nomadpy.stacks.planning.report import report_of, service_lines

PendingItems = dict[str, dict[str, str]]
"""The items that earlier changes of a plan store, by the variable's path."""
Deploy = Callable[[Client, StackPlan], int]
"""Applies a stack's plan, follows its release, and returns 0 if that succeeds."""

_STAND_IN = "unknown"
"""The value that a plan uses for a secret that is neither supplied nor stored."""


def sources_of(cluster: Cluster, row: Declaration, *, prune: bool) -> Sources:
    """Return the options that `up` would need. Only a stack that the directory created loses services."""
    return Sources(
        paths=row.spec["Files"],
        name=row.key.label,
        namespace=row.key.namespace,
        env_files=row.spec["EnvFiles"],
        profiles=row.spec.get("Profiles", ()),
        keep_missing=row.spec.get("KeepMissing", False),
        prune=prune and str(row.key) in cluster.record.created,
        resets_counts=True,
        repeat_findings=False,
    )


def pending_variables(
    cluster: Cluster, stack: Key, earlier: Sequence[Change], secrets: Mapping[str, str]
) -> PendingItems:
    """Return the items that the directory will have stored in a stack's namespace, as far as they are known or change."""
    pending = {
        key.label: literal_items(row.spec.get("Items", {}))
        for key, row in cluster.declared.items()
        if key.kind == "variable" and key.namespace == stack.namespace
    }
    for change in earlier:
        if change.kind == "variable" and change.key.namespace == stack.namespace:
            declared = cluster.declared[change.key].spec["Items"]
            items = resolved(declared, lambda name: secrets.get(name, _STAND_IN))
            changed = (field.path.removeprefix("items.") for field in change.fields)
            pending[change.key.label] |= {name: items[name] for name in changed}
    return pending


def plan_stack(
    client: Client, key: Key, sources: Sources, pending: PendingItems, *, may_defer: bool
) -> tuple[Change, StackPlan | None]:
    """Return a stack's change, and its read-only plan. may_defer: an earlier change may be what the servers need."""
    read_only = dataclasses.replace(sources, is_read_only=True, pending_items=pending)
    try:
        plan = plan_project(client, read_only)
    except CliError as error:
        cause = error if isinstance(error, ApiError) else error.__cause__
        is_rejected = isinstance(cause, ApiError) and cause.code != 403 and not cause.is_temporary
        if not (may_defer and is_rejected):
            raise
        state = read_stack(client, key.namespace, key.label)
        return replace(_change(client, key, state), notes=(DEFERRED,)), None
    report = report_of(plan, client.settings)
    # A directory has its own option for pruning.
    notes = [*service_lines(report), *(note for note in report.notes if "-reconcile" not in note)]
    change = replace(_change(client, key, plan.state), notes=tuple(notes), error=report.error)
    if not (plan.changes_jobs or plan.drift or plan.database):
        stubs = stack_jobs(client, key.label, key.namespace)
        healths = {stub.id: stub.health for stub in stubs}
        return with_health(client, replace(change, action="unchanged", version=""), healths), plan
    builds = _digest(sorted(plan.scope.builds.values()))
    return replace(change, version=f"{change.version} {builds}"), plan


def _change(client: Client, key: Key, state: StackState) -> Change:
    action: Action = "update" if state.jobs else "create"
    return Change(kind=key.kind, name=key.name, action=action, version=str(_version(client, state)))


def _version(client: Client, state: StackState) -> int:
    """Return a number that changes whenever a job of the stack is added, changed or removed."""
    indexes = sorted((job.id, submitted_index(client, job)) for job in state.specs)
    return int(_digest(indexes), 16)


def _digest(value: object) -> str:
    return hashlib.sha256(msgspec.json.encode(value)).hexdigest()[:12]


def deploy_stack(client: Client, change: Change, sources: Sources, deploy: Deploy) -> bool:
    """Build and deploy a stack, unless it has changed since the plan. Returns False if the builds turn out to change nothing."""
    with DeployLock(client) as lock:
        plan = plan_project(client, sources, lock=lock)
        _require_version(client, plan.state, change)
        if deploy(client, plan.expecting(plan.revision)):
            raise CliError(f'Stack "{change.name}" did not deploy.')
    return bool(plan.changed or plan.database)


def _require_version(client: Client, state: StackState, change: Change) -> None:
    if str(_version(client, state)) != change.version.partition(" ")[0]:
        raise CliError(f'Stack "{change.name}" has changed since the plan.')


def stored_stack(client: Client, key: Key) -> StoredObject | None:
    """Describe a stack for pruning, unless it has no jobs."""
    state = read_stack(client, key.namespace, key.label)
    if not state.jobs:
        return None
    return StoredObject(kind=key.kind, name=key.name, spec={}, modify_index=_version(client, state))


def remove_stack(client: Client, change: Change) -> None:
    """Remove a stack's services, as `down` does. That keeps its volumes, and fails if data outside them would be lost."""
    key = change.key
    with DeployLock(client) as lock:
        lock.acquire(key.namespace, key.label)
        _require_version(client, read_stack(client, key.namespace, key.label), change)
        take_down(
            client, key.label, stack_jobs(client, key.label, key.namespace), None, volumes=False
        )
