"""Apply a stack's plan: prepare its storage, submit its release, and record what it was made from."""

import copy
import functools
from collections.abc import Callable, Sequence, Set

import msgspec

from nomadpy.api_client.client import Client, Read
from nomadpy.api_client.errors import CliError, if_interrupted
from nomadpy.api_client.routes.jobs import deregister
from nomadpy.api_client.routes.releases import stack_read, stored_stack, watch_release
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import view, views
from nomadpy.importers.jobs.stack import JobText
from nomadpy.importers.service_inputs import ServiceInputs
from nomadpy.importers.stack_storage import base_name
from nomadpy.models.image_pins import pins_of
from nomadpy.models.jobs.job import Job
from nomadpy.models.stacks.history import (
    DEPLOYED,
    SUPERSEDED,
    same_jobs,
)
from nomadpy.models.stacks.release import StackRelease
from nomadpy.models.stacks.variables import inputs_path, projects_path, record_path
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.apply import Applied, write_stack
from nomadpy.stacks.building.seeded_volumes import (
    copy_backup_schedules,
    delete_unused_generations,
    holds_only_local_files,
)
from nomadpy.stacks.data_changes import delete_moved_files, detached, remember_mounts
from nomadpy.stacks.deployed import attached_volumes, volume_sources
from nomadpy.stacks.history import History
from nomadpy.stacks.jobs import task_names
from nomadpy.stacks.operations.database import provide_database
from nomadpy.stacks.operations.deletions import warn_of_empty_volumes
from nomadpy.stacks.plan import StackPlan
from nomadpy.stacks.prefetch import prefetch_images
from nomadpy.stacks.record import Intent, Record, update_record
from nomadpy.stacks.release_files import delete_unused_variables
from nomadpy.stacks.releases import submission
from nomadpy.stacks.requests import Row, create_namespace
from nomadpy.stacks.seeding import Seeding
from nomadpy.stacks.stopping import await_migrations, stop_in_order
from nomadpy.stacks.stored_inputs import JobInputs, save_inputs, save_project

_MAX_FINDINGS = 200
_MAX_BUILDS = 100


