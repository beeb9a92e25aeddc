"""The synchronous client."""

import contextlib
import functools
import os
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any, Literal, Self, Unpack

from nomadpy.api_client.client import ANSWER_S, Settings, escaped
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.progress import Listener, Meter
from nomadpy.api_client.routes import runs
from nomadpy.api_client.run_files import downloads
from nomadpy.models import replies
from nomadpy.models.access.variable import Variable, VariableMetadata
from nomadpy.models.allocations.allocation import AllocationListStub
from nomadpy.models.event import Event
from nomadpy.models.faults import ServiceFaultSpec
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.jobs.health import JobHealth
from nomadpy.models.jobs.job import Job, JobListStub
from nomadpy.models.jobs.run import SUCCEEDED, Run
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.nodes.node import NodeListStub
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import ConflictError, NotFoundError, ValidationError
from nomadpy.sdk import _faults, _lock, _runs, _storage, _streams, _task_output, _waiting
from nomadpy.sdk._cancellation import Deadline
from nomadpy.sdk._constructors import Strings, nanoseconds, string_list
from nomadpy.sdk._errors import JobFailedError, warn
from nomadpy.sdk._job_files import flag_value, validate
from nomadpy.sdk._results import KeyEdit, LogLine, Output, Plan, StackDeployment, Submission
from nomadpy.sdk._runs import RunOptions
from nomadpy.sdk._transport import Transport, decode, discover_settings
from nomadpy.sdk._waiting import Progress, job_path
lazy from nomadpy.api_client.monitoring.placement import failures
lazy from nomadpy.jobspec.diff_text import diff_lines
lazy from nomadpy.local.application import application_files
lazy from nomadpy.local.hcl_job import Variables
lazy from nomadpy.sdk._stacks import connect, deploy
lazy from nomadpy.stacks.building.project import plan_project
lazy from nomadpy.stacks.building.sources import Sources
lazy from nomadpy.stacks.operations.rollback import plan_rollback
lazy from nomadpy.stacks.operations.status import ReleaseSummary, list_releases, require_history
lazy from nomadpy.stacks.plan import StackPlan

DEFAULT_TIMEOUT = timedelta(minutes=15)
"""Longer than a deployment's default progress deadline, so that the deployment's own failure is reported."""
_RUN_AGAIN = "To start a new run, change the job's meta, or give it parameters and use dispatch()."


class BaseClient:
    """The configuration that the synchronous and asyncio clients have in common."""

    def __init__(
        self,
        address: str | None = None,
        *,
        context: str | None = None,
        token: str | None = None,
        namespace: str | None = None,
        region: str | None = None,
        ca_cert: str | None = None,
        retry_for: timedelta = timedelta(minutes=1),
        settings: Settings | None = None,
    ) -> None:
        """The arguments work like the CLI's flags. `settings` replaces them, the environment and the contexts."""
        flags = {
            "address": address,
            "context": context,
            "token": token,
            "namespace": namespace,
            "region": region,
            "ca-cert": ca_cert,
        }
        if settings and any(flags.values()):
            raise ValidationError("Pass either settings or the other connection arguments.")
        try:
            settings, token_file = (settings, "") if settings else discover_settings(flags)
            self._transport = Transport(settings, token_file, retry_for)
        except CliError as error:
            raise ValidationError(str(error)) from None

    @property
    def settings(self) -> Settings:
        """The address, namespace and credentials in use."""
        return self._transport.settings


