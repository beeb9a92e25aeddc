"""Show a stack's rollout and its result."""

import contextlib
import functools
import os
import sys
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.settings import format_command
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.output import say, table, warn
from nomadpy.cli.core.terminal import is_terminal, wants_color
from nomadpy.cli.progress.display import is_live, wrapped
from nomadpy.cli.progress.follow import INTERRUPTED, Follower
from nomadpy.cli.progress.stack_log import PlainFollower, StackLog
from nomadpy.cli.progress.stack_screen import QuietFollower, StackListener, StackScreen
from nomadpy.cli.progress.stderr_tail import stderr_tail
from nomadpy.importers.jobs.stack import JobText, Stack
from nomadpy.models.jobs.health import JobHealth
from nomadpy.models.jobs.stack_meta import JOB_FILE_KEY
from nomadpy.models.replies import JobRegisterResponse
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.statuses import NOT_PLACED
from nomadpy.runtime.printable import each_line, in_sentence
from nomadpy.stacks.addresses import addresses_of
from nomadpy.stacks.deployed import StackState, read_stack
from nomadpy.stacks.history import History
from nomadpy.stacks.jobs import stack_name
from nomadpy.stacks.operations.status import read_history, running_releases, without_job_versions
from nomadpy.stacks.plan import StackPlan
from nomadpy.stacks.release import Deployer
from nomadpy.stacks.releases.monitoring import WatchMode
from nomadpy.stacks.reporting.databases import database_summary
from nomadpy.stacks.reporting.protection import protection_summary
from nomadpy.stacks.reporting.vocabulary import in_compose_terms
from nomadpy.stacks.requests import Row
from nomadpy.stacks.rollout import Rollout

if TYPE_CHECKING:
    from nomadpy.stacks.reporting.url_checks import UrlCheck

_UNPROVEN = 2
"""The exit code for a release whose verdict is unknown."""


class _ReleaseFollower(Follower):
    """Does not mention job versions, whose numbers would be mistaken for releases."""

    def _event(self, text: str, *, keep: bool = False) -> None:
        super()._event(without_job_versions(text), keep=keep)

    def _suggest_rollback(self, job_id: str, namespace: str) -> None:
        """`conclude` suggests the stack's rollback."""


class _PrintedRollout(Rollout):
    def __init__(self, call: Call, watch_mode: WatchMode) -> None:
        super().__init__(call.client)
        self._call = call
        self.watch_mode = watch_mode

    def monitor(self, evaluation: Evaluation, _response: JobRegisterResponse) -> int | None:
        follower = self._follower()
        status = follower.evaluation(evaluation.id)
        if status and (screen := _screen(self._call)):
            text = "no host can run it" if status == NOT_PLACED else "failed"
            screen.failures.setdefault(evaluation.job_id, text)
        return status or (0 if follower.saw_deployment else None)

    def _follower(self) -> Follower:
        listener = self.client.listener
        if isinstance(listener, StackScreen):
            return QuietFollower(self.client, listener)
        if isinstance(listener, StackLog) and not listener.is_verbose:
            return PlainFollower(self.client, listener)
        return _ReleaseFollower.of(self._call)

    def explain(self, job: JobText, health: JobHealth) -> None:
        super().explain(job, health)
        if screen := _screen(self._call):
            screen.failures[job.id] = f"{health.state}: {health.reason}"
        for line in stderr_tail(self.client, health.alloc_id, health.task) if health.task else ():
            say(line)


@contextlib.contextmanager
def showing_deployment(call: Call) -> Iterator[None]:
    """Show the block's deployment on a `StackScreen`, or else in a `StackLog`."""
    listener: StackScreen | StackLog
    if is_live(call.options):
        from nomadpy.cli.progress.board import Board

        listener = StackScreen(call.client, Board(color=wants_color(call.options, sys.stdout)))
    else:
        listener = StackLog(is_verbose=call.options.on("verbose"))
    previous, call.client.listener = call.client.listener, listener
    try:
        yield
    finally:
        listener.display.close()
        call.client.listener = previous


def with_stack_screen(run: Callable[[Call], int]) -> Callable[[Call], int]:
    """Run a command within `showing_deployment`."""

    @functools.wraps(run)
    def decorated(call: Call) -> int:
        with showing_deployment(call):
            return run(call)

    return decorated


