"""A release: one deployment of a stack, which the leader carries out. server/applications/releases/ has its rules."""

from typing import Any, Literal

import msgspec

from nomadpy.models.base import Wire
from nomadpy.models.jobs.health import JobHealth
from nomadpy.models.jobs.job import Job, JobSubmission
from nomadpy.models.stacks.history import DEPLOYED, SUBMITTED
from nomadpy.models.stacks.observations import Observation
from nomadpy.models.stacks.trial import Trial

MAX_JOBS = 500
MAX_TEXT = 200
"""Characters, for each part of a release's origin."""

Phase = Literal["rollout", "verify", "watch", "revert", "done"]
Verdict = Literal["pass", "fail", "unknown"]
Cause = Literal["", "service", "requests", "replaced"]


def _empty() -> Any:
    return msgspec.field(default_factory=dict)


class ReleaseOrigin(Wire, frozen=True, kw_only=True):
    """Who deployed a release, and from which Git commit. The servers fill in `token`, and the submitter states the rest."""

    token: str = ""
    user: str = ""
    commit: str = ""
    subject: str = ""

    @property
    def author(self) -> str:
        """The user and the token's name, unless that is just the user's with its origin, as in "ann@laptop (setup)"."""
        is_own_token = self.token.partition(" (")[0] == self.user
        if self.token and self.user and not is_own_token:
            return f"{self.user} ({self.token})"
        return self.user or self.token


class StackRevision(Wire, frozen=True, kw_only=True):
    """The state of a stack that a plan was computed from.

    Jobs has the JobModifyIndex of every job of the stack. Variables has the ModifyIndex of its stored variables by path, or
    0 if there were none. Release is the newest number in its history, or 0.
    """

    jobs: dict[str, int] = _empty()
    variables: dict[str, int] = _empty()
    release: int = 0


class ServiceRollout(Wire, frozen=True, kw_only=True):
    """One job's progress.

    It is registered once the jobs in `after` are ready and its `peers` are serving. `index` is the log entry that registered
    it. A migration is a job that others need to complete, and a rollback can skip it.
    """

    job_id: str
    digest: str = ""
    changed: bool = False
    state: Literal["waiting", "started", "ready", "failed"] = "waiting"
    after: tuple[str, ...] = ()
    peers: tuple[str, ...] = ()
    is_migration: bool = False
    skipped: bool = False
    index: int = 0
    job_modify_index: int = 0
    eval_id: str = ""


class ReleaseFailure(Wire, frozen=True, kw_only=True):
    """Why a release failed. `health` is that of the job at the time, because a revert makes it good again."""

    cause: Cause = ""
    reason: str = ""
    job_id: str = ""
    health: JobHealth | None = None


class StackRelease(Wire, frozen=True, kw_only=True):
    """Times are Unix nanoseconds. Deploying an unchanged stack repeats `number` under a new `id`.

    - number: its entry in the stack's history. Before log format 16, it is 0 if the token cannot write the stack's record.
    - history_time: when that number was assigned.
    - rollback_to: the release that a person chose to return to.
    - reverts: the jobs that the leader returns to release `reverts_to` after a failure.
    - notes: sentences on what a rollback did, and what it left alone.
    - checked_urls: the URLs that worked before, and so must keep working.
    - watch_until: the latest time at which its watch is expected to end.
    - verdict: it is set once, and never changes. A cluster whose upgrade is not finalized leaves it out.
    - is_scaling: it changes only counts. It has no number, runs alongside the stack's other releases, and is never reverted.
    """

    id: str
    namespace: str
    stack: str
    number: int = 0
    status: str = SUBMITTED
    phase: Phase = "rollout"
    origin: ReleaseOrigin = ReleaseOrigin()
    rollback_to: int = 0
    services: tuple[ServiceRollout, ...] = ()
    checked_urls: tuple[str, ...] = msgspec.field(default=(), name="CheckedURLs")
    failure: ReleaseFailure | None = None
    reverts_to: int = 0
    reverts: tuple[ServiceRollout, ...] = ()
    notes: tuple[str, ...] = ()
    history_time: int = 0
    submit_time: int = 0
    modify_time: int = 0
    watch_until: int = 0
    create_index: int = 0
    modify_index: int = 0
    is_scaling: bool | msgspec.UnsetType = msgspec.UNSET
    verdict: Verdict | msgspec.UnsetType = msgspec.UNSET
    doubt: str | msgspec.UnsetType = msgspec.UNSET
    """What is extending its watch."""

    @property
    def has_result(self) -> bool:
        """Whether a command that deploys can return."""
        return self.phase in ("watch", "done")

    @property
    def steps(self) -> tuple[ServiceRollout, ...]:
        """The jobs that are being rolled out or, after a failure, reverted."""
        return self.reverts or self.services

    @property
    def details(self) -> list[str]:
        """Why it failed, and what was reverted, as sentences."""
        sentences = [f"{self.failure.reason}."] if self.failure else []
        if self.phase == "revert":
            sentences.append(f"The cluster began returning to release {self.reverts_to}.")
        elif self.phase == "watch":
            sentences.append("It is still being watched.")
        return [*sentences, *self.notes]

    def with_steps(self, steps: tuple[ServiceRollout, ...]) -> StackRelease:
        """Replace `steps`."""
        if self.reverts:
            return msgspec.structs.replace(self, reverts=steps)
        return msgspec.structs.replace(self, services=steps)


class StagedJob(Wire, frozen=True, kw_only=True):
    """An admitted job that waits for its turn."""

    job: Job
    submission: JobSubmission | None = None


