"""Show a stack's rollout and its result."""

from __future__ import annotations

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.output import say, table
from nomadpy.cli.progress.follow import INTERRUPTED, Follower
from nomadpy.importers.jobs.stack import JobText
from nomadpy.models.jobs.health import JobHealth
from nomadpy.models.replies import JobRegisterResponse
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.stacks.deployed import StackState, read_stack
from nomadpy.stacks.history import History
from nomadpy.stacks.operations.status import read_history, running_releases
from nomadpy.stacks.release import Deployer
from nomadpy.stacks.requests import Row
from nomadpy.stacks.rollout import Rollout


class _PrintedRollout(Rollout):
    def __init__(self, call: Call) -> None:
        super().__init__(call.client)
        self._call = call

    def monitor(self, evaluation: Evaluation, _response: JobRegisterResponse) -> int | None:
        follower = Follower.of(self._call)
        return follower.evaluation(evaluation.id) or (0 if follower.saw_deployment else None)


def follow_stack(call: Call, registered: list[tuple[JobText, Row]]) -> int:
    """Return the exit code of `job run` for the first job that does not come up."""
    try:
        return _PrintedRollout(call).follow(registered)
    except KeyboardInterrupt as cause:
        raise CliError("Stopped monitoring. The rollout continues.", status=INTERRUPTED) from cause


def conclude(call: Call, deployer: Deployer, status: int) -> int:
    """Record a rollout's result, and return the exit code. After a failure, print which release each job runs."""
    if status := deployer.finish(status, is_detached=call.options.on("detach")):
        state = read_stack(call.client, deployer.plan.state.namespace, deployer.plan.state.name)
        history = read_history(call.client, state)
        say("\n" + services_table(call.client, state, history))
        if advice := deployer.recovery_advice(history):
            say(advice)
    return status


def services_table(client: Client, state: StackState, history: History) -> str:
    """Format each job's health, and the releases that its instances run."""
    rows = []
    for job, release in running_releases(client, state, history):
        health = job.health or JobHealth(state=job.status)
        running = f"{health.running}/{health.desired}" if job.health else "-"
        rows.append((job.id, release, health.state, running, health.reason or "-"))
    return table("Job|Release|Health|Running|Reason", rows)
