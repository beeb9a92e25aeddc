"""Restore the volumes and databases of one stack, job or database to an earlier time. Functions raise CliError.

The current data is backed up first, so the restore can be undone. Progress is kept in a variable, so it can be resumed.
"""

import time
from collections import Counter
from typing import NamedTuple

import msgspec

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.routes.jobs import job_document, job_stubs
from nomadpy.api_client.routes.lookups import find
from nomadpy.api_client.routes.variables import read_items, write_items
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import view, views
from nomadpy.models.job_owner import owning_database
from nomadpy.models.jobs.job import Job, JobListStub
from nomadpy.models.nodes.host_volume import HostVolumeStub, host_requests, index_of, source_of
from nomadpy.models.stacks.history import DEPLOYED
from nomadpy.models.stacks.variables import restore_key, restore_path
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.postgres import control, in_place, lifecycle
from nomadpy.postgres import volumes as database_volumes
from nomadpy.postgres.record import Database, Row
from nomadpy.restore import jobs, volumes
from nomadpy.restore.journal import Part, is_within, pending, timestamp
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.units import SECOND
from nomadpy.stacks.data_changes import check_files_are_saved, unmounted_data
from nomadpy.stacks.deployed import StackState, read_stack, volume_sources
from nomadpy.stacks.lock import DeployLock
from nomadpy.stacks.stopping import stop_in_order, stop_order

_UNDO_TIMES_KEPT = 100


class Progress(msgspec.Struct):
    """undo_ns: the time that selects the backups from just before the restore. is_changing: data may have been replaced."""

    until_ns: int
    parts: list[Part]
    undo_ns: int = 0
    is_changing: bool = False
    retired_nodes: dict[str, str] = {}
    revisions: dict[str, int] = {}
    """Each job's modify index once it was stopped."""


class ApplicationPlan(NamedTuple):
    """documents: the application's jobs, by ID."""

    name: str
    progress: Progress
    documents: dict[str, Row]
    warnings: list[str]


def plan_application(
    client: Client,
    name: str,
    until_ns: int,
    *,
    databases: bool | None = None,
    lock: DeployLock | None = None,
) -> ApplicationPlan:
    """Choose the backups. databases: whether to include attached ones; by default, one that is shared is an error."""
    database_volumes.require_delete_permission(client, f'restoring "{name}"')
    namespace = client.settings.namespace or "default"
    stack = read_stack(client, namespace, name)
    if lock:
        lock.acquire(namespace, name if stack.jobs else restore_key(name))
        stack = read_stack(client, namespace, name)
    documents = dict(stack.jobs)
    if not documents and (document := job_document(client, name)):
        documents[name] = document
    specs = [job for job in views(Job, documents.values()) if owning_database(job) is None]
    earlier, warnings = _load(client, name), _release_warnings(client, stack, until_ns)
    has_run = earlier is not None and any(
        earlier.revisions.get(job.id) != job.job_modify_index for job in specs
    )
    resumed = earlier.parts if earlier and earlier.until_ns == until_ns else []
    if earlier and earlier.is_changing and has_run:
        before = f" The data from before that restore is at -to {timestamp(earlier.undo_ns)}."
        warnings.append(
            f'"{name}" has run since an unfinished restore, so this one starts over.{before if earlier.undo_ns else ""}'
        )
    if not documents:
        raise CliError(
            f'Namespace "{namespace}" has no stack, job or database named "{name}". If it was removed, deploy it first.'
        )
    for job in specs if earlier is None else ():
        _check_containers(client, job)
        for file in check_files_are_saved(client, stack, job):
            warnings.append(
                f"{file.path!r} is not in a volume yet, so it keeps its current content."
            )
    parts = _volume_parts(client, stack, specs, until_ns)
    for database in _attached(client, name, specs) if databases is not False else ():
        others = set(database.allow_from.split()) - {f"{namespace}/{job.id}" for job in specs}
        if others and specs and databases is None:
            raise CliError(
                f'Database "{database.name}" is also used by {", ".join(sorted(others))}. '
                "Add -databases=true to restore it for them too, or -databases=false to leave it as it is."
            )
        if not (database.backup or database.restore_backup):
            raise CliError(
                f'Database "{database.name}" has no backups. To restore only the volumes, add -databases=false.'
            )
        begun = [part for part in resumed if (part.kind, part.name) == ("database", database.name)]
        if begun and (database.state == "creating" or not has_run):
            parts += begun
            continue
        if database.state != "ready":
            raise CliError(
                f'Database "{database.name}" is being created, restored or deleted. Rerun that command first.'
            )
        in_place.check_restorable(client, database, until_ns)
        parts.append(Part("database", namespace, database.name, database.id, time_ns=until_ns))
    if not parts:
        raise CliError(
            f'"{name}" has no volumes or databases with backups. See `nomadpy backup status`.'
        )
    _warn_of_newer_databases(client, name, parts, until_ns)
    progress = msgspec.structs.replace(earlier or Progress(0, []), until_ns=until_ns, parts=parts)
    if has_run:
        progress.undo_ns, progress.is_changing = 0, False
    stopped = {part.name for part in earlier.parts if part.kind == "job"} if earlier else set()
    for job in (job for batch in reversed(stop_order(specs)) for job in batch):
        if job.id in stopped or (not job.stop and (job.status != "dead" or job.type == "service")):
            parts.append(Part("job", namespace, job.id))
    return ApplicationPlan(name, progress, documents, warnings)


