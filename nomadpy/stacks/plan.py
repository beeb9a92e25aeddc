"""Work out what deploying a stack changes, and reject a plan that would lose data without the user's consent."""

import functools
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Literal, NamedTuple

import msgspec

from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import view, views
from nomadpy.importers.jobs.stack import JobText, Stack
from nomadpy.importers.saved_project import SavedProject
from nomadpy.importers.service_inputs import ProjectIdentity
from nomadpy.importers.stack_storage import StackStorage, base_name
from nomadpy.jobspec.data_mounts import DataMount, data_mounts
from nomadpy.jobspec.diff import diff_jobs
from nomadpy.jobspec.diff_text import diff_lines
from nomadpy.models.images import PREFIX
from nomadpy.models.jobs.diff import JobDiff
from nomadpy.models.jobs.health import SUCCEEDED
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.stack_meta import is_converted
from nomadpy.models.replies import JobPlanResponse
from nomadpy.models.stacks.release import ReleaseOrigin, StackRevision
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import each_line
from nomadpy.stacks.apply import CheckedStack, check_stack, has_pending_uploads, obsolete_note
from nomadpy.stacks.building.seeded_volumes import holds_only_local_files
from nomadpy.stacks.data_changes import (
    Detached,
    Discarded,
    detached,
    discarded,
    left_behind,
    replaces_allocations,
    returns_to_earlier_data,
    unmounted_data,
    was_edited,
)
from nomadpy.stacks.deployed import StackState, mounts_of, volume_sources
from nomadpy.stacks.jobs import stack_jobs, task_names
from nomadpy.stacks.lock import DeployLock
from nomadpy.stacks.operations.database import DatabasePlan, plan_database
from nomadpy.stacks.planning.drift import Drift, find_drift
from nomadpy.stacks.planning.masking import masked_diff
from nomadpy.stacks.record import has_unfinished_restore
from nomadpy.stacks.release_files import FileChange, changed_files
from nomadpy.stacks.releases.forecast import RevertForecast, forecast_revert
from nomadpy.stacks.releases.update_groups import update_groups
from nomadpy.stacks.reporting.diff_summary import summarize
from nomadpy.stacks.reporting.images import image_notes
from nomadpy.stacks.reporting.schedules import schedule_notes
from nomadpy.stacks.reporting.shared_volumes import overlap_notes
from nomadpy.stacks.requests import Row, job_versions
from nomadpy.stacks.selection import is_pre_start

Action = Literal["create", "update", "restart", "rebuild", "run again", "unchanged", "remove"]
Loss = Detached | Discarded


class Scope(NamedTuple):
    """keep: deployed jobs that are neither in the stack nor obsolete. reruns: whether exited jobs run again."""

    prune: bool = False
    keep: Collection[str] = ()
    reruns: bool = False
    rollback_to: int = 0
    lock: DeployLock | None = None
    project: ProjectIdentity | None = None
    scaled: dict[str, int] | None = None
    """The new value of `Record.scaled`."""
    saved: SavedProject | None = None
    origin: ReleaseOrigin = ReleaseOrigin()
    ignore_requests: bool = False
    runs_migrations: bool = False
    """Whether a rollback runs the old migrations."""
    is_read_only: bool = False
    """See `Sources.is_read_only`."""
    unbuilt: Collection[str] = ()
    """The jobs of a read-only plan whose images a deployment would build or look up, with an unknown result."""
    uninspected: Collection[str] = ()
    """The tasks of a read-only plan whose VOLUME paths are unknown."""
    builds: Mapping[str, str] = frozendict()
    """What to add to `Record.builds`."""
    image_volumes: Mapping[str, Sequence[str]] = frozendict()
    """The VOLUME paths of each task's image."""
    variable_indexes: Mapping[str, int] = frozendict()
    """See `StackRevision.variables`."""
    is_stored: Callable[[str, str | None], bool] = lambda _name, _value: False
    """Whether a variable has the value that the cluster stores for the stack."""
    versions: Mapping[str, int] | None = None
    """For a rollback by a token that cannot submit jobs, the stored versions that the servers restore."""
    promoted_from: str = ""
    expected: StackRevision | None = None
    """The servers reject the release unless the stack is at this revision."""

    def removed(self, state: StackState, stack: Stack) -> list[str]:
        """Return the IDs of the jobs to remove."""
        obsolete = state.jobs.keys() - {job.id for job in stack.jobs} - set(self.keep)
        return sorted(obsolete) if self.prune else []