class Client(BaseClient):
    """A client for one namespace of a cluster. Threads can share it. Every method raises NomadError."""

    def close(self) -> None:
        """Close idle connections."""
        self._transport.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    # -- changing jobs --

    def plan(self, job: Job) -> Plan:
        """Validate a job, and return what running it would change."""
        self._check(job)
        transport, path = self._transport, f"{job_path(job.id)}/plan"
        response = transport.retry(
            lambda: transport.send_once("PUT", path, {"Job": job, "Diff": True})
        )
        plan = decode(response, dict[str, Any])
        warn(plan["Warnings"])
        with transport.connection() as connection:
            problems = [
                "\n".join(failures(connection, {group: metrics}))
                for group, metrics in (plan["FailedTGAllocs"] or {}).items()
            ]
        problems += filter(None, [plan.get("WillFail")])
        diff = plan["Diff"]
        return Plan(
            diff["Type"] != "None", "\n".join(diff_lines(diff)), problems, plan["JobModifyIndex"]
        )

    def run(self, job: Job, *, check_index: int | None = None) -> Submission:
        """Validate and submit a job, without waiting. Raises ConflictError if `check_index` is out of date."""
        self._check(job)
        body = {"Job": job, "EnforceIndex": check_index is not None, "JobModifyIndex": check_index}
        return self._submit(job.id, "/v1/jobs", body, is_batch=job.type in ("batch", "sysbatch"))

    def scale(self, job_id: str, group: str, count: int) -> Submission:
        """Set a group's count. The servers reject this during a deployment."""
        body = {"Target": {"Group": group}, "Count": count}
        return self._submit(job_id, f"{job_path(job_id)}/scale", body)

    def rollback(self, job_id: str) -> Submission:
        """Submit the previous release that deployed successfully, with the current counts."""
        job = self.job(job_id)
        if owning_stack(job) is not None:
            raise ValidationError(
                f'Job "{job_id}" was deployed by `nomadpy up`. '
                "Use rollback_stack() or `nomadpy job rollback`, which check that no stored data is lost."
            )
        return self._submit(
            job_id, f"{job_path(job_id)}/rollback", {"EnforcePriorVersion": job.version}
        )

    def stop(self, job_id: str, *, purge: bool = False) -> Submission:
        """Stop a job. `purge` also deletes it and its history. Raises NotFoundError."""
        # The API reports success for a misspelled ID.
        job = self.job(job_id)
        response = self._transport.write("DELETE", job_path(job_id), query={"purge": purge})
        index = decode(response, replies.JobDeregisterResponse).job_modify_index
        return Submission(job.id, index, is_stop=True)

    def dispatch(
        self,
        job_id: str,
        *,
        meta: Mapping[str, str] | None = None,
        payload: bytes | str = b"",
        idempotency_token: str = "",
    ) -> Submission:
        """Start a run of a parameterized job. A repeated `idempotency_token` returns the earlier run."""
        body = {
            "Meta": dict(meta or {}),
            "Payload": payload.encode() if isinstance(payload, str) else payload,
        }
        query = {"idempotency_token": idempotency_token} if idempotency_token else None
        response = self._transport.write("PUT", f"{job_path(job_id)}/dispatch", body, query)
        child = decode(response, replies.JobDispatchResponse)
        return Submission(
            child.dispatched_job_id, child.job_create_index, is_run=bool(child.run_id)
        )

    def _check(self, job: Job) -> None:
        validate(job)
        # Later calls name the job only by its ID, so they would reach a different job.
        for name, requested, allowed in (
            ("namespace", job.namespace, ("", self.settings.namespace or "default")),
            ("region", job.region, ("", "global", self.settings.region)),
        ):
            if requested not in allowed:
                raise ValidationError(
                    f'Job "{job.id}" sets the {name} "{requested}". '
                    f'Use Client({name}="{requested}"), or sdk.replace(job, {name}="").'
                )

    def _submit(
        self, job_id: str, path: str, body: object, *, is_batch: bool = False
    ) -> Submission:
        response = decode(self._transport.write("PUT", path, body), replies.JobRegisterResponse)
        warn(response.warnings)
        if is_batch and response.job_modify_index < response.eval_create_index:
            warn(
                f'Job "{job_id}" is unchanged, so its running and finished tasks do not run again, '
                f"and wait() and result() report that earlier run. {_RUN_AGAIN}"
            )
        return Submission(job_id, response.job_modify_index)

    # -- runs --

    def call(
        self,
        job_id: str,
        *,
        check: bool = True,
        timeout: timedelta | None = DEFAULT_TIMEOUT,
        **options: Unpack[RunOptions],
    ) -> Run:
        """Start a run of a parameterized job, and return it once it has finished.

        Raises like `wait_run`, but IndefiniteError if the run has started and cannot be read.
        """
        job_path(job_id)
        deadline = Deadline(timeout)
        run = _runs.submit(self._transport, job_id, options, _runs.block_s(deadline))
        return _runs.wait_after_submit(self._transport, run, deadline, check=check)

    def start_run(self, job_id: str, **options: Unpack[RunOptions]) -> Run:
        """Upload the inputs and start a run, without waiting."""
        job_path(job_id)
        return _runs.submit(self._transport, job_id, options)

    def map(
        self,
        job_id: str,
        items: Iterable[RunOptions],
        *,
        max_pending: int = 100,
        check: bool = True,
        timeout: timedelta | None = None,
    ) -> Generator[Run]:
        """Start a run for each item as you iterate, and yield the finished runs in the same order.

        `timeout` applies to each wait. An error, or closing the iterator, cancels the runs that are still pending.
        Items with an `idempotency_key` can be resumed: those that have started finish, and the next `map` executes only
        those without a result.
        """
        job_path(job_id)
        return _runs.map_runs(
            self._transport, job_id, items, max_pending=max_pending, check=check, timeout=timeout
        )

    def wait_run(
        self, run: Run | str, *, check: bool = True, timeout: timedelta | None = DEFAULT_TIMEOUT
    ) -> Run:
        """Return a run once it has finished. Raises WaitTimeoutError, and RunFailedError unless `check` is false."""
        return _runs.wait(self._transport, run, Deadline(timeout), check=check)

    def get_run(self, run: Run | str) -> Run:
        """Return a run's current state."""
        return _runs.read(self._transport, _runs.id_of(run))

    def runs(self, job_id: str, *, state: str = "") -> Generator[Run]:
        """Iterate over a job's runs, newest first, without their instances."""
        return self._transport.pages(list[Run], f"{job_path(job_id)}/runs", state=state)

    def find_run(self, job_id: str, idempotency_key: str) -> Run | None:
        """Return the job's run that was started with this key, without its instances, or None."""
        route = functools.partial(runs.list_runs, job_id=job_id, per_page=1, key=idempotency_key)
        page, _ = self._transport.call(route)
        return page[0] if page else None

    def cancel_runs(self, job_id: str, *, state: str = "") -> int:
        """Start to stop all of a job's runs, or with state="queued" those that have not started, and return their number."""
        return _runs.cancel_runs(self._transport, job_id, state)

    def cancel_run(self, run: Run | str) -> Run:
        """Start to stop a run. Raises ConflictError if it has finished in another way."""
        route = functools.partial(runs.cancel_run, run_id=_runs.id_of(run))
        return self._transport.call(route, is_write=True)

    def retry_run(self, run: Run | str) -> Run:
        """Start a new run for the instances that did not succeed, without waiting."""
        route = functools.partial(
            runs.retry_run, run_id=_runs.id_of(run), key=SystemEntropy().uuid()
        )
        return self._transport.call(route, is_write=True)

    def delete_run(self, run: Run | str) -> None:
        """Delete a finished run and its files."""
        route = functools.partial(runs.delete_run, run_id=_runs.id_of(run))
        self._transport.call(route, is_write=True)

    def delete_runs(self, job_id: str, *, older_than: timedelta, state: str = "") -> int:
        """Delete a job's results that are at least this old, optionally only in one state, and return their number."""
        return _runs.delete_runs(self._transport, job_id, older_than, state)

    def download(self, run: Run | str, directory: str | os.PathLike[str]) -> list[Path]:
        """Save a finished run's outputs, and return their paths. Several instances get a subdirectory each."""
        run = _runs.read(self._transport, run)
        with self._transport.converting_errors():
            return downloads.save_outputs(self._transport.call, run, Path(directory), Meter())

    def read_output(
        self, run: Run | str, name: str, *, index: int | None = None, group: str = ""
    ) -> bytes:
        """Return the contents of one of a finished run's outputs."""
        run = _runs.read(self._transport, run)
        with self._transport.converting_errors():
            return downloads.read_output(self._transport.call, run, name, index=index, group=group)

    def read_stdout(
        self,
        run: Run | str,
        *,
        index: int | None = None,
        group: str = "",
        task: str = "",
        check: bool = True,
    ) -> bytes:
        """Return the stdout of a finished run's task, with a NomadWarning if it is not exact.

        Raises RunFailedError if part of it was lost, unless `check` is false.
        """
        run = _runs.read(self._transport, run)
        with self._transport.converting_errors():
            instance, selected = downloads.select_task(run, index=index, group=group, task=task)
        return _runs.stdout_of(self._transport, run, instance, selected, check=check)

    def follow_stdout(
        self,
        run: Run | str,
        *,
        index: int | None = None,
        group: str = "",
        task: str = "",
        on_retry: Callable[[], object] | None = None,
    ) -> Generator[bytes]:
        """Yield a task's stdout as it is written, until the run has finished. This includes attempts that fail.

        When a warm run's output starts over, this calls `on_retry`, or else issues a NomadWarning.
        """
        return _runs.follow_stdout(
            self._transport, run, index=index, group=group, task=task, on_retry=on_retry
        )

    # -- stacks --

    def plan_stack(
        self,
        *files: str | os.PathLike[str],
        name: str = "",
        services: Strings = (),
        env_files: Strings = (),
        profiles: Strings = (),
        variables: Mapping[str, object] | None = None,
        prune: bool = False,
        keep_missing: bool = False,
        clear_missing: bool = False,
        ignore_mount_options: bool = False,
        reseed: Strings = (),
        keep_volumes: Strings = (),
        start_empty: bool = False,
        accept: Strings = (),
        pull: bool = False,
        progress: Listener | None = None,
    ) -> StackPlan:
        """Return what `nomadpy up` would change. This builds and uploads images, but changes no job or volume."""
        with connect(self._transport, progress) as client:
            sources = Sources(
                paths=application_files([os.fspath(file) for file in files]),
                name=name,
                namespace=self.settings.namespace,
                services=string_list(services, "services"),
                env_files=string_list(env_files, "env_files"),
                profiles=string_list(profiles, "profiles"),
                variables=Variables({k: flag_value(v) for k, v in (variables or {}).items()}),
                prune=prune,
                keep_missing=keep_missing,
                clear_missing=clear_missing,
                ignore_mount_options=ignore_mount_options,
                reseed=string_list(reseed, "reseed"),
                keep_volumes=string_list(keep_volumes, "keep_volumes"),
                start_empty=start_empty,
                accept=string_list(accept, "accept"),
                pull=pull,
            )
            return plan_project(client, sources)

    def plan_stack_rollback(
        self,
        name: str,
        release: int | None = None,
        *,
        skip: Strings = (),
        prune: bool = False,
        run_migrations: bool = False,
    ) -> StackPlan | None:
        """Return what `nomadpy stack rollback` would change, or None if the stack is already on that release."""
        with connect(self._transport) as client:
            return plan_rollback(
                client,
                name,
                release,
                skip=string_list(skip, "skip"),
                prune=prune,
                run_migrations=run_migrations,
            )

    def deploy_stack(
        self,
        plan: StackPlan,
        *,
        allow_data_loss: bool = False,
        monitor: bool | None = None,
        ignore_requests: bool = False,
        timeout: timedelta | None = DEFAULT_TIMEOUT,
        progress: Listener | None = None,
    ) -> StackDeployment:
        """Apply a plan, and wait as `nomadpy up` does without a terminal. Raises ConflictError if the stack has changed since the plan."""
        return deploy(
            self._transport,
            plan,
            allow_data_loss,
            timeout,
            progress,
            monitor=monitor,
            ignore_requests=ignore_requests,
        )

    def rollback_stack(self, name: str, release: int | None = None) -> StackDeployment | None:
        """Deploy the result of `plan_stack_rollback`, if there is one."""
        plan = self.plan_stack_rollback(name, release)
        return None if plan is None else self.deploy_stack(plan)

    def stack_history(self, name: str) -> list[ReleaseSummary]:
        """Return a stack's last ten releases, newest first."""
        with connect(self._transport) as client:
            return list_releases(require_history(client, name)[1])

    # -- waiting --

    def wait(
        self,
        job: Submission | str,
        *,
        timeout: timedelta | None = DEFAULT_TIMEOUT,
        progress: Progress | None = None,
    ) -> JobHealth:
        """Wait until a service is deployed and healthy, a batch job has succeeded, or a stop is complete.

        A job ID means its current version. `progress` receives a line whenever the status changes. Raises
        JobFailedError, even if the job reverted automatically, or WaitTimeoutError.
        """
        return _waiting.wait(self._transport, job, Deadline(timeout), progress)

    def result(
        self,
        job: Submission | str,
        *,
        task: str = "",
        check: bool = True,
        timeout: timedelta | None = DEFAULT_TIMEOUT,
        progress: Progress | None = None,
    ) -> Output:
        """Wait for a batch job, and return a task's output.

        Raises JobFailedError, unless `check` is false and the task's exit code shows the failure.
        """
        job_id = job.job_id if isinstance(job, Submission) else job
        run, failure = self._finished_run(job, Deadline(timeout), progress)
        if failure and check:
            raise failure
        output = _runs.recorded_output(self._transport, run, task, check=check) if run else None
        if run is None or output is None or run.job_id == job_id:
            allocs = self.allocations(job_id)
            if isinstance(job, Submission) and allocs and allocs[-1].create_index < job.index:
                warn(
                    f'The change to job "{job_id}" started no task, so this is the result of an earlier run. {_RUN_AGAIN}'
                )
            output = output or _task_output.finished_output(self._transport, allocs, task)
        if output is None or (failure and not output.exit_code):
            raise failure or NotFoundError(
                f'Job "{job_id}" has no finished task. If it is a service or was garbage collected, use logs().'
            )
        if check and output.exit_code:
            raise JobFailedError(f'The task of job "{job_id}" exited with code {output.exit_code}.')
        return output

    def _finished_run(
        self, job: Submission | str, deadline: Deadline, progress: Progress | None
    ) -> tuple[Run | None, JobFailedError | None]:
        """Wait for a batch job, and return its record, if the cluster has one, and its failure."""
        transport = self._transport
        job_id = job.job_id if isinstance(job, Submission) else job
        job_path(job_id)
        # A dispatched job has only one version, so its record is all there is to wait for.
        is_dispatched = "/dispatch-" in job_id and progress is None
        if is_dispatched and (run := _runs.find(transport, job_id, _runs.block_s(deadline))):
            run = _runs.wait(transport, run, deadline, check=False)
            return run, None if run.state == SUCCEEDED else _runs.failure_of(run)
        failure = None
        try:
            _waiting.wait(transport, job, deadline, progress)
        except JobFailedError as error:
            failure = error
        run = _runs.find(transport, job_id)
        return run if run and run.finished else None, failure

    # -- reading --

    def job(self, job_id: str) -> Job:
        """Return a job's current version."""
        return self._transport.read(Job, job_path(job_id))

    def health(self, job_id: str) -> JobHealth:
        """Return whether a job works, and why not."""
        return self._transport.read(JobHealth, f"{job_path(job_id)}/health")

    def allocations(self, job_id: str) -> list[AllocationListStub]:
        """Return a job's allocations, including finished ones, oldest first."""
        allocs = self._transport.read(list[AllocationListStub], f"{job_path(job_id)}/allocations")
        return sorted(allocs, key=lambda alloc: (alloc.create_index, alloc.name))

    def instances(self, service: str) -> list[ServiceRegistration]:
        """Return the instances of a service that pass their checks."""
        instances = self._transport.read(
            list[ServiceRegistration], f"/v1/service/{escaped(service)}"
        )
        return [instance for instance in instances if not instance.status]

    def jobs(self, *, prefix: str = "", filter: str = "") -> Generator[JobListStub]:
        """Iterate over the jobs."""
        return self._transport.pages(list[JobListStub], "/v1/jobs", prefix=prefix, filter=filter)

    def nodes(self, *, filter: str = "") -> Generator[NodeListStub]:
        """Iterate over the nodes."""
        return self._transport.pages(list[NodeListStub], "/v1/nodes", filter=filter)

    def logs(
        self,
        job_id: str,
        *,
        follow: bool = False,
        since: datetime | timedelta | None = None,
        task: str = "",
        alloc_id: str = "",
        grep: str = "",
    ) -> Generator[LogLine]:
        """Iterate over the output of all of a job's allocations in time order. With `follow`, it never ends."""
        # This rejects a Job, whose repr would put its environment in the URL.
        job_path(job_id)
        query = {"job": job_id, "follow": follow, "task": task, "alloc": alloc_id, "grep": grep}
        return _streams.logs(self._transport, query, since)

    def events(self, *topics: str, index: int = 0) -> Generator[Event]:
        """Iterate over events, from `index` or the oldest buffered one. Raises EventsGoneError at a gap."""
        return _streams.events(self._transport, topics, index)

    def exec(
        self,
        target: str | AllocationListStub,
        command: Strings,
        *,
        task: str = "",
        stdin: bytes = b"",
        timeout: timedelta | None = DEFAULT_TIMEOUT,
    ) -> Output:
        """Run a command in an allocation, or in the newest running allocation of a job, given its ID."""
        words, deadline = string_list(command, "command"), Deadline(timeout)
        if isinstance(target, AllocationListStub):
            allocs = [target]
        else:
            allocs = [
                alloc for alloc in self.allocations(target) if alloc.client_status == "running"
            ]
            if not allocs:
                raise NotFoundError(f'Job "{target}" has no running allocation.')
        allocs, task = _task_output.with_task(allocs, task)
        return _task_output.execute(self._transport, allocs[-1].id, task, words, stdin, deadline)

    # -- variables, KV and locks --

    def variables(self, *, prefix: str = "") -> Generator[VariableMetadata]:
        """Iterate over the variables, without their items."""
        return self._transport.pages(list[VariableMetadata], "/v1/vars", prefix=prefix)

    def get_variable(self, path: str) -> dict[str, str]:
        """Return a variable's items. Raises NotFoundError."""
        return self._transport.read(Variable, _storage.variable_path(path)).items or {}

    def put_variable(self, path: str, items: Mapping[str, str]) -> None:
        """Create a variable, or replace all of its items."""
        _storage.write_variable(self._transport, path, dict(items))

    def delete_variable(self, path: str) -> None:
        """Delete a variable if it exists."""
        _storage.write_variable(self._transport, path, None)

    @contextlib.contextmanager
    def edit_variable(self, path: str) -> Iterator[dict[str, str]]:
        """Yield a variable's items, and save any changes. Raises ConflictError if someone else wrote first."""
        variable = _storage.read_variable(self._transport, path)
        items = dict(variable.items or {})
        yield items
        if items != (variable.items or {}):
            _storage.write_variable(self._transport, path, items or None, variable.modify_index)

    def keys(self, *, prefix: str = "") -> list[str]:
        """Return the KV store's keys."""
        return self._transport.read(list[str], "/v1/kv/keys", {"prefix": prefix})

    def get_key(self, key: str) -> bytes:
        """Return a key's value. Raises NotFoundError."""
        value, _ = _storage.read_key(self._transport, key)
        if value is None:
            raise NotFoundError(f'Key "{key}" not found.')
        return value

    def put_key(self, key: str, value: bytes | str) -> None:
        """Set a key. A string is stored as UTF-8."""
        _storage.write_key(self._transport, key, value)

    def delete_key(self, key: str) -> None:
        """Delete a key if it exists."""
        _storage.write_key(self._transport, key, None)

    @contextlib.contextmanager
    def edit_key(self, key: str) -> Iterator[KeyEdit]:
        """Yield an entry, and save its `value` if that changes. Raises ConflictError if someone else wrote first."""
        value, previous = _storage.read_key(self._transport, key)
        entry = KeyEdit(value)
        yield entry
        if entry.value != value:
            _storage.write_key(self._transport, key, entry.value, previous)

    def lock(
        self, path: str, *, ttl: timedelta = timedelta(seconds=15), timeout: timedelta | None = None
    ) -> contextlib.AbstractContextManager[_lock.Lock]:
        """Hold a variable's lock during the block, renewing it in a thread.

        Raises ConflictError if it is not free within `timeout`, and LockLostError after a block that lost it.
        """
        return _lock.hold(self._transport, path, ttl, timeout)

    def fault(
        self,
        kind: Literal[
            "kill", "freeze", "slow", "loss", "cut", "cut-to", "cut-from", "reset", "dns", "split"
        ],
        job_id: str,
        *,
        amount: str = "",
        replica: int | str | None = None,
        caller: str = "",
        limit: timedelta = timedelta(minutes=1),
    ) -> contextlib.AbstractContextManager[_faults.Fault]:
        """Inject a fault into a job, one replica, or the job `caller`'s link to it during the block.

        The nodes undo it after `limit` even if this process dies. Raises IneffectiveFaultError after a block that it did not affect.
        """
        spec = ServiceFaultSpec(
            fault=kind,
            job=job_id,
            amount=amount,
            replica="" if replica is None else str(replica),
            caller=caller,
            duration=nanoseconds(limit, "limit"),
        )
        return _faults.hold(self._transport, spec)

    def request(
        self,
        method: Literal["GET", "PUT", "POST", "DELETE"],
        path: str,
        body: object = None,
        *,
        query: Mapping[str, object] | None = None,
    ) -> Any:
        """Call any JSON route. A write that may have happened is not retried, because not all routes deduplicate."""
        attempt = functools.partial(
            self._transport.send_once, method, path, body, dict(query or {}), timeout_s=ANSWER_S
        )
        response = self._transport.retry(attempt, is_write=method != "GET", is_idempotent=False)
        result = decode(response, object)
        if response.status == 409:
            raise ConflictError(f"Error in {method} {path}: conflict.", response=result)
        return result