def _check_containers(client: Client, job: Job) -> None:
    """A restore stops the job, which deletes its containers, and no backup has their files."""
    if losses := unmounted_data(client, job):
        paths = ", ".join(sorted({loss.target for loss in losses}))
        raise CliError(
            f'No changes were made, because a restore would delete what "{job.id}" wrote to {paths}, which is not in a volume.\n'
            "Add a volume for it, or list it under `tmpfs` if it is disposable. Then run `nomadpy up`, which shows how to keep it."
        )


def _volume_parts(client: Client, stack: StackState, specs: list[Job], until_ns: int) -> list[Part]:
    sources = {source for job in specs for source in volume_sources(job)}
    stubs = [
        stub
        for stub in views(HostVolumeStub, stack.volumes)
        if sources & {stub.name, stub.name.partition("[")[0]}
    ]
    if others := sources - {
        name for stub in stubs for name in (stub.name, stub.name.partition("[")[0])
    }:
        client.warn(
            f"These are not dynamic host volumes, so they keep their data: {', '.join(sorted(others))}"
        )
    created_ns = {stub.id: stub.create_time for stub in stubs}
    counts = Counter(stub.name for stub in stubs)
    parts = [
        Part("volume", stub.namespace, stub.name, stub.id, stack=stack.name if stack.jobs else "")
        for stub in stubs
    ]
    stored = {part.id: volumes.backups(client, part) for part in parts}
    is_undo = str(until_ns) in _undo_times(client, stack.name)
    for part in parts:
        for alloc in volumes.read(client, part).allocations or ():
            is_own = any(f"{alloc.job_id}/".startswith(f"{job.id}/") for job in specs)
            if not is_own and alloc.client_status not in CLIENT_TERMINAL:
                raise CliError(
                    f'Job "{alloc.job_id}" also uses volume "{part.name}". Stop it first.'
                )
        volume_backups = stored[part.id]
        is_newer = created_ns[part.id] > until_ns >= min(created_ns.values())
        if not volume_backups or (is_newer and volume_backups[0].time > until_ns):
            client.warn(
                f'Warning: volume "{part.name}" has no backup from that time, so it keeps its current data.'
            )
        else:
            volumes.choose_backup(
                part, volume_backups, until_ns, any_volume=counts[part.name] == 1, is_undo=is_undo
            )
    parts = [part for part in parts if part.backup_id]
    for ids in _used_together(specs, stubs):
        for part in (part for part in parts if part.id in ids):
            part.set_id = min(ids)
    # The application was stopped for the backups that an undo uses, so they match in any case.
    for warning in () if is_undo else volumes.align_backups(parts, stored, until_ns):
        client.warn(warning)
    for part in parts:
        volumes.warn_of_choice(client, part, stored[part.id], until_ns)
    return parts


def _warn_of_newer_databases(client: Client, name: str, parts: list[Part], until_ns: int) -> None:
    """A database can return to any second, but a volume only to a backup."""
    newest_ns = max((part.time_ns for part in pending(parts, "volume")), default=until_ns)
    if not pending(parts, "database") or is_within(until_ns, newest_ns):
        return
    if str(until_ns) not in _undo_times(client, name):
        client.warn(
            f"{volumes.mismatch_warning(parts)} To avoid that, use -to {timestamp(newest_ns)}."
        )