class StoredData(NamedTuple):
    """What a plan needs to know beyond the jobs. files: by job. superseded: see `StackPlan`."""

    discarded: list[Discarded]
    files: dict[str, list[FileChange]]
    returns: Sequence[Detached] = ()
    superseded: frozenset[str] = frozenset()
    succeeded_steps: Collection[str] = ()
    """The jobs of the `pre_start` steps that have succeeded, which run again only if they change."""


class JobChange(NamedTuple):
    """What happens to one job. notes: its images, changed files and new volumes. `diff` hides values that may be secret."""

    job: str
    action: Action
    losses: Sequence[Loss]
    notes: Sequence[str] = ()
    diff: JobDiff | None = None


@dataclass(frozen=True)
class StackPlan:
    """The changes to a stack in one namespace. The fields that hold secrets stay out of its repr."""

    changes: list[JobChange]
    scope: Scope
    state: StackState = field(repr=False)
    checked: CheckedStack = field(repr=False)
    returns: Sequence[Detached] = ()
    """The mounts that give way to data that their service had before, which needs no consent."""
    forecast: RevertForecast = field(default_factory=lambda: RevertForecast({}))
    superseded: frozenset[str] = frozenset()
    """The volumes that give way to another version of their local files, and that no service has written to."""
    is_partly_restored: bool = False
    drift: Sequence[Drift] = ()
    database: DatabasePlan | None = None
    """What the declared database still needs."""

    @property
    def revision(self) -> StackRevision:
        """The state of the stack that this plan was computed from."""
        releases = self.state.history.releases
        return StackRevision(
            jobs={job.id: job.job_modify_index for job in self.state.specs},
            variables=dict(self.scope.variable_indexes),
            release=releases[-1].number if releases else 0,
        )

    def expecting(self, revision: StackRevision) -> StackPlan:
        """Return a plan that the servers apply only if the stack is at this revision."""
        return replace(self, scope=self.scope._replace(expected=revision))

    @property
    def database_notes(self) -> list[str]:
        """The lines that describe `database`."""
        return self.database.describe() if self.database else []

    def describe_drift(self) -> list[str]:
        """Return a line for each manual change, and for each service that is no longer in the files."""
        lines = [f"Drift: {drift}" for drift in self.drift]
        lines += map(obsolete_note, self.checked.obsolete)
        if any(drift.is_kept for drift in self.drift):
            lines.append("To make the cluster match the files, use -reconcile.")
        return lines

    @property
    def changed(self) -> bool:
        """Whether any job changes or runs again."""
        return any(change.action != "unchanged" for change in self.changes)

    @property
    def changes_jobs(self) -> bool:
        """Whether any job changes."""
        return any(change.action not in ("unchanged", "run again") for change in self.changes)

    @property
    def losses(self) -> list[Loss]:
        """The data that is detached or deleted."""
        return [loss for change in self.changes for loss in change.losses]

    @functools.cached_property
    def update_groups(self) -> list[list[str]]:
        """The IDs of the jobs that update one at a time, including those that this plan leaves alone."""
        jobs = {job.id: view(Job, job.job) for job in self.checked.stack.jobs}
        omitted = {*jobs, *self.scope.removed(self.state, self.checked.stack)}
        return update_groups(
            [*jobs.values(), *(job for job in self.state.specs if job.id not in omitted)]
        )

    @property
    def ordered_updates(self) -> list[list[str]]:
        """For each update group in which several jobs change, those jobs in order."""
        updated = {change.job for change in self.changes if change.action == "update"}
        groups = ([job_id for job_id in group if job_id in updated] for group in self.update_groups)
        return [group for group in groups if len(group) > 1]

    def describe_order(self) -> list[str]:
        """Return a line for each of `ordered_updates`."""
        prefix = f"{self.state.name}-"
        return [
            f"Updates one at a time: {', '.join(job_id.removeprefix(prefix) for job_id in group)}"
            for group in self.ordered_updates
        ]

    def exited_jobs(self) -> list[JobText]:
        """Return the unchanged jobs that have exited, which `up` runs again."""
        exited = {change.job for change in self.changes if change.action == "run again"}
        return [job for job in self.checked.stack.jobs if job.id in exited]

    def describe(self, *, verbose: bool = False) -> str:
        """Format every job's changes. Those of a Compose service are in Compose's terms, unless `verbose`."""
        converted = {job.id for job in self.checked.stack.jobs if is_converted(job.job.get("Meta"))}
        lines = [f'Plan for stack "{self.checked.stack.name}":']
        for change in self.changes:
            details = [*change.notes, *map(str, change.losses)]
            if change.diff is not None and (verbose or change.job not in converted):
                details += diff_lines(msgspec.to_builtins(change.diff), whole=verbose)
            elif change.diff is not None:
                details = [*summarize(change.diff, is_compose=True), *details]
            details += self.forecast.notes(change.job, change.action)
            lines.append(f"  {change.job}: {change.action}")
            lines += [f"    {line}" for line in details if line.strip()]
        return each_line(
            [
                *lines,
                *self.database_notes,
                *self.describe_order(),
                *self.forecast.summary(),
                *self.describe_drift(),
            ]
        )

    def verify(self, settings: Settings, *, allow_data_loss: bool) -> None:
        """Raise CliError if the plan must not be applied. settings: for the commands that the error suggests."""
        if self.state.record.restoring_ns:
            raise CliError(
                "No changes were made: a restore of the stack's volumes did not finish, so some may be empty. "
                f"Finish it with `{format_command(settings, 'up', ['-restore'])}`, or give up on the data with `{format_command(settings, 'down', ['-v'])}`."
            )
        if not allow_data_loss:
            if self.is_partly_restored:
                raise CliError(
                    f'No changes were made: a restore of "{self.state.name}" did not finish, so its data may be from different '
                    "times. To finish it, run `nomadpy backup restore` again. To start on that data, add -allow-data-loss."
                )
            self.check_losses(settings, from_files=not self.scope.rollback_to)
            self._check_reseeded_files()
            self._check_inspected()
            self._check_protected()
            self._check_single_writer()
        if self.scope.rollback_to:
            self.check_volumes_exist()

    def check_losses(self, settings: Settings, *, from_files: bool) -> None:
        """Raise CliError unless the user asked for every loss."""
        losses = [loss for job in self.changes if job.action != "remove" for loss in job.losses]
        losses = [loss for loss in losses if not (from_files and self._was_requested(loss))]
        losses = [loss for loss in losses if loss not in self.returns]
        if not losses:
            return
        lines = ["No changes were made, because services would lose data or access to it:"]
        for loss in losses:
            lines.append(f"  {loss.job}: {loss}")
            if isinstance(loss, Discarded) and loss.is_file:
                lines.append(
                    "    To keep it, pause writes and run `nomadpy up`. If it exceeds 2 MiB or differs "
                    "between instances, first copy it over the local file, and add -reseed FILE -allow-data-loss."
                )
            elif isinstance(loss, Discarded):
                words = ["-t=false", "-task", loss.task, loss.alloc_id[:8]]
                words += ["tar", "-cC", loss.target, "."]
                save = format_command(settings, "alloc exec", words, namespace=self.state.namespace)
                lines.append(f"    To keep it, pause writes and run: {save} | tar -xC ./DIRECTORY")
                lines.append(
                    f"    Then mount ./DIRECTORY at {loss.target}, and add -reseed ./DIRECTORY."
                )
                if loss.is_unmounted:
                    lines.append("    If it is disposable, list the path under `tmpfs`.")
        if from_files and any(isinstance(loss, Detached) for loss in losses):
            lines.append(
                "These mounts were not edited. Check for a different variable, -env-file "
                "or -f, and for an image whose VOLUME has moved."
            )
        raise CliError(each_line([*lines, "To proceed anyway, add -allow-data-loss."]))

    def handovers(self) -> list[tuple[Job, str, DataMount]]:
        """Return each obsolete job whose data another job starts to write to, with that job's ID and mount."""
        stack, deployed = self.checked.stack, {job.id: job for job in self.state.specs}
        obsolete = self.scope._replace(prune=True).removed(self.state, stack)

        def writes(job: Job, mount: DataMount) -> bool:
            return any(not own.read_only and own.overlaps(mount) for own in data_mounts(job))

        return [
            (deployed[old], job.id, mount)
            for job in (stack.jobs if obsolete else ())
            for mount in data_mounts(view(Job, job.job))
            if not mount.read_only and not writes(deployed.get(job.id, Job()), mount)
            if mount.kind == "volume" or not mount.source.endswith((".sock", "/localtime"))
            for old in obsolete
            if writes(deployed[old], mount)
        ]

    def _check_reseeded_files(self) -> None:
        storage = self.checked.stack.storage
        files = storage.overwritten.values() if storage else ()
        if lines := [f'  what "{file.task}" wrote to {file.path}' for file in files]:
            head = "No changes were made, because -reseed would delete data that is not in a volume yet:"
            tail = "To keep a copy, first deploy without -reseed. To proceed anyway, add -allow-data-loss."
            raise CliError(each_line([head, *lines, tail]))

    def _check_inspected(self) -> None:
        stack = self.checked.stack
        problems = stack.storage.uninspected if stack.storage else {}
        tasks = sorted(
            problems.keys() & {task for job in stack.jobs for task in task_names(job.job)}
        )
        if lines := [f"  {task}: {problems[task]}" for task in tasks]:
            head = "No changes were made, because these images cannot be checked for VOLUME paths, whose data would be lost:"
            tail = (
                "Check the image's name and login, or start Docker on this machine. To deploy with only the "
                "volumes that the Compose file lists, add -allow-data-loss."
            )
            raise CliError(each_line([head, *lines, tail]))

    def _check_protected(self) -> None:
        storage = self.checked.stack.storage
        if storage is None or storage.creates_volumes:
            return
        changed = {change.job for change in self.changes if change.action != "unchanged"}
        jobs = (job.job for job in self.checked.stack.jobs if job.id in changed)
        tasks = {task for job in jobs for task in task_names(job)}
        if lines := [f"  {task}: {path}" for task, path in storage.unprotected if task in tasks]:
            head = "No changes were made, because this token cannot mount volumes for these paths, whose data would be lost:"
            tail = "Use a token with the deployer role. If the data is disposable, list the path under `tmpfs`, or add -allow-data-loss."
            raise CliError(each_line([head, *lines, tail]))

    def _check_single_writer(self) -> None:
        lines = [
            f"  {new} would write to {mount.label}, which {old.id} still uses"
            for old, new, mount in self.handovers()
            if not (self.scope.prune or old.stop or old.status == "dead")
        ]
        if lines:
            head = "No changes were made, because a service that is not in this release is still running:"
            tail = (
                "If you renamed it, add -prune to stop it first. To run both, add -allow-data-loss."
            )
            raise CliError(each_line([head, *lines, tail]))

    def check_volumes_exist(self) -> None:
        """Raise CliError if a job would be stopped in favor of a version whose volume has been deleted."""
        existing = self.state.deployed().volumes
        for job, plan in self.checked.plans:
            missing = volume_sources(job.job) - volume_sources(self.state.jobs[job.id]) - existing
            # Static and CSI volumes are not listed, but the scheduler finds them.
            if missing and view(JobPlanResponse, plan).failed_tg_allocs:
                raise CliError(
                    f"No changes were made: {job.id} needs the deleted volume {', '.join(sorted(missing))}. "
                    f"Restore the volume, or add -skip {job.id}."
                )

    def _was_requested(self, loss: Loss) -> bool:
        storage = self.checked.stack.storage
        could_keep = storage and storage.uploader and storage.creates_volumes
        if isinstance(loss, Discarded) and loss.is_file and not could_keep:
            return False
        is_unmounted = isinstance(loss, Discarded) and loss.is_unmounted
        if storage is None:
            return not is_unmounted
        if isinstance(loss, Discarded):
            [job] = (job for job, _ in self.checked.plans if job.id == loss.job)
            new = mounts_of(job.job).get(loss.task, {}).get(loss.target)
            if new is None:
                return not is_unmounted
            return new.read_only or base_name(new.source) in storage.replaced
        source = loss.backing.source
        if any(base_name(name) == base_name(_volume_of(loss)) for name in storage.edited):
            return False  # A service has written to it since the conversion.
        if base_name(source.partition("/")[0] or source) in storage.replaced:
            return True
        old = view(Job, self.state.jobs.get(loss.job, {"ID": loss.job}))
        return was_edited(loss, old, self.state.record, storage)


