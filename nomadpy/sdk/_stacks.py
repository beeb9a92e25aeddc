"""Run the stack library for the SDK: with its exceptions, warnings, timeouts and cancellation."""

import contextlib
from collections.abc import Iterator
from datetime import timedelta

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.monitoring.retrying_reads import passes
from nomadpy.api_client.progress import Listener, ProgressEvent
from nomadpy.models.jobs.health import JobHealth
from nomadpy.models.replies import JobRegisterResponse
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.runtime import errors
from nomadpy.runtime.printable import each_line
from nomadpy.sdk._cancellation import Deadline, current_scope
from nomadpy.sdk._connection import BY_STATUS
from nomadpy.sdk._errors import JobFailedError, WaitTimeoutError, warn
from nomadpy.sdk._results import StackDeployment, Submission
from nomadpy.sdk._transport import Transport
from nomadpy.sdk._waiting import job_path, wait
from nomadpy.stacks.addresses import addresses_of
from nomadpy.stacks.deployed import read_stack
from nomadpy.stacks.jobs import stack_jobs
from nomadpy.stacks.lock import DeployLock, StackBusyError
from nomadpy.stacks.operations.status import StackNotFoundError, read_history
from nomadpy.stacks.plan import StackPlan, plan_stack
from nomadpy.stacks.release import Deployer
from nomadpy.stacks.releases.monitoring import watch_mode
from nomadpy.stacks.reporting.url_checks import check_until_started, server_errors
from nomadpy.stacks.rollout import Rollout


@contextlib.contextmanager
def connect(transport: Transport, progress: Listener | None = None) -> Iterator[Client]:
    """Lend a client for the library. A CliError from the block must mean that the stack is unchanged."""

    def listen(event: ProgressEvent) -> None:
        if event.kind == "warning":
            warn(event)
        elif progress is not None:
            progress(event)

    with transport.connection() as connection:
        client = Client(connection.settings, listener=listen)
    try:
        yield client
    except StackBusyError as error:
        raise errors.ConflictError(str(error)) from None
    except StackNotFoundError as error:
        raise errors.NotFoundError(str(error)) from None
    except CliError as error:
        cause = error.__cause__ if isinstance(error.__cause__, CliError) else error
        kind = BY_STATUS.get(
            cause.code if isinstance(cause, ApiError) else 400, errors.DefiniteError
        )
        raise (errors.UnreachableError if passes(cause) else kind)(str(error)) from None
    finally:
        client.close()


def deploy(
    transport: Transport,
    plan: StackPlan,
    allow_data_loss: bool,
    timeout: timedelta | None,
    progress: Listener | None,
    *,
    monitor: bool | None = None,
    ignore_requests: bool = False,
) -> StackDeployment:
    """See Client.deploy_stack."""
    deadline = Deadline(timeout)
    with (
        connect(transport, progress) as client,
        DeployLock(client, timeout_s=deadline.remaining_s, sleep=current_scope().sleep) as lock,
    ):
        rollout, name = _TimedRollout(client, transport, deadline), plan.state.name
        if not plan.scope.rollback_to:
            rollout.watch_mode = watch_mode(monitor, is_interactive=False)
        if (namespace := plan.state.namespace) != (client.settings.namespace or "default"):
            raise errors.ValidationError(f'For this plan, use Client(namespace="{namespace}").')
        lock.acquire(namespace, name)
        state = read_stack(client, namespace, name)
        if state.revision != plan.state.revision:
            raise errors.ConflictError(f'Stack "{name}" has changed since this plan. Plan again.')
        # Services may have written data outside their volumes in the meantime.
        plan = plan_stack(
            client,
            state,
            plan.checked.stack,
            plan.scope._replace(lock=lock, ignore_requests=ignore_requests, expected=plan.revision),
        )
        plan.verify(client.settings, allow_data_loss=allow_data_loss)
        current_scope().sleep(0)
        deployer = Deployer(client, plan)
        try:
            applied = deployer.submit(allow_data_loss=allow_data_loss)
            applied.report_warnings(client.warn)
            if not deployer.finish(rollout.follow(applied.registered)):
                urls = addresses_of(client, plan.checked.stack)
                checked = [] if ignore_requests or plan.scope.rollback_to else urls
                rollout.failures = server_errors(check_until_started(client, namespace, checked))
                is_unproven = deployer.release and deployer.release.verdict == "unknown"
                if not (rollout.failures or is_unproven):
                    return StackDeployment(name, deployer.number, urls)
            state = read_stack(client, namespace, name)
            advice = deployer.recovery_advice(read_history(client, state))
            details = deployer.release.details if deployer.release else []
            problems = [*rollout.failures, *details] or [
                f"{job.id}: {job.health.reason}"
                for job in stack_jobs(client, name)
                if job.health and job.health.reason
            ]
        except StackBusyError:
            raise
        except (CliError, errors.DefiniteError) as error:
            raise errors.IndefiniteError(
                f'Stack "{name}" may be partly deployed: {error}'
            ) from None
    raise JobFailedError(each_line([f'Stack "{name}" did not deploy.', *problems, advice]).rstrip())


class _TimedRollout(Rollout):
    def __init__(self, client: Client, transport: Transport, deadline: Deadline) -> None:
        super().__init__(client)
        self._transport, self._deadline = transport, deadline
        self.failures: list[str] = []

    def monitor(self, evaluation: Evaluation, response: JobRegisterResponse) -> int | None:
        job_id, path = evaluation.job_id, f"{job_path(evaluation.job_id)}/health"
        if not evaluation.deployment_id:
            while (health := self._transport.read(JobHealth, path)).state == "blocked" or (
                evaluation.failed_tg_allocs
                and health.state == "degraded"
                and not health.has_healthy_tasks
            ):
                self.pause(f"{job_id}: {health.reason}")
            return None if evaluation.status == "complete" else 1
        change = Submission(job_id, response.job_modify_index)
        try:
            wait(
                self._transport,
                change,
                self._deadline,
                lambda line: self.client.report(line, "job", job_id),
            )
        except JobFailedError as error:
            self.failures.append(error.message)
            return 1
        return 0

    def pause(self, status: str) -> None:
        if not self._deadline.back_off():
            raise WaitTimeoutError(f"Timed out after {self._deadline.timeout} waiting for {status}")