class TrafficBaseline(Wire, frozen=True, kw_only=True):
    """A routed service's requests under the last good release. medians_ms: the latencies of its working paths."""

    requests: int = 0
    error_ratio: float = 0.0
    working_paths: tuple[str, ...] = ()
    failing_paths: tuple[str, ...] = ()
    medians_ms: dict[str, int] = _empty()
    path_error_ratios: dict[str, float] | msgspec.UnsetType = msgspec.UNSET
    """Each working path's share of server errors, or its service's if that is higher, unless both are 0. A cluster whose upgrade is not finalized leaves it out."""


class Baseline(Wire, frozen=True, kw_only=True):
    """What worked before a release.

    - open_ports: by job.
    - bystanders: the healthy jobs that it does not change.
    - served_urls: the checked URLs that did not return a client error either.
    - steady_jobs: the jobs that it changes or adds, and that were not crashing.
    - known_failures: the node IDs and names of the dependencies that were already failing. It is unset if there were none.
    - outages: the URLs and paths that had worked lately, but were failing. It is unset if there were none.
    """

    traffic: dict[str, TrafficBaseline] = _empty()
    open_ports: dict[str, tuple[str, ...]] = _empty()
    bystanders: tuple[str, ...] = ()
    served_urls: tuple[str, ...] = ()
    steady_jobs: tuple[str, ...] = ()
    known_failures: tuple[tuple[str, str], ...] | msgspec.UnsetType = msgspec.UNSET
    outages: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET


class Fallback(Wire, frozen=True, kw_only=True):
    """The last good release. digests: of the jobs that differ, or "" for one that it lacks. obstacle: why it is out of reach.

    plain_volumes: those that held only static files, logs and uploads before the release. It is unset if none was inspected.
    """

    number: int = 0
    digests: dict[str, str] = _empty()
    obstacle: str = ""
    plain_volumes: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET


class OverlappedRelease(Wire, frozen=True, kw_only=True):
    """In log format 15, a deployed release whose watch a later one took over, and that failed if a revert went past it."""

    id: str
    number: int
    watch_until: int
    jobs: tuple[str, ...]
    fallback: Fallback


class ReleaseEvidence(Wire, frozen=True, kw_only=True):
    """Everything that a release's requests and crashes are judged by."""

    release: StackRelease
    baseline: Baseline
    trials: dict[str, Trial]
    observations: tuple[Observation, ...]


class StoredRelease(Wire, frozen=True, kw_only=True):
    """A release, with what only the leader needs.

    was_deployed: an earlier attempt with this number passed. restarts: by allocation, when verification began.
    trials: by job. slowness: a sentence about a path that has become much slower, or "".
    overlapped: only old log entries set it. observations: oldest first, and only `ReleaseObserve` writes them.
    """

    release: StackRelease
    was_deployed: bool = False
    update_groups: tuple[tuple[str, ...], ...] = ()
    staged: dict[str, StagedJob] = _empty()
    fallback: Fallback = Fallback()
    baseline: Baseline = Baseline()
    restarts: dict[str, int] = _empty()
    trials: dict[str, Trial] = _empty()
    slowness: str = ""
    overlapped: tuple[OverlappedRelease, ...] | msgspec.UnsetType = msgspec.UNSET
    observations: tuple[Observation, ...] | msgspec.UnsetType = msgspec.UNSET

    @property
    def evidence(self) -> ReleaseEvidence:
        """The input of its verdict."""
        return ReleaseEvidence(
            release=self.release,
            baseline=self.baseline,
            trials=self.trials,
            observations=self.observations or (),
        )

    @property
    def has_passed(self) -> bool:
        """Whether a revert may return to it. A release from before verdicts were stored passed if its watch ended."""
        release = self.release
        is_watched = release.status == DEPLOYED and release.phase == "done"
        return self.was_deployed or (is_watched and release.verdict != "unknown")

    @property
    def has_evidence_to_watch(self) -> bool:
        """Whether any requests or crashes could keep it from passing after its rollout."""
        baseline = self.baseline
        # Every changed job that was serving has an entry in `open_ports`, even if it had crashed lately.
        has_jobs = baseline.steady_jobs or baseline.open_ports
        return bool(self.release.checked_urls or baseline.traffic or has_jobs)

    @property
    def blames_own_changes(self) -> bool:
        """Whether its failure withdraws a `deployed` status, because its requests or changed jobs failed during the watch."""
        failure = self.release.failure
        if failure is None or self.was_deployed:
            return False
        is_watched = bool(self.release.watch_until) and failure.job_id in self.baseline.steady_jobs
        return failure.cause == "requests" or is_watched

    def updated(self, **fields: Any) -> StoredRelease:
        """Replace fields of `release`."""
        return msgspec.structs.replace(
            self, release=msgspec.structs.replace(self.release, **fields)
        )


class ReleaseResponse(Wire, frozen=True, kw_only=True):
    """The result of a submission. warnings: by job. A dry run has no release, but predicts what a failure would do.

    not_reverted: why each job would stay, with the setting that changes that. revert_obstacle: why all of them would.
    """

    release: StackRelease | None = None
    warnings: dict[str, str] = _empty()
    not_reverted: dict[str, str] = _empty()
    revert_obstacle: str = ""
    revision_checked: bool = False
    """Whether the stack was at the expected revision. Servers of 0.5.0 ignore the expectation."""
    other_regions: dict[str, StackRelease] = _empty()
    """The releases of the jobs in other regions. `release` is None if the requested region has none of the jobs."""