def _used_together(specs: list[Job], stubs: list[HostVolumeStub]) -> list[set[str]]:
    """Group the IDs of the volumes that one allocation mounts, directly or through another."""
    sets: list[set[str]] = []
    instances = sorted({(stub.node_id, index_of(stub.name)) for stub in stubs})
    for group in (group for job in specs for group in job.task_groups or ()):
        for node_id, index in instances:
            names = {source_of(request, index) for request in host_requests(group)}
            ids = {stub.id for stub in stubs if stub.node_id == node_id and stub.name in names}
            ids = ids.union(*(other for other in sets if other & ids))
            sets = [*(other for other in sets if not other & ids), ids]
    return sets


def _attached(client: Client, name: str, specs: list[Job]) -> list[Database]:
    if not specs:
        return [control.require(client, name)]
    own = {f"{job.namespace}/{job.id}" for job in specs}
    stubs = find(client, "/v1/jobs", meta=True)
    databases = [
        control.require(client, stub["ID"])
        for stub in stubs
        if owning_database(view(JobListStub, stub)) is not None
    ]
    return [database for database in databases if own.intersection(database.allow_from.split())]


def _release_warnings(client: Client, stack: StackState, until_ns: int) -> list[str]:
    releases = [release for release in stack.history.releases if release.status == DEPLOYED]
    earlier = [release for release in releases if release.time_ns <= until_ns]
    if earlier == releases:
        return []
    history = format_command(client.settings, "stack history", [stack.name])
    which = f"release {earlier[-1].number}" if earlier else "an earlier release"
    return [
        f"The data is from {which}, but the current code keeps running, and migrations are not repeated. See: {history}"
    ]


def apply(client: Client, plan: ApplicationPlan, run: control.Runner) -> None:
    """Stop the application, restore its data and start it. After a failure, it only starts if its data is unchanged."""
    progress = plan.progress
    _save(client, plan.name, progress)
    try:
        if pending(progress.parts, "database") or pending(progress.parts, "volume"):
            _stop(client, plan)
            # Also when resuming, because anything may have written to a volume in the meantime.
            _save_current_data(client, plan)
            _replace_data(client, plan, run)
    except KeyboardInterrupt:
        client.warn(_how_to_continue(plan))
        raise
    except CliError as error:
        if progress.is_changing:
            raise CliError(f"{error}\n{_how_to_continue(plan)}") from error
        _start(client, plan)
        raise CliError(
            f'{error}\n"{plan.name}" was started again with its data unchanged.'
        ) from error
    _start(client, plan)
    jobs.wait_until_healthy(
        client, [part for part in pending(progress.parts, "job") if not part.error]
    )
    _back_up_result(client, progress.parts)


def _back_up_result(client: Client, parts: list[Part]) -> None:
    """Until this is done, the newest backups have the data that the restore replaced. A failure is a warning."""
    restored, problem = [part for part in parts if part.kind == "volume"], ""
    try:
        if restored:
            client.report("Backing up the restored data")
        volumes.back_up_together(client, restored)
        problem = max((volumes.read(client, part).backup_warning for part in restored), default="")
    except CliError as error:
        if isinstance(error, ApiError) and error.has_code("rehearsal"):
            return
        problem = str(error)
    if problem or any(part.kind == "database" for part in parts):
        reason = problem or "the cluster's state has yet to record the restored database"
        client.warn(
            f"A backup of the result is pending: {reason.rstrip('.')}. Until it is done, losing the cluster would undo "
            f"this restore. To finish it, run: {format_command(client.settings, 'backup run')}"
        )


def _how_to_continue(plan: ApplicationPlan) -> str:
    progress = plan.progress
    data = "may be partly restored" if progress.is_changing else "is unchanged"
    undo = f", or with -to {timestamp(progress.undo_ns)} to undo it" if progress.undo_ns else ""
    return f'"{plan.name}" stays stopped, and its data {data}. Rerun this command to finish the restore{undo}.'


def _stop(client: Client, plan: ApplicationPlan) -> None:
    names = {part.name for part in pending(plan.progress.parts, "job")}
    stubs = [
        stub
        for stub in job_stubs(client)
        if stub.id in names or (stub.parent_id in names and stub.status != "dead")
    ]
    client.report(f'Stopping "{plan.name}"')
    if unfinished := stop_in_order(client, stubs):
        raise CliError(f"These jobs did not stop: {', '.join(unfinished)}. Check their nodes.")
    plan.progress.revisions = {
        stub.id: stub.job_modify_index for stub in job_stubs(client) if stub.id in plan.documents
    }