def plan_stack(client: Client, state: StackState, stack: Stack, scope: Scope) -> StackPlan:
    """Query the cluster for the effects of a deployment, and change nothing. Raises CliError."""
    if scope.versions is None:
        checked = check_stack(
            client,
            stack,
            client.listener,
            prune=scope.prune,
            keep=scope.keep,
            namespace=state.namespace,
        )
    else:
        checked = CheckedStack(stack, [(job, _visible_changes(state, job)) for job in stack.jobs])
    data = inspect_data(client, state, checked, scope)
    plan = make_plan(state, checked, scope, data, SystemClock.now_ns())
    if not scope.rollback_to:
        actions = {change.job: change.action for change in plan.changes}
        plan = replace(plan, drift=find_drift(client, state, checked, actions, scope.scaled or {}))
    plan = replace(plan, database=plan_database(client, state, stack))
    is_stopped = any(job.stop for job in state.specs)
    if is_stopped and has_unfinished_restore(client, state.namespace, state.name):
        plan = replace(plan, is_partly_restored=True)
    if (
        scope.rollback_to
        or scope.is_read_only
        or not any(change.action == "update" for change in plan.changes)
    ):
        return plan
    return replace(plan, forecast=forecast_revert(client, state.namespace, checked))


def _visible_changes(state: StackState, job: JobText) -> Row:
    """Return a job's plan as far as its redacted versions show it. They may differ only in what is hidden."""
    diff = diff_jobs(view(Job, state.jobs[job.id]), view(Job, job.job))
    return {"Diff": msgspec.to_builtins(diff) | {"Type": "Edited"}}


