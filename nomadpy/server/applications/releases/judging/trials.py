"""Judge a service's first new instances against the old ones that still serve: by their pages, and then by real requests."""

from typing import Literal

from msgspec.structs import replace

from nomadpy.models.stacks.observations import Observation, PageCheck, TrialCheck
from nomadpy.models.stacks.trial import Trial
from nomadpy.models.stacks.verdict import RECOVERY_S
from nomadpy.runtime.units import SECOND
from nomadpy.server.applications.releases.judging.comparison import Comparison
from nomadpy.server.applications.releases.judging.statuses import (
    GATEWAY_ERRORS,
    STARTING_S,
    describe_status,
)

Kind = Literal["error", "starting", "outage"]
_PATIENCE_S: dict[Kind, int] = {"error": 20, "starting": STARTING_S, "outage": 120}
"""How long a page may fail in each way. Waiting costs visitors nothing, because the new instance gets no requests."""
_MAX_DOUBT_S = 180
"""The limit for a page whose kind of failure keeps changing."""
_COMPARE_S = 8
_BUSY_S = 3
_BUSY_REQUESTS = 500
"""With this many requests at the new instances, a comparison takes _BUSY_S instead of _COMPARE_S."""


def kind_of(check: PageCheck) -> Kind:
    """Return how a page fails. In an outage, it fails on the old instance too."""
    if check.old_status >= 500:
        return "outage"
    return "starting" if check.new_status in GATEWAY_ERRORS else "error"


def describe_check(check: PageCheck) -> str:
    """Return a clause."""
    old = "the old ones fail too" if kind_of(check) == "outage" else "it works on the old ones"
    problem = describe_status(check.new_status)
    return f'{check.page} {problem} on a new instance of "{check.job_id}", and {old}'


class TrialJudge:
    """Follows one job's trial. `peers` has the judges of all of the release's trials, by job."""

    def __init__(self, job_id: str, trial: Trial, peers: dict[str, TrialJudge]) -> None:
        self.trial = trial
        self.note: str | None = None
        self._job_id = job_id
        self._peers = peers
        self._kind: Kind | None = None
        self._first_doubt_s = self._kind_since_s = self._compared_since_s = 0.0
        self._comparison: Comparison | None = None
        self._seems_worse = False

    def add(self, observation: Observation) -> str | None:
        """Advance `trial` by an observation that includes it. Return the reason if it fails."""
        check = observation.trials[self._job_id]
        self.trial = replace(self.trial, state=check.state, reason="")
        has_peers = any(map(self._waits_for, observation.updating))
        pages = (page for page in observation.pages if page.job_id == self._job_id)
        page = min(pages, key=lambda page: _PATIENCE_S[kind_of(page)], default=None)
        is_overdue = self._time_doubt(page, observation, has_peers=has_peers)
        is_outage = page is not None and kind_of(page) == "outage"
        if page and not (is_outage and (is_overdue or not (has_peers or _can_outwait(check)))):
            self.trial = replace(self.trial, reason=describe_check(page), is_slow_to_start=True)
        elif check.waiting_index:
            self._admit(check)
        if is_overdue and not is_outage:
            self._fail(self.trial.reason)
        elif check.state == "comparing":
            self._compare(observation, check, has_peers=has_peers)
        return self.trial.reason if self.trial.state == "failed" else None

    def _waits_for(self, job_id: str) -> bool:
        """Whether this job's problems may end once another is updated. Two jobs with a problem must not wait for each other."""
        if (peer := self._peers.get(job_id)) is self:
            return False
        if peer is None or not (peer._seems_worse or peer._kind):
            return True
        return peer._kind == "starting" and self._kind != "starting"

    def _time_doubt(
        self, page: PageCheck | None, observation: Observation, *, has_peers: bool
    ) -> bool:
        """Return whether the page has failed for too long."""
        now_s = observation.time / SECOND
        kind = kind_of(page) if page else None
        if self._kind is None or has_peers:
            self._first_doubt_s = now_s
        if kind != self._kind or has_peers:
            self._kind_since_s = now_s
        self._kind = kind
        if kind is None:
            return False
        # An outage can hide a problem, so one that appears when it ends gets its own time.
        limit_s = self._kind_since_s + _PATIENCE_S[kind]
        if now_s - self._kind_since_s >= _PATIENCE_S["error"] or kind == "outage":
            limit_s = min(limit_s, self._first_doubt_s + _MAX_DOUBT_S)
        return now_s >= limit_s + (RECOVERY_S if observation.disturbance else 0)

    def _admit(self, check: TrialCheck) -> None:
        index = max(check.waiting_index, self.trial.admitted_index)
        self.trial = replace(self.trial, admitted_index=index)
        if check.state == "checking" and self.trial.compared:
            self.trial = replace(self.trial, state="comparing")
        elif check.state == "checking":
            self._pass()

    def _compare(self, observation: Observation, check: TrialCheck, *, has_peers: bool) -> None:
        now_s = observation.time / SECOND
        if self._comparison is None or (self._seems_worse and has_peers):
            self._comparison = Comparison(self._job_id)
            self._compared_since_s = now_s
        self._comparison.add(observation.tallies, now_s)
        reason, patience_s = self._comparison.result()
        requests = self._comparison.new_requests
        usual_s = _BUSY_S if requests >= _BUSY_REQUESTS else _COMPARE_S
        if reason:
            self._seems_worse = True
            if not (has_peers or observation.disturbance):
                self._fail(reason)
            elif not has_peers:
                self._pass()
        elif now_s - self._compared_since_s >= max(usual_s, patience_s) and not (
            self.trial.reason and check.has_old_instance
        ):
            self._pass()
            if not requests:
                self.note = f'No visitor reached the new instance of "{self._job_id}" in time, so its requests were not compared.'

    def _pass(self) -> None:
        self._seems_worse = False
        state: Literal["warming", "passed"] = "warming" if self.trial.is_slow_to_start else "passed"
        self.trial = replace(self.trial, state=state)

    def _fail(self, reason: str) -> None:
        """During the comparison, the old instances can still take all requests."""
        admitted_index = 0 if self.trial.state == "comparing" else self.trial.admitted_index
        self.trial = replace(
            self.trial, state="failed", reason=reason, admitted_index=admitted_index
        )


def _can_outwait(check: TrialCheck) -> bool:
    """Whether to keep an instance from getting requests during an outage, which may hide that it is broken or starting.

    If another service's new version gets requests, the release may be what breaks the old instances, and waiting would prolong that.
    """
    return bool(check.waiting_index) and (check.is_alone or check.state != "checking")