def _save_current_data(client: Client, plan: ApplicationPlan) -> None:
    progress = plan.progress
    parts = pending(progress.parts, "volume")
    while busy := [part for part in parts if volumes.read(client, part).is_busy]:
        volumes.wait_until_idle(client, busy[0])
    parts = [part for part in parts if not volumes.read(client, part).restore_incomplete]
    client.report("Backing up the current data")
    try:
        volumes.back_up_together(client, parts)
    except ApiError as error:
        if not error.has_code("rehearsal"):
            raise
        return
    if progress.is_changing:
        return  # An undo goes back to before the first attempt.
    times_ns = [backup.time for part in parts for backup in volumes.backups(client, part)]
    undo_ns = (max([SystemClock.now_ns(), *times_ns]) // SECOND + 1) * SECOND
    times = [*_undo_times(client, plan.name), str(undo_ns)][-_UNDO_TIMES_KEPT:]
    _put(client, f"{restore_key(plan.name)}/undo", {"times": " ".join(times)})
    progress.undo_ns = undo_ns
    # Nothing may change until that second is over.
    time.sleep(2)  # noqa: TID251


def _replace_data(client: Client, plan: ApplicationPlan, run: control.Runner) -> None:
    """Databases come first, because only a restore shows whether their backups reach back far enough."""
    progress = plan.progress
    for part in pending(progress.parts, "database") + pending(progress.parts, "volume"):
        was_changing, progress.is_changing = progress.is_changing, True
        _save(client, plan.name, progress)
        if part.kind == "volume":
            client.report(f'Restoring volume "{part.name}"', "volume", part.name)
            volumes.run(client, part, "restore", backup=part.backup_id)
        else:
            try:
                _restore_database(client, plan, part, run)
            except control.SeedError as error:
                database = control.require(client, part.name, deployed=False)
                in_place.revert(client, database, progress.retired_nodes[part.name])
                progress.is_changing = was_changing
                raise CliError(f'Cannot restore database "{part.name}": {error}') from error
        part.is_done = True
        _save(client, plan.name, progress)


def _restore_database(
    client: Client, plan: ApplicationPlan, part: Part, run: control.Runner
) -> None:
    database = control.require(client, part.name, deployed=False)
    if database.id == part.id:
        plan.progress.retired_nodes[part.name] = database.retired_nodes
        _save(client, plan.name, plan.progress)
        if database.backup:
            lifecycle.archive_latest(client, database, run)
        in_place.stop(client, database)
        in_place.begin(client, database, plan.progress.until_ns)
    part.time_ns = in_place.finish(client, database)
    part.note = f'the former data stays in the volumes "{part.id}" until you delete them'


def _start(client: Client, plan: ApplicationPlan) -> None:
    client.report(f'Starting "{plan.name}"')
    for part in pending(plan.progress.parts, "job"):
        with part.attempt():
            path = f"/v1/job/{escaped(part.name)}"
            # Servers before 0.4.0 garbage collect a job that is stopped for hours.
            if not (document := find(client, path) or plan.documents.get(part.name)):
                raise CliError("It was garbage collected while it was stopped. Deploy it again.")
            source = find(client, f"{path}/submission", version=view(Job, document).version)
            client.put(
                "/v1/jobs",
                {"Job": document | {"Stop": False}, "Submission": source},
                doing="starting the job",
            )
    _save(client, plan.name, None)


def _load(client: Client, name: str) -> Progress | None:
    if not (items := read_items(client, path := restore_path(name))):
        return None
    try:
        return msgspec.json.decode(items.get("progress", ""), type=Progress)
    except msgspec.DecodeError as error:
        raise CliError(
            f'The variable "{path}" does not describe a restore ({error}). Delete it.'
        ) from error


def _undo_times(client: Client, name: str) -> list[str]:
    return read_items(client, f"nomad/jobs/{restore_key(name)}/undo").get("times", "").split()


def _save(client: Client, name: str, progress: Progress | None) -> None:
    _put(
        client,
        restore_key(name),
        {"progress": msgspec.json.encode(progress).decode()} if progress else {},
    )


def _put(client: Client, key: str, items: dict[str, str]) -> None:
    write_items(client, f"nomad/jobs/{key}", items)
