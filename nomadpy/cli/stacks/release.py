"""Deploy a stack as one release: check its plan, apply it, record it, and report what is running."""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.job.rows import running_of
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.hints import proposed
from nomadpy.cli.core.output import now_ns, say, table, warn
from nomadpy.cli.progress.follow import NOT_PLACED, ROLLED_BACK
from nomadpy.cli.progress.retrying_reads import SteadyReader
from nomadpy.cli.stacks.plan import Plan
from nomadpy.cli.stacks.seeding import Seeding
from nomadpy.importers.jobs.stack import JobText, Stack
from nomadpy.importers.stack_storage import base_name
from nomadpy.stacks.apply import Applied, apply_stack, listed_jobs, stack_name
from nomadpy.stacks.data_changes import detached
from nomadpy.stacks.deployed import StackState, attached_volumes, read_stack, volume_sources
from nomadpy.stacks.history import History, abandon_after, add_release, digest, same_jobs
from nomadpy.stacks.record import (
    DEPLOYED,
    FAILED,
    SUBMITTED,
    Intent,
    Record,
    record_path,
    update_record,
)
from nomadpy.stacks.release_files import delete_unused_variables
from nomadpy.stacks.requests import Row, find, job_versions, live_allocations, tasks_of

__all__: list[str] = []


class StackRelease:
    """One deployment of a stack whose jobs are in one namespace. Methods raise CliError.

    keep: the IDs of deployed jobs that are not part of this deployment, but are not obsolete either.
    """

    def __init__(
        self, call: Call, state: StackState, stack: Stack, keep: Collection[str] = ()
    ) -> None:
        self._call, self._client = call, call.client
        self._state, self._stack, self._keep = state, stack, keep
        obsolete = state.jobs.keys() - {job.id for job in stack.jobs} - set(keep)
        self._removed = sorted(obsolete) if call.options.on("prune") else []
        self._can_record = state.can_record
        self._registered: list[Row] = []
        self.number = 0
        """0 until the release is recorded."""

    def apply(self, review: Callable[[Plan], None], rollback_to: int = 0) -> Applied:
        """Register the jobs. review: prints and checks the plan, before the first change."""
        seeding = Seeding(self._client, self._state.namespace, self._stack)

        def preview(plans: list[tuple[JobText, Row]]) -> None:
            review(Plan(self._call, self._state, self._stack, plans, self._removed))
            seeding.upload()

        def begin(record: Record) -> None:
            self._record_storage(record)
            abandon_after(record, rollback_to)
            if rollback_to:
                record.unfinished = Intent(rollback_to, tuple(job.id for job in self._stack.jobs))
            else:
                record.unfinished = None if record.releases else Intent()

        def before_register() -> None:
            seeding.fill()
            self.save(begin)

        applied = apply_stack(
            self._client,
            self._stack,
            prune=self._call.options.on("prune"),
            report=say,
            preview=preview,
            before_register=before_register,
            keep=self._keep,
            namespace=self._state.namespace,
        )
        self._record_release(applied, f"rollback to {rollback_to}" if rollback_to else "")
        return applied

    def conclude(self, status: int) -> int:
        """Record the result of following the rollout, and return the exit code.

        After a failure, print which release each job runs.
        """
        is_detached = self._call.options.on("detach")
        replaced = [] if is_detached else self._replaced_jobs()
        if status:
            replaced = [job for job in replaced if not self._was_reverted(job)]
        if replaced:
            names = ", ".join(job["ID"] for job in replaced)
            warn(f"Another command changed {names} during this deployment.")
            status = 1
        # The scheduler keeps trying, and services show by becoming stable that it has succeeded.
        is_waiting = status == NOT_PLACED and all(
            (job.job.get("Type") or "service") == "service" for job in self._stack.jobs
        )

        def record_result(record: Record) -> None:
            record.unfinished = None
            for release in record.releases:
                # A release that once worked stays a rollback target.
                if release.number == self.number and release.status != DEPLOYED:
                    followed = FAILED if status else DEPLOYED
                    release.status = SUBMITTED if is_detached or is_waiting else followed
            if not status:
                self._record_definitions(record)

        self.save(record_result)
        if status:
            self._report_failure(is_overtaken=bool(replaced))
        return status

    def _replaced_jobs(self) -> list[Row]:
        """Return the jobs whose specification is no longer the one that this command registered."""
        reader, replaced = SteadyReader(self._client, warn), []
        for job in self._registered:
            read = partial(job_versions, self._client, job["Namespace"], job["ID"])
            versions = reader.retry(read)
            # An upgrade can add fields to stored jobs, so compare versions from the same response.
            submitted = next((row for row in versions if row["Version"] == job["Version"]), job)
            if versions and digest(versions[0]) != digest(submitted):
                replaced.append(job)
        return replaced

    def _was_reverted(self, job: Row) -> bool:
        path = f"/v1/job/{escaped(job['ID'])}/deployments"
        return any(
            row["JobVersion"] >= job["Version"] and ROLLED_BACK in row["StatusDescription"]
            for row in find(self._client, path, job["Namespace"]) or ()
        )

    def save(self, change: Callable[[Record], object]) -> Record:
        """Update the record. A failure is a warning, because the deployment itself can continue."""
        if self._can_record:
            try:
                return update_record(self._client, self._state.namespace, self._state.name, change)
            except CliError as error:
                self._can_record = False
                warn(f"{error}\nThe stack's history will be incomplete.")
        return Record()

    def _record_storage(self, record: Record) -> None:
        if not record.releases and self._state.jobs and record.unfinished is None:
            jobs = list(self._state.jobs.values())
            add_release(record, jobs, max(job["SubmitTime"] for job in jobs), "already deployed")
        if storage := self._stack.storage:
            record.paths |= storage.paths
            record.anonymous |= {base_name(name): task for name, task in storage.anonymous.items()}
            record.origins = {
                name: origin
                for name, origin in record.origins.items()
                if name in storage.deployed.origins or name in storage.seeds
            }
            for job in self._stack.jobs:
                record.volumes.pop(job.id, None)
                if names := set(map(base_name, volume_sources(job.job))) & storage.chosen.keys():
                    record.volumes[job.id] = sorted(names)

    def _record_release(self, applied: Applied, description: str) -> None:
        state = self._state
        if not state.can_record:
            warn(
                f'This token cannot read "{record_path(state.name)}", so the release is not recorded.'
            )
            return
        jobs = {job_id: job for job_id, job in state.jobs.items() if job_id not in self._removed}
        for job, response in applied.registered:
            # The job may already have been reverted.
            for version in reversed(job_versions(self._client, job.namespace, job.id)):
                if version["JobModifyIndex"] <= response["JobModifyIndex"]:
                    jobs[job.id] = version
        self._registered = [jobs[job.id] for job, _ in applied.registered if job.id in jobs]

        def change(record: Record) -> None:
            add_release(record, list(jobs.values()), now_ns(), description)
            remember_generations(record, [job.job for job in self._stack.jobs])
            for job_id in self._removed:
                record.volumes.pop(job_id, None)
                record.definitions.pop(job_id, None)
            self._record_definitions(record, only_new=True)

        releases = self.save(change).releases
        self.number = releases[-1].number if releases else 0
        try:
            for stored in jobs.values():
                delete_unused_variables(self._client, stored, now_ns())
        except CliError as error:
            warn(f"{error}\nThe next deployment tries again.")

    def _record_definitions(self, record: Record, *, only_new: bool = False) -> None:
        storage = self._stack.storage
        for job in self._stack.jobs:
            if only_new and job.id in self._state.jobs:
                continue
            record.definitions.pop(job.id, None)
            tasks = {task["Name"] for _, task in tasks_of(job.job)}
            record.protected_tasks -= tasks
            if storage is not None:
                if detached(job.job, None):
                    record.definitions[job.id] = storage.definitions
                inspected = {task for task in tasks if storage.image_volumes(task) is not None}
                record.protected_tasks |= inspected - {task for task, _ in storage.unprotected}

    def _report_failure(self, *, is_overtaken: bool) -> None:
        state = read_stack(self._client, self._state.namespace, self._state.name)
        history = read_history(self._client, state)
        say("\n" + services_table(self._client, state, history))
        if is_overtaken:
            # A rollback would undo the other command's work.
            return
        target = history.rollback_target()
        if (
            target is None
            or (self.number and same_jobs(target.jobs, history.releases[-1].jobs))
            or history.status(history.releases[-1]) == DEPLOYED
        ):
            return
        if history.is_current(target):
            say(f"Every service of release {target.number} is back on that release.")
        else:
            settings = self._client.settings
            hint = proposed(settings, "stack rollback", [state.name], namespace=state.namespace)
            say(f"To return every service to release {target.number}, run: {hint}")