def inspect_data(
    client: Client, state: StackState, checked: CheckedStack, scope: Scope
) -> StoredData:
    """Read the allocations, variables and volumes that a deployment replaces. Raises CliError."""
    data, stack = StoredData([], {}), checked.stack
    unsaved = {new.imported_path: new.imported for new in stack.variables if new.imported}
    for job, plan in checked.plans:
        if old := state.jobs.get(job.id):
            data.files[job.id] = changed_files(client, old, job.job, unsaved)
            is_unknown = not plan or job.id in scope.unbuilt or scope.versions is not None
            if is_unknown or replaces_allocations(plan):
                data.discarded.extend(
                    discarded(client, state, old, stack.storage, view(Job, job.job))
                )
                data.discarded.extend(unmounted_data(client, old))
    for job_id in scope.removed(state, stack):
        data.discarded.extend(discarded(client, state, state.jobs[job_id], None))
    superseded = frozenset(
        name for name in _outgoing(state, stack) if holds_only_local_files(client, state, name)
    )
    steps = {job.id for job in state.specs if is_pre_start(job)}
    succeeded = {
        job.id
        for job in (stack_jobs(client, state.name, state.namespace) if steps else ())
        if job.id in steps and job.health and job.health.state == SUCCEEDED
    }
    returns = list(_returns(client, state, stack))
    return data._replace(returns=returns, superseded=superseded, succeeded_steps=succeeded)