def _screen(call: Call) -> StackScreen | None:
    return call.client.listener if isinstance(call.client.listener, StackScreen) else None


def show_step(call: Call, text: str) -> None:
    """Show what the command does until the next step. Nothing may prompt in the meantime."""
    if isinstance(call.client.listener, StackListener):
        call.client.listener.display.show_step(text)


def show_preparation(call: Call, build_host: str = "") -> None:
    """Show the first step, unless it would cover the prompt of an SSH login."""
    uses_ssh = (
        call.client.settings.ssh
        or build_host
        or os.environ.get("DOCKER_HOST", "").startswith("ssh:")
    )
    if not (uses_ssh and sys.stdin.isatty()):
        show_step(call, "Preparing the release")


def show_plan(call: Call, plan: StackPlan) -> None:
    """Print a plan."""
    if screen := _screen(call):
        screen.show_plan(plan, is_brief=not call.options.on("dry-run"))
    else:
        if isinstance(call.client.listener, StackLog):
            call.client.listener.display.close()
        say(plan.describe(verbose=call.options.on("verbose")))


def show_dry_run(call: Call, plan: StackPlan) -> int:
    """Print a plan, and raise CliError if applying it would."""
    show_plan(call, plan)
    plan.verify(call.client.settings, allow_data_loss=call.options.on("allow-data-loss"))
    say("This was a dry run, so no changes were made.")
    return 0


def show_success(call: Call, plan: StackPlan, *, is_watched: bool = False) -> None:
    """Print a deployed stack's URLs and what its data survives. Raises CliError if a URL keeps returning server errors."""
    urls = addresses_of(call.client, plan.checked.stack)
    checks = [] if call.options.on("detach") else working_urls(call, plan, urls)
    name, is_on_screen = plan.checked.stack.name, _screen(call) is not None
    is_brief = not (call.options.on("verbose") or plan.changes_jobs)
    result = f'Stack "{name}" is {"submitted" if call.options.on("detach") else "up"}.'
    if idle := [drift for drift in plan.drift if drift.is_kept and drift.count == 0]:
        services = in_sentence(f"{drift.job_id} is scaled {drift.detail}" for drift in idle)
        result = f'Stack "{name}" is deployed, but {services}.'
    watched = ["The release is still being watched."] if is_watched else []
    say(" ".join([result, *watched]) if is_on_screen else "\n".join(["", result, *watched]))
    _show_urls(call, urls, checks)
    if not is_brief and (call.options.on("detach") or not is_on_screen):
        hint = format_command(
            call.client.settings, "stack services", [name], namespace=plan.state.namespace
        )
        say(f"To list its services, run: {hint}")
    show_protection(call, plan, is_brief=is_brief)


def working_urls(call: Call, plan: StackPlan, urls: list[tuple[str, str]]) -> list[UrlCheck]:
    """Check a deployed stack's URLs. Raises CliError if one keeps returning server errors that are not intended."""
    if not urls:
        return []
    from nomadpy.stacks.reporting.url_checks import check_until_started, check_urls, server_errors

    show_step(call, "Checking the URLs")
    name, namespace = plan.state.name, plan.state.namespace
    if plan.scope.ignore_requests:
        return check_urls(call.client, namespace, urls)
    checks = check_until_started(call.client, namespace, urls)
    if errors := server_errors(checks):
        logs = format_command(call.client.settings, "stack logs", [name], namespace=namespace)
        lines = [
            f'Stack "{name}" is running, but returns server errors:',
            *(f"  {error}" for error in errors),
            f"To read its logs, run: {logs}",
            "If these errors are intended, deploy with -ignore-requests.",
        ]
        raise CliError(each_line(lines))
    return checks


def _show_urls(call: Call, urls: list[tuple[str, str]], checks: list[UrlCheck]) -> None:
    if not urls:
        return
    if checks and (screen := _screen(call)):
        screen.show_urls(checks)
        return
    say(table("Job|URL", urls))
    for check in (check for check in checks if check.notes):
        verdict = "is not reachable yet" if check.reachable is False else "may not work"
        if check.lacks_only_dns:
            verdict = "is being served, but has no DNS record"
        warn(each_line([f"Warning: {check.url} {verdict}.", *(f"  {n}" for n in check.notes)]))


