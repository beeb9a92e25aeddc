"""Show a stack's deployment in a terminal: its images, its plan, one live line per service, and its URLs."""

import contextlib
import re
import threading
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.progress import Meter, ProgressEvent
from nomadpy.cli.core.output import say, warn
from nomadpy.cli.progress.display import Display, State, wrapped
from nomadpy.cli.progress.follow import ROLLED_BACK, Follower
from nomadpy.models.jobs.health import JobHealth
from nomadpy.models.jobs.stack_meta import JOB_FILE_KEY
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.jobs import stack_jobs, stack_name
from nomadpy.stacks.operations.status import without_job_versions
from nomadpy.stacks.plan import StackPlan
from nomadpy.stacks.reporting.plan_summary import describe_services
from nomadpy.stacks.reporting.vocabulary import in_compose_terms
from nomadpy.stacks.requests import Row

if TYPE_CHECKING:
    from nomadpy.cli.progress.board import Board
    from nomadpy.stacks.reporting.url_checks import UrlCheck

_POLL_S = 1.0
_POLL_TIMEOUT_S = 5.0
_ROUTINE = (
    "Building ",
    "Resolving ",
    "Uploaded ",
    "Created volume ",
    "Stored variable ",
    "Registered job ",
)
_ALLOCATION = re.compile(r"allocation [0-9a-f]{8} (and \d+ more )?(is|are) | \(deadline .*")
_STILL_STARTING = re.compile(r"is not healthy yet: .*not listening on any TCP port")
_STATES: dict[str, State] = {
    "healthy": "good",
    "succeeded": "good",
    "stopped": "good",
    "failed": "bad",
}


class StackListener(Meter):
    """The client's listener while a stack deploys. It knows the stack's services."""

    def __init__(self, display: Display) -> None:
        self.display = display
        self._stack = ""
        self._names: dict[str, str] = {}

    def name(self, job_id: str) -> str:
        """Return the name that a job has in the user's files."""
        return self._names.get(job_id, job_id)

    def add_jobs(self, jobs: dict[str, Row]) -> None:
        """Learn the stack and the service names of these jobs."""
        for job_id, job in jobs.items():
            self._stack = self._stack or stack_name(job)
            if JOB_FILE_KEY not in (job.get("Meta") or {}):
                self._names[job_id] = job_id.removeprefix(f"{self._stack}-")

    def reworded(self, text: str) -> str:
        """Return a server's explanation in the terms of the user's files."""
        return in_compose_terms(text) if self._names else text