def _outgoing(state: StackState, stack: Stack) -> set[str]:
    """Return the volumes that give way to another of their generations."""
    jobs = [view(Job, job.job) for job in stack.jobs]
    return {
        _volume_of(loss)
        for job in jobs
        for loss in (*detached(state.jobs.get(job.id, {}), job), *left_behind(state, job))
        if base_name(_volume_of(loss)) in map(base_name, volume_sources(job) - {_volume_of(loss)})
    }


def _volume_of(loss: Detached) -> str:
    """Return the volume's name without a subpath, or "" for a host path."""
    return loss.backing.source.partition("/")[0] if loss.backing.kind == "volume" else ""


def _returns(client: Client, state: StackState, stack: Stack) -> Iterator[Detached]:
    for job in stack.jobs:
        if losses := detached(state.jobs.get(job.id, {}), job.job):
            new, versions = (
                view(Job, job.job),
                views(Job, job_versions(client, state.namespace, job.id)),
            )
            # A volume that was deleted in the meantime would start empty.
            created = {name.partition("[")[0] for group in stack.volumes for name in group.names}
            created -= state.deployed().volumes
            empty = {mount.target for mount in data_mounts(new) if mount.source in created}
            for loss in losses:
                if loss.target not in empty and returns_to_earlier_data(loss, new, versions):
                    yield loss