def show_protection(call: Call, plan: StackPlan, *, is_brief: bool = False) -> None:
    """Print what a stack's data survives and, unless `is_brief`, the commands for what is missing."""
    show_stack_protection(call, plan.state.namespace, plan.checked.stack, is_brief=is_brief)


def show_stack_protection(
    call: Call, namespace: str, stack: Stack, *, is_brief: bool = False
) -> None:
    """Like `show_protection`, for a stack's jobs in one of its namespaces."""
    jobs = [job for job in stack.jobs if job.namespace == namespace]
    show_step(call, "Checking the copies of the data")
    subject = call.client, namespace, stack._replace(jobs=jobs)
    if lines := [*database_summary(*subject), *protection_summary(*subject)]:
        lines = [line for line in lines if not (is_brief and line.startswith("  To "))]
        text = each_line(list(dict.fromkeys(lines)))
        say(wrapped(text) if _screen(call) else text)


def job_follower(call: Call) -> Follower:
    """Return the monitor of `job run`, or one that leaves the progress to the stack's screen."""
    screen = _screen(call)
    return QuietFollower(call.client, screen) if screen else Follower.of(call)


def showing_health(
    call: Call, registered: list[tuple[JobText, Row]]
) -> contextlib.AbstractContextManager[None]:
    """Show these jobs' health during the block, if the command has a screen."""
    if isinstance(call.client.listener, StackListener):
        call.client.listener.add_jobs({job.id: job.job for job, _ in registered})
    if screen := _screen(call):
        return screen.watching([job.id for job, _ in registered])
    return contextlib.nullcontext()


def follow_stack(
    call: Call,
    registered: list[tuple[JobText, Row]],
    *,
    result_command: str = "stack history",
    watch_mode: WatchMode = "none",
) -> int:
    """Return the exit code of `job run` for the first job that does not come up. result_command: suggested after an interrupt."""
    show_step(call, "Rolling out the release")
    try:
        with showing_health(call, registered):
            return _PrintedRollout(call, watch_mode).follow(registered)
    except (KeyboardInterrupt, CliError) as cause:
        # A job's monitor has its own message for an interrupt, which knows nothing of the stack.
        if isinstance(cause, CliError) and cause.status != INTERRUPTED:
            raise
        job = registered[0][0]
        hint = format_command(
            call.client.settings, result_command, [stack_name(job.job)], namespace=job.namespace
        )
        text = f"Stopped monitoring. The rollout continues.\nFor its result, run: {hint}"
        raise CliError(text, status=INTERRUPTED) from cause


def conclude(call: Call, deployer: Deployer, status: int) -> int:
    """Record a rollout's result, and return the exit code. After a failure, print which release each job runs.

    Raises CliError if the release stays without having passed.
    """
    show_step(call, "Recording the result")
    if status := deployer.finish(status, is_detached=call.options.on("detach")):
        state = read_stack(call.client, deployer.plan.state.namespace, deployer.plan.state.name)
        history = read_history(call.client, state)
        if screen := _screen(call):
            releases = running_releases(call.client, state, history)
            say("\n" + table("Service|Release", ((screen.name(j.id), n) for j, n in releases)))
        else:
            say("\n" + services_table(call.client, state, history))
        if advice := deployer.recovery_advice(history):
            call.client.report(advice)
    elif (release := deployer.release) and release.verdict == "unknown":
        hint = format_command(
            call.client.settings, "stack rollback", [release.stack], namespace=release.namespace
        )
        raise CliError(
            f'Release {release.number} of stack "{release.stack}" is running, but it has not passed.\n'
            f"To judge it again, repeat this command. To undo it, run: {hint}",
            status=_UNPROVEN,
        )
    return status


def services_table(client: Client, state: StackState, history: History) -> str:
    """Format each job's health, and the releases that its instances run."""
    rows = []
    for job, release in running_releases(client, state, history):
        health = job.health or JobHealth(state=job.status)
        running = f"{health.running}/{health.desired}" if job.health else "-"
        reason = without_job_versions(health.reason) or "-"
        is_for_people = isinstance(client.listener, StackListener) or is_terminal(sys.stdout)
        if is_for_people and JOB_FILE_KEY not in (state.jobs[job.id].get("Meta") or {}):
            reason = in_compose_terms(reason)
        rows.append((job.id, release, health.state, running, reason))
    return table("Job|Release|Health|Running|Reason", rows)
