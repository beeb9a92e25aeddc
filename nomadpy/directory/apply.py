"""Apply a directory's plan. Every step can be repeated, so running the command again finishes an interrupted one."""

import contextlib
import itertools
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import CliError, if_interrupted
from nomadpy.api_client.monitoring.command_lock import CommandLock
from nomadpy.directory import databases, jobs, stacks
from nomadpy.directory.changes import Change
from nomadpy.directory.kinds import BACKUP, KINDS, WORKLOADS, Key
from nomadpy.directory.objects import PENDING, changes_storage, identity_or_any
from nomadpy.directory.plan import Clients, DirectoryPlan, read_cluster, stored_workload
from nomadpy.directory.writes import ObjectWriter
from nomadpy.local.backups import RecoveryTarget
from nomadpy.models.cluster.directory import DirectoryRecord
from nomadpy.models.envelope import DEFAULT_NAMESPACE
from nomadpy.models.replies import JobRegisterResponse
from nomadpy.runtime.printable import each_line, in_sentence, one_line

LOCK_PATH = "nomad/jobs/~directories/lock"
_BATCH = 50
"""How many creations one write of the record announces."""
_DONE = {"create": "Created", "update": "Updated", "delete": "Deleted"}
_AGAIN = "The changes above were completed. Run the command again to plan and apply the rest."


class FrontEnd(NamedTuple):
    """Shows the progress of rollouts. Each function returns 0 if the rollout succeeded."""

    deploy_stack: stacks.Deploy
    follow_job: Callable[[Client, str, JobRegisterResponse], int]


def hold_lock(lock: CommandLock) -> None:
    """Wait until no other directory is being applied. Raises CliError."""
    lock.hold(DEFAULT_NAMESPACE, LOCK_PATH, "the cluster's configuration")


def verify(plan: DirectoryPlan, recovery_path: str = "") -> RecoveryTarget | None:
    """Raise CliError unless the whole plan can be applied. Returns where the recovery file goes, if anywhere."""
    if not plan.cluster.response.is_management:
        raise CliError(
            "No changes were made, because applying a directory needs a management token."
        )
    if any(change.error for change in plan.changes):
        raise CliError("No changes were made, because the plan has errors.")
    if missing := sorted({name for change in plan.changes for name in change.missing_secrets}):
        raise CliError(
            f"No changes were made, because the plan needs {in_sentence(missing)}. Pass the values with -secrets FILE."
        )
    is_needed = any(row.kind == "backup" and changes_storage(row.fields) for row in plan.changes)
    if not (is_needed or (recovery_path and BACKUP in plan.cluster.declared)):
        return None
    if not recovery_path:
        raise CliError(
            "No changes were made, because new backup storage or a new key needs a new recovery file. "
            "Add -recovery-file PATH, and store that file outside the cluster and outside Git."
        )
    target = RecoveryTarget(plan.cluster.response.cluster_id, recovery_path)
    if target.is_in_project:
        raise CliError(
            one_line(
                f"No changes were made: {recovery_path} would be committed with the project. Choose another place."
            )
        )
    return target


@if_interrupted(_AGAIN)
def apply_directory(
    clients: Clients, plan: DirectoryPlan, front_end: FrontEnd, recovery_path: str = ""
) -> int:
    """Make the planned changes in order, and return how many had an effect. Raises CliError at the first that fails."""
    writer = ObjectWriter(clients.main, plan.cluster, plan.secrets, verify(plan, recovery_path))
    record = _Record(clients, plan)
    applier = _Applier(clients, plan, front_end, writer)
    try:
        if BACKUP in plan.cluster.stored:
            writer.finish_backup_policy()
        for batch in _batches([change for change in plan.changes if change.writes]):
            record.announce(batch, writer.rule_ids)
            steps = [batch] if batch[0].kind == "setting" else [[change] for change in batch]
            for step in steps:
                with record.attempting(step):
                    applier.apply(step)
        applier.follow_jobs()
    except (CliError, KeyboardInterrupt) as error:
        # The next run settles the record if this fails too.
        with contextlib.suppress(CliError):
            record.settle(writer.rule_ids, is_complete=False)
        if isinstance(error, CliError):
            raise CliError(f"{error}\n{_AGAIN}") from error
        raise
    record.settle(writer.rule_ids, is_complete=True)
    if failed := [f'{row.kind} "{row.name}"' for row in plan.changes if row.has_failed]:
        raise CliError(
            one_line(
                f"The cluster matches the directory, but the last deployment of {in_sentence(failed)} has not succeeded."
            )
        )
    return applier.count


def _batches(changes: Sequence[Change]) -> Iterator[list[Change]]:
    """A workload is a batch of its own, because it can take minutes."""
    for kind, group in itertools.groupby(changes, key=lambda change: change.kind):
        if kind == "setting":
            yield list(group)
        else:
            size = 1 if kind in WORKLOADS else _BATCH
            yield from map(list, itertools.batched(group, size, strict=False))