def make_plan(
    state: StackState, checked: CheckedStack, scope: Scope, data: StoredData, now_ns: int = 0
) -> StackPlan:
    """Decide what happens to each job and its data. Pure."""
    deployed, changes = {job.id: job for job in state.specs}, []

    def losses(old: Job, new: Job | None) -> list[Loss]:
        left = [loss for loss in detached(old, new) if _volume_of(loss) not in data.superseded]
        return [*left, *(loss for loss in data.discarded if loss.job == old.id)]

    for job, plan in checked.plans:
        old, new = deployed.get(job.id, Job()), view(Job, job.job)
        files, diff = data.files.get(job.id, []), view(JobPlanResponse, plan).diff
        action = _action(old, diff, files)
        if action == "run again" and (not scope.reruns or job.id in data.succeeded_steps):
            action = "unchanged"
        is_unchanged = action in ("unchanged", "run again")
        if is_unchanged and has_pending_uploads(job.job):
            action = "update"
        elif is_unchanged and job.id in scope.unbuilt:
            action = "rebuild"
        targets = {target for mounts in mounts_of(new).values() for target in mounts}
        files = [file for file in files if file.action != "removed" or file.target not in targets]
        notes = [
            *image_notes(old, new),
            *map(str, files),
            *_changed_uploads(old, new, data.superseded),
        ]
        if job.id in scope.unbuilt and old.id:
            notes.append("image: may change, because the deployment builds it or looks it up")
        if not task_names(new).isdisjoint(scope.uninspected):
            notes.append(
                "gets a volume for each VOLUME path of its image, which this plan has not inspected"
            )
        notes += schedule_notes(old, job.job, now_ns) if now_ns else ()
        notes += _new_volumes(new, checked.stack.storage)
        notes += overlap_notes(new) if action in ("create", "update") else ()
        diff = masked_diff(plan["Diff"], old, new) if action == "update" else None
        left = [loss for loss in left_behind(state, new) if _volume_of(loss) not in data.superseded]
        changes.append(JobChange(job.id, action, [*losses(old, new), *left], notes, diff))
    removed = (deployed[job_id] for job_id in scope.removed(state, checked.stack))
    changes += [JobChange(old.id, "remove", losses(old, None)) for old in removed]
    return StackPlan(changes, scope, state, checked, data.returns, superseded=data.superseded)


def _action(old: Job, diff: JobDiff | None, files: list[FileChange]) -> Action:
    if diff is None or diff.type == "Added":
        return "create"
    if diff.type != "None":
        return "update"
    if old.status == "dead" and not old.stop and any(g.count for g in old.task_groups or ()):
        return "run again"
    return "restart" if files else "unchanged"


def _new_volumes(job: Job, storage: StackStorage | None) -> Iterator[str]:
    if storage is None:
        return
    for name in sorted(volume_sources(job) - storage.deployed.volumes):
        if name.endswith("-host-paths") and name not in storage.chosen.values():
            yield f'creates the empty volume "{name}", which keeps the services with host paths on one node'
    for mounts in mounts_of(job).values():
        for target, (_, name, _) in mounts.items():
            if name not in storage.chosen.values() or name in storage.deployed.volumes:
                continue
            line = f'creates the volume "{name}" for {target}'
            if seed := storage.seeds.get(name):
                source = "the service's current copy" if seed.written else seed.path
                if seed.hosted and storage.source_host:
                    labels = ", ".join(data.label for data in seed.hosted)
                    source = f"{labels} on {storage.source_host.name}"
                line += f", from {source or 'the Docker volume on this machine'}"
            if previous := storage.deployed.generation(base_name(name)):
                line += f', in place of "{previous}"'
            elif name in storage.anonymous:
                line += ", so updates stop the old instance first; if the data is disposable, use `tmpfs`"
            yield line


def _changed_uploads(old: Job, new: Job, superseded: Collection[str]) -> list[str]:
    before = mounts_of(old)
    return [
        f"files at {target}: changed"
        for task, mounts in mounts_of(new).items()
        for target, backing in mounts.items()
        if (previous := before.get(task, {}).get(target, backing)) != backing
        and (backing.source.startswith(PREFIX) or previous.source in superseded)
    ]