class StackScreen(StackListener):
    """Shows a deployment in a terminal."""

    def __init__(self, client: Client, board: Board) -> None:
        super().__init__(board)
        self._client, self.board = client, board
        self._namespace = ""
        self._warned: set[str] = set()
        self._watched: list[str] = []
        self.failures: dict[str, str] = {}
        """By job. They replace its health, which is good again after an automatic rollback."""

    def __call__(self, event: ProgressEvent) -> None:
        """Print an event, unless the plan or a live line already shows it."""
        if event.kind == "warning":
            if event not in self._warned:
                self._warned.add(event)
                warn(wrapped(self.reworded(event)))
        elif event.kind == "step":
            self.board.show_step(event)
        elif event.subject not in self._watched and not event.startswith(_ROUTINE):
            say(wrapped(self.reworded(event)))

    def advance(self, subject: str, text: str, fraction: float | None = None) -> None:
        """See Meter."""
        self.board.update(subject, text, fraction=fraction)

    def finish(self, subject: str, text: str) -> None:
        """See Meter."""
        self.board.update(subject, text, "good")

    def show_plan(self, plan: StackPlan, *, is_brief: bool = False) -> None:
        """Print what changes in each service."""
        self.board.clear()
        self._stack, self._namespace = plan.state.name, plan.state.namespace
        self.add_jobs(plan.state.jobs | {job.id: job.job for job in plan.checked.stack.jobs})
        say(wrapped(describe_services(plan, is_brief=is_brief)))

    @contextlib.contextmanager
    def watching(self, job_ids: list[str]) -> Iterator[None]:
        """Show these jobs' health until the block ends, unless an outer block already does."""
        if self._watched:
            yield
            return
        self._watched = job_ids
        ended = threading.Event()
        client = Client(self._client.settings, answer_s=_POLL_TIMEOUT_S)

        def poll() -> None:
            while not ended.wait(_POLL_S):
                self._show_health(client)

        self._show_health(client)
        thread = threading.Thread(target=poll, name="stack-health", daemon=True)
        thread.start()
        try:
            yield
        finally:
            ended.set()
            thread.join()
            self._show_health(client, unsettled="warning")
            client.close()
            self._watched = []
            self.board.close()

    def show_urls(self, checks: list[UrlCheck]) -> None:
        """Print each URL with the result of its check."""
        width = max(len(self.name(check.job)) for check in checks)
        for check in checks:
            label = {True: "", False: " (not reachable yet)", None: " (not verified)"}
            state = (
                " (served, but no DNS record)" if check.lacks_only_dns else label[check.reachable]
            )
            text = f"{self.name(check.job).ljust(width)} {check.url}{state}"
            self.board.print(text, "good" if check.reachable and not check.notes else "warning")
            for note in check.notes:
                say(wrapped(one_line(f"    {note}")))

    def _show_health(self, client: Client, unsettled: State = "busy") -> None:
        try:
            jobs = {job.id: job.health for job in stack_jobs(client, self._stack, self._namespace)}
        except CliError:  # The rollout's own requests report the cause.
            jobs = {}
        for job_id in self._watched:
            name, health = self.name(job_id), jobs.get(job_id) or JobHealth(state="unknown")
            if job_id in self.failures:
                self.board.update(name, self.reworded(self.failures[job_id]), "bad")
                continue
            count = f"{health.running}/{health.desired}" if health.desired else ""
            reason = _ALLOCATION.sub("", health.reason).replace(f'task "{name}" ', "")
            text = f"{health.state:9} {count} {self.reworded(without_job_versions(reason))}"
            self.board.update(name, text, _STATES.get(health.state, unsettled))


class ServiceFollower(Follower):
    """Reaches the same result as `job run`, without reporting evaluations and allocations."""

    def __init__(self, client: Client, listener: StackListener) -> None:
        super().__init__(client)
        self._listener = listener

    def _print(self, text: str) -> None:
        self._client.report(text)

    def _headline(self, text: str) -> None:
        pass

    def _allocations(self, identity: str, evaluation: dict[str, Any]) -> None:
        self._read_allocations(identity, evaluation)

    def _event(self, text: str, *, keep: bool = False) -> None:
        if keep:
            self._print(one_line(without_job_versions(text)))

    def _report_unplaced(self, evaluation: dict[str, Any]) -> None:
        self._print(one_line(f"{self._listener.name(self._job)}: no host can run it"))
        super()._report_unplaced(evaluation | {"BlockedEval": ""})

    def _suggest_rollback(self, job_id: str, namespace: str) -> None:
        """`conclude` suggests the stack's rollback."""


class QuietFollower(ServiceFollower):
    """Prints only problems, because the screen shows the rest."""

    def __init__(self, client: Client, screen: StackScreen) -> None:
        super().__init__(client, screen)
        self._screen = screen

    def _print(self, text: str) -> None:
        if not _STILL_STARTING.search(text):
            say(wrapped(self._screen.reworded(text)))

    def _deployed(self, deployment: dict[str, Any]) -> int:
        failures, reason = self._screen.failures, deployment["StatusDescription"]
        if deployment["Status"] == "successful":
            if self._job in failures:
                failures[self._job] = "failed, and was rolled back"
            return 0
        failures[self._job] = without_job_versions(reason[:1].lower() + reason[1:])
        if ROLLED_BACK in reason:
            failures[self._job] = "failed, and is rolling back"
            self._rollback(deployment)
        return 1