class _Applier:
    def __init__(
        self, clients: Clients, plan: DirectoryPlan, front_end: FrontEnd, writer: ObjectWriter
    ) -> None:
        self._clients = clients
        self._plan = plan
        self._front_end = front_end
        self._writer = writer
        self._registered: dict[Key, JobRegisterResponse] = {}
        self.count = 0

    def apply(self, step: list[Change]) -> None:
        first = step[0]
        if first.kind == "setting":
            self._writer.apply_settings(step)
        elif first.kind in WORKLOADS:
            if not self._apply_workload(self._clients.of(first.key), first):
                return
        else:
            self._writer.apply(first)
        self.count += len(step)
        for change in step:
            verb = "Submitted" if change.key in self._registered else _DONE[change.action]
            self._clients.main.report(one_line(f'{verb} {change.kind} "{change.name}"'))

    def _apply_workload(self, client: Client, change: Change) -> bool:
        """Return whether anything changed."""
        cluster = self._plan.cluster
        if change.action == "delete":
            remove = jobs.stop_job if change.kind == "job" else stacks.remove_stack
            remove(client, change)
            return True
        row = cluster.declared[change.key]
        if change.kind == "postgres":
            databases.apply_database(client, change, row)
        elif change.kind == "job":
            self._registered[change.key] = jobs.register_job(client, change, row)
        else:
            sources = stacks.sources_of(cluster, row, prune=self._plan.prune)
            return stacks.deploy_stack(client, change, sources, self._front_end.deploy_stack)
        return True

    def follow_jobs(self) -> None:
        """This comes last, because a job can wait for one that is submitted after it."""
        failed = [
            f'Job "{key.name}" did not deploy.'
            for key, response in self._registered.items()
            if self._front_end.follow_job(self._clients.of(key), key.label, response)
        ]
        if failed:
            raise CliError(each_line(failed))


class _Record:
    """Lists an object as created before it is, so that an interruption never leaves one that cannot be pruned."""

    def __init__(self, clients: Clients, plan: DirectoryPlan) -> None:
        self._clients = clients
        self._plan = plan
        self._stored = plan.cluster.record
        self._created = dict(self._stored.created)
        self._not_created: set[str] = set()

    def announce(self, changes: Sequence[Change], rule_ids: dict[str, str]) -> None:
        names = [str(change.key) for change in changes if change.action == "create"]
        self._created |= dict.fromkeys(names, PENDING)
        self._not_created.update(names)
        self._save(rule_ids)

    @contextlib.contextmanager
    def attempting(self, step: Sequence[Change]) -> Iterator[None]:
        names = {str(change.key) for change in step if change.action == "create"}
        self._not_created -= names
        try:
            yield
        except CliError as error:
            if error.has_code("stale-index"):
                self._not_created |= names  # Someone else was first, so the object is theirs.
            raise

    def settle(self, rule_ids: dict[str, str], *, is_complete: bool) -> None:
        """Confirm the creations, and forget what is gone, was replaced by hand, or is left to its users."""
        plan, cluster = self._plan, self._plan.cluster
        if any(change.writes for change in plan.changes):
            self._save(rule_ids)
            cluster = read_cluster(self._clients.main, cluster.directory, {})
        created = {}
        for name, identity in self._created.items():
            key = Key.parse(name)
            if name in self._not_created:
                continue
            if key.kind not in KINDS:
                created[name] = identity  # A newer version created it.
            elif KINDS[key.kind].holds_data:
                if key in cluster.declared or not (is_complete and plan.prune):
                    created[name] = identity_or_any("")
            elif key in cluster.declared and identity != PENDING and key.kind in WORKLOADS:
                created[name] = identity
            elif key.kind == "job" and identity == jobs.identity_of(self._clients.of(key), key):
                # Pruning only stops a job. Declaring it again starts the same one, which is no creation.
                created[name] = identity
            else:
                stored = cluster.stored.get(key) or stored_workload(self._clients, key)
                if stored and identity in (PENDING, identity_or_any(stored.identity)):
                    created[name] = identity_or_any(stored.identity)
        self._created = created
        self._save(cluster.rule_ids)

    def _save(self, rule_ids: dict[str, str]) -> None:
        declared = sorted(map(str, self._plan.cluster.declared))
        known = {*declared, *self._created}
        record = replace(
            self._stored,
            created=dict(self._created),
            declared=declared,
            rule_ids={
                name: rule_id
                for name, rule_id in rule_ids.items()
                if f"binding_rule/{name}" in known
            },
        )
        if record != self._stored:
            self._stored = _store(self._clients.main, record)


def _store(client: Client, record: DirectoryRecord) -> DirectoryRecord:
    _, index = client.request(
        "PUT",
        f"/v1/cluster/directory/{escaped(record.name)}",
        body=msgspec.to_builtins(record),
        query={"cas": str(record.modify_index)},
        doing="recording what the directory has created",
    )
    return replace(record, modify_index=index if record.created or record.declared else 0)