def rerun_exited(client: Client, plan: Plan) -> None:
    """Stop the unchanged jobs that have exited, so that registering them runs them again."""
    for job in plan.exited_jobs():
        query = {"namespace": job.namespace}
        client.delete(f"/v1/job/{escaped(job.id)}", query, doing=f'resetting job "{job.id}"')


def remember_generations(record: Record, jobs: list[Row]) -> None:
    """Record the generation that each reseeded volume is mounted at, for when the jobs are gone."""
    reseeded = {base_name(name) for name in record.origins} | record.attached.keys()
    for name, generation in attached_volumes(jobs).items():
        if name != generation or name in reseeded:
            record.attached[name] = generation


def read_history(client: Client, state: StackState) -> History:
    """Return a stack's releases with its jobs' versions."""
    versions = {job_id: job_versions(client, state.namespace, job_id) for job_id in state.jobs}
    return History(
        state.record.releases,
        {job_id: retained for job_id, retained in versions.items() if retained},
        state.record.unfinished,
    )


def services_table(client: Client, state: StackState, history: History) -> str:
    """Format each job's health, and the releases that its instances run."""
    return table("Job|Release|Health|Running|Reason", _service_rows(client, state, history))


def _service_rows(client: Client, state: StackState, history: History) -> list[tuple[str, ...]]:
    rows: list[tuple[str, ...]] = []
    for stub in listed_jobs(client, state.namespace):
        job_id, health = stub["ID"], stub.get("Health") or {}
        if stack_name(stub) != state.name or job_id not in history.versions:
            continue
        allocs = live_allocations(client, state.namespace, job_id)
        running = sorted(
            {alloc["JobVersion"] for alloc in allocs if alloc["DesiredStatus"] == "run"}
        )
        target = _release_label(history, job_id, history.versions[job_id][0]["Version"])
        labels = dict.fromkeys(_release_label(history, job_id, version) for version in running)
        release = ", ".join(labels) or target
        if labels and target not in labels:
            release += f" ({target} is not running)"
        state_and_counts = (
            (health["State"], running_of(health)) if health else (stub["Status"], "-")
        )
        rows.append((job_id, release, *state_and_counts, health.get("Reason") or "-"))
    return rows


def _release_label(history: History, job_id: str, version: int) -> str:
    """An unchanged job belongs to several releases. Prefer the newest one that has not failed."""
    releases = history.releases_of(job_id, version)
    releases = [release for release in releases if release.status != FAILED] or releases
    return str(releases[-1].number) if releases else f"job version {version}"