class Deployer:
    """Applies one plan. Call `submit`, follow the rollout (rollout.py), then call `finish`. Methods raise CliError."""

    def __init__(self, client: Client, plan: StackPlan) -> None:
        self.plan = plan
        self._client, self._state, self._stack = client, plan.state, plan.checked.stack
        self._removed = plan.scope.removed(self._state, self._stack)
        self._can_record = plan.state.can_record
        self._registered: list[Row] = []
        self._is_overtaken = False
        self._allows_data_loss = False
        # An unchanged deployment has just read the record, under the lock.
        self._record_is_current = bool(plan.scope.lock) and not plan.changed
        self.release: StackRelease | None = None
        """The servers' release, as of `submit` or `finish`. It stays None if the plan submits nothing in this region."""
        self.other_regions: dict[str, StackRelease] = {}
        """The releases in other regions, as of `submit`."""
        self.number = 0
        """0 until the release is submitted."""

    @if_interrupted(
        "Some services may already be updating, or stopped so that their data can move. Run the command again to finish."
    )
    def submit(self, *, allow_data_loss: bool = False) -> Applied:
        """Verify the plan, create and seed its volumes, register its jobs, and record the release."""
        if self.plan.scope.is_read_only:
            raise CliError("A read-only plan cannot be applied, because its images were not built.")
        self.plan.verify(self._client.settings, allow_data_loss=allow_data_loss)
        self._allows_data_loss = allow_data_loss
        self._check_late_writes(self._unverified, "No changes were made, because the services lack")
        if self._stack.volumes and not self._state.jobs:
            warn_of_empty_volumes(self._client, self._state)
        prefetch_images(self._client, self.plan)
        seeds = self._stack.storage and self._stack.storage.seeds
        if self.plan.scope.expected or (self._state.jobs and (self._removed or seeds)):
            submission.admit(self._client, self.plan)
        if self.plan.database:
            if self._state.namespace in self.plan.checked.new_namespaces:
                create_namespace(self._client, self._state.namespace)
            provide_database(self._client, self._state.namespace, self.plan.database)
        if lock := self.plan.scope.lock:
            changed = {change.job for change in self.plan.changes if change.action != "unchanged"}
            await_migrations(self._client, lock, self._state.specs, changed)
            if changed or self._stack.volumes:
                lock.confirm()
        if self.plan.scope.reruns:
            rerun_exited(self._client, self.plan)
        rollback_to = self.plan.scope.rollback_to
        seeding = Seeding(self._client, self._state.namespace, self._stack)
        seeding.upload()

        def begin(record: Record) -> None:
            self._record_storage(record)
            record.unverified = self._unverified | self.plan.superseded
            job_ids = tuple(job.id for job in self._stack.jobs)
            record.unfinished = Intent(rollback_to, job_ids) if rollback_to else None

        def before_register() -> None:
            seeding.stop_writers(self._state)
            seeding.fill()
            if self._stack.storage:
                copy_backup_schedules(self._client, self._state, self._stack.storage)
            if written := self._written_volumes(self.plan.superseded):
                raise CliError(
                    f"No services were changed, because one may have written to {written} since the plan was made."
                )
            if lock:
                lock.confirm()
            self.save(begin)
            self._stop_previous_writers()

        applied = write_stack(
            self._client, self.plan.checked, self._client.listener, before_register, self._register
        )
        self._record_release(applied)
        return applied._replace(superseded=self.plan.superseded)

    def finish(self, status: int, *, is_detached: bool = False) -> int:
        """Complete the record. Returns `status`, or 1 if the release has failed for a reason that the caller did not see."""
        if self.release and not is_detached:
            self.release = next(
                watch_release(self._client, self.release.namespace, self.release.id)
            )
            self._is_overtaken = self.release.status == SUPERSEDED
            if self.release.failure and not status:
                self._client.warn(one_line(f"The release failed. {self.release.failure.reason}."))
                status = 1

        def record_result(record: Record) -> None:
            record.unfinished = None
            if not status:
                self._record_definitions(record)

        self.save(record_result)
        # Until now, a failed update could return to a version that needs them.
        if not (status or is_detached):
            delete_moved_files(self._client, self._state, views(Job, self._registered))
            self._retire_superseded()
        return status

    @functools.cached_property
    def _unverified(self) -> set[str]:
        """The volumes that an interrupted or detached deployment left unchecked, and that still are not mounted."""
        jobs = [*self._state.jobs.values(), *(job.job for job in self._stack.jobs)]
        mounted = {source for job in jobs for source in volume_sources(job)}
        return (self._state.record.unverified & self._state.deployed().volumes) - mounted

    def _written_volumes(self, names: Set[str]) -> str:
        """List those of these copies of local files that are no longer known to be unwritten."""
        return ", ".join(
            f'"{name}"'
            for name in sorted(names)
            if not (
                self._allows_data_loss or holds_only_local_files(self._client, self._state, name)
            )
        )

    def _check_late_writes(self, names: Set[str], opening: str) -> None:
        """Raise CliError if a previous instance wrote to one of these volumes before it exited."""
        state = self._state
        if written := self._written_volumes(names):
            # The history already has the release that an earlier command made.
            earlier = state.history.releases[: -1 if names & self._unverified else None]
            words = ["-allow-data-loss", state.name, *(str(row.number) for row in earlier[-1:])]
            back = format_command(
                self._client.settings, "stack rollback", words, namespace=state.namespace
            )
            raise CliError(
                f"{opening} what their previous instances may have written to {written} during an update. "
                "That volume and the current one are both kept. To continue without those writes, deploy with -allow-data-loss. "
                f"To return to them, and detach any that came later, run: {back}"
            )

    def _retire_superseded(self) -> None:
        names = self.plan.superseded | self._unverified
        self._check_late_writes(names, "The release is running, but its services lack")
        if names:
            self.save(lambda record: record.unverified.difference_update(names))
            delete_unused_generations(self._client, self._state, names)

    def _stop_previous_writers(self) -> None:
        """A renamed database must have exited before it starts under its new name."""
        writers = {
            old.id: old
            for old, _, _ in self.plan.handovers()
            if old.stop or old.id in self._removed
        }
        if running := stop_in_order(self._client, list(writers.values())):
            raise CliError(
                f"{', '.join(running)} may still be writing to data that another service takes over. "
                "Check that its node is reachable."
            )

    def _register(self) -> list[tuple[JobText, Row]]:
        response, registered = submission.submit(self._client, self.plan)
        self.release = response.release
        self.other_regions = response.other_regions
        self.number = self.release.number if self.release else 0
        return registered

    def save(self, change: Callable[[Record], object]) -> Record:
        """Update the record. A failure is a warning, because the deployment itself can continue."""
        if self._record_is_current:
            change(record := copy.deepcopy(self._state.record))
            if record == self._state.record:
                return record
            self._record_is_current = False
        if self._can_record:
            try:
                return update_record(self._client, self._state.namespace, self._state.name, change)
            except CliError as error:
                self._can_record = False
                self._client.warn(f"{error}\nThe stack's record will be incomplete.")
        return Record()

    def _record_storage(self, record: Record) -> None:
        record.project = self.plan.scope.project or record.project
        if storage := self._stack.storage:
            record.project = storage.project or record.project
            record.paths |= storage.paths
            record.anonymous |= {base_name(name): task for name, task in storage.anonymous.items()}
            record.origins = {
                name: origin
                for name, origin in record.origins.items()
                if name in storage.deployed.origins or name in storage.seeds
            }
            record.baselines = {**storage.deployed.baselines, **storage.baselines}
            for job in self._stack.jobs:
                old = view(Job, self._state.jobs.get(job.id, {}))
                remember_mounts(record, old, view(Job, job.job), storage)
                if any(inputs != ServiceInputs() for inputs in self._inputs_of(job.job).values()):
                    record.without_inputs.discard(job.id)
                else:
                    record.without_inputs.add(job.id)
                record.volumes.pop(job.id, None)
                if names := set(map(base_name, volume_sources(job.job))) & storage.chosen.keys():
                    record.volumes[job.id] = sorted(names)

    def _record_release(self, applied: Applied) -> None:
        state = self._state
        if not state.can_record:
            self._client.warn(
                f'This token cannot read "{record_path(state.name)}", so the stack\'s storage decisions are not recorded.'
            )
            return
        jobs = {job_id: job for job_id, job in state.jobs.items() if job_id not in self._removed}
        steps = self.release.services if self.release else ()
        digests = {step.job_id: step.digest for step in steps}
        # Some of the jobs may still be waiting for their turn.
        self._registered = [
            job.job | {"Namespace": job.namespace, "JobModifyIndex": response["JobModifyIndex"]}
            for job, response in applied.registered
            if job.id in digests
        ]
        jobs |= {job["ID"]: job for job in self._registered}

        def change(record: Record) -> None:
            remember_generations(record, [job.job for job in self._stack.jobs])
            remember_pins(
                record,
                [job for job in state.specs if job.id in self._removed and detached(job, None)],
            )
            for task in (task for job in jobs.values() for task in task_names(job)):
                record.kept_pins.pop(task, None)
            record.left_mounts = {k: v for k, v in record.left_mounts.items() if k not in jobs}
            record.left_readers = {k: v for k, v in record.left_readers.items() if k not in jobs}
            for job_id in self._removed:
                record.volumes.pop(job_id, None)
                record.definitions.pop(job_id, None)
                record.written_mounts.pop(job_id, None)
                record.without_inputs.discard(job_id)
            self._record_definitions(record, only_new=True)
            builds = self.plan.scope.builds
            earlier = [pair for pair in record.builds.items() if pair[0] not in builds]
            current = [pair for pair in builds.items() if pair[1]]
            record.builds = dict([*earlier, *current][-_MAX_BUILDS:])
            if self.plan.scope.scaled is not None:
                record.scaled = self.plan.scope.scaled
            if self._stack.storage:
                record.findings = sorted(self._stack.storage.findings)[:_MAX_FINDINGS]

        record = self.save(change)
        scope = {"namespace": state.namespace}
        reads = [
            Read(f"/v1/var/{inputs_path(job['ID'])}", scope)
            for job in self._registered
            if self._inputs_of(job)
        ]
        reads += [Read("/v1/vars", scope | {"prefix": f"nomad/jobs/{job_id}/"}) for job_id in jobs]
        if self.plan.scope.saved:
            reads.append(stack_read(state.namespace, state.name))
            reads.append(Read(f"/v1/var/{projects_path(state.name)}", scope))
        try:
            with self._client.read_ahead(reads):
                for stored in self._registered if self._can_record else ():
                    if inputs := self._inputs_of(stored):
                        save_inputs(self._client, stored, inputs, digests[stored["ID"]])
                if self._can_record and (saved := self.plan.scope.saved):
                    saved.job_digests = set(digests.values())
                    stack = stored_stack(self._client, state.namespace, state.name)
                    history = state._replace(record=record, stored=stack).history
                    save_project(self._client, state, saved, history.releases)
                for stored in jobs.values():
                    delete_unused_variables(self._client, stored, SystemClock.now_ns())
        except CliError as error:
            self._client.warn(f"{error}\nThe next deployment tries again.")

    def _inputs_of(self, job: Row) -> JobInputs:
        checkouts = self._stack.storage.checkouts if self._stack.storage else {}
        return {task: checkouts[task].inputs for task in sorted(task_names(job) & checkouts.keys())}

    def _record_definitions(self, record: Record, *, only_new: bool = False) -> None:
        storage = self._stack.storage
        for job in self._stack.jobs:
            if only_new and job.id in self._state.jobs:
                continue
            record.definitions.pop(job.id, None)
            tasks = task_names(job.job)
            record.protected_tasks -= tasks
            if storage is not None:
                if detached(job.job, None):
                    record.definitions[job.id] = storage.definitions
                inspected = {task for task in tasks if storage.image_volumes(task) is not None}
                record.protected_tasks |= inspected - {task for task, _ in storage.unprotected}

    def recovery_advice(self, history: History) -> str:
        """Return the way back to a good release after a failure, or "". history: as read after `finish`."""
        state, target = self._state, history.rollback_target()
        if (
            target is None
            or self._is_overtaken  # A rollback would undo the other command's work.
            or (self.number and same_jobs(target.jobs, history.releases[-1].jobs))
            or history.status(history.releases[-1]) == DEPLOYED
        ):
            return ""
        settings = self._client.settings
        if history.is_current(target):
            if self.release and self.release.reverts and self.release.has_result:
                return ""  # The release's notes say how its revert ended.
            if not history.is_reverting(target):
                return f"Every service of release {target.number} is back on that release."
            hint = format_command(settings, "stack ps", [state.name], namespace=state.namespace)
            return f"The return to release {target.number} has not finished. To check on it, run: {hint}"
        hint = format_command(settings, "stack rollback", [state.name], namespace=state.namespace)
        if self.release and self.release.reverts:
            return f"To return the other services to release {target.number} too, run: {hint}"
        changed = (
            [step.job_id for step in self.release.services if step.changed] if self.release else []
        )
        if changed and not any(history.has_current(history.releases[-1], job) for job in changed):
            return f"The failed changes are no longer running, but the stack differs from release {target.number}, the last one that passed."
        return f"The failed changes are still in place.\nTo return every service to release {target.number}, run: {hint}"


def rerun_exited(client: Client, plan: StackPlan) -> None:
    """Stop the unchanged jobs that have exited, so that registering them runs them again."""
    for job in plan.exited_jobs():
        deregister(client, job.id, job.namespace)


def remember_pins(record: Record, jobs: Sequence[Job]) -> None:
    """Record the images of jobs that are being removed, but whose data stays."""
    for task, pin in (pair for job in jobs for pair in pins_of(job)):
        record.kept_pins[task.name] = msgspec.structs.replace(pin, adopted=False)


def remember_generations(record: Record, jobs: Sequence[Job | Row]) -> None:
    """Record the generation that each reseeded volume is mounted at, for when the jobs are gone."""
    reseeded = {base_name(name) for name in record.origins} | record.attached.keys()
    for name, generation in attached_volumes(jobs).items():
        if name != generation or name in reseeded:
            record.attached[name] = generation
