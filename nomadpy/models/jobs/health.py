"""Job health, an extension to Nomad's API: whether a job works, and why not. server/workloads/health/ computes it."""

import msgspec

from nomadpy.models.base import Wire

HEALTHY = "healthy"
DEPLOYING = "deploying"
DEGRADED = "degraded"
FAILING = "failing"
BLOCKED = "blocked"
SUCCEEDED = "succeeded"
FAILED = "failed"
STOPPED = "stopped"

STATES = (HEALTHY, DEPLOYING, DEGRADED, FAILING, BLOCKED, SUCCEEDED, FAILED, STOPPED)
FINISHED = frozenset({SUCCEEDED, FAILED, STOPPED})
UNHEALTHY = frozenset({DEGRADED, FAILING, BLOCKED, FAILED})

SCALED_TO_ZERO = "scaled to zero"
"""The reason for a job that is stopped because every count is zero."""

FAILING_REQUESTS = "failing-requests"
"""The reason code for a job that is degraded only because its ingress requests fail."""
FAILING_DEPENDENCY = "failing-dependency"
"""The reason code for a job that is degraded only because something that it needs on a node is failing."""


class LastRun(Wire, frozen=True, kw_only=True):
    """The most recently launched child job that has finished. Times are Unix nanoseconds."""

    job_id: str = ""
    state: str = ""
    reason: str = ""
    alloc_id: str = ""
    task: str = ""
    start_time: int = 0
    finish_time: int = 0
    create_index: int = 0


class JobHealth(Wire, frozen=True, kw_only=True):
    """A job's health. `since` is when it entered `state`, in Unix nanoseconds.

    `running` and `desired` count allocations, or unfinished child jobs for a periodic or parameterized job. `alloc_id` and
    `task` identify the source of `reason`, if there is one. `reason_code` is failing-requests, failing-dependency or
    absent.
    """

    state: str = ""
    running: int = 0
    desired: int = 0
    reason: str = ""
    since: int = 0
    alloc_id: str = ""
    task: str = ""
    last_run: LastRun | None = None
    reason_code: str | msgspec.UnsetType = msgspec.UNSET

    @property
    def has_healthy_tasks(self) -> bool:
        """Whether it is healthy apart from its requests and its nodes' dependencies. Operations wait for this, because they may be the repair."""
        return self.state == HEALTHY or self.reason_code in (FAILING_REQUESTS, FAILING_DEPENDENCY)


class HealthRecord(Wire, frozen=True, kw_only=True):
    """A job's health as the leader last stored it. `previous_state` is "" until the state first changes.

    `job_create_index` distinguishes the job from a purged one with the same ID.
    """

    namespace: str = ""
    job_id: str = ""
    parent_id: str = ""
    job_create_index: int = 0
    job_modify_index: int = 0
    health: JobHealth = JobHealth()
    previous_state: str = ""
    modify_index: int = 0
    modify_time: int = 0


class HealthChange(Wire, frozen=True, kw_only=True):
    """A proposed record, which applies only if the stored one still has the modify index `replaces` (0 for none).

    `purged` deletes the record. A change with an `event_id` is also queued for the webhook.
    """

    record: HealthRecord
    replaces: int = 0
    purged: bool = False
    event_id: str = ""


class HealthNotification(Wire, frozen=True, kw_only=True):
    """A webhook event. It stays queued, unchanged, until the receiver accepts it. `time` is in Unix nanoseconds."""

    id: str = ""
    sequence: int = 0
    time: int = 0
    region: str = ""
    namespace: str = ""
    job_id: str = ""
    parent_id: str = ""
    previous_state: str = ""
    health: JobHealth = JobHealth()

    @property
    def subject(self) -> tuple[str, str, bool]:
        """What a later event supersedes it for: its job, or the children of its parent."""
        return self.namespace, self.parent_id or self.job_id, bool(self.parent_id)


class WebhookCounters(Wire, frozen=True, kw_only=True):
    """The number of webhook events ever queued, and how many of those a full backlog dropped."""

    queued: int = 0
    dropped: int = 0
