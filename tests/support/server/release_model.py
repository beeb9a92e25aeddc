"""Play a sequence of releases against the judge alone, with a model in place of the servers.

The baselines, the tallies and the judge are the real ones. It is about a hundred times cheaper than release_site.py.
"""

import itertools
import random
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from nomadpy.models.network.requests import LoggedRequest
from nomadpy.models.stacks.observations import Crash, Observation, PageCheck, TrialCheck
from nomadpy.models.stacks.release import Baseline, ReleaseEvidence, StackRelease
from nomadpy.models.stacks.trial import Trial
from nomadpy.runtime.units import SECOND
from nomadpy.server.applications.releases.judging import verdicts
from nomadpy.server.applications.releases.observing.baseline import (
    broken_paths,
    representative,
    stricter,
    traffic_baseline,
)
from nomadpy.server.applications.releases.observing.tallies import tallies_of
from tests.support.server.release_cases import VISITS, WARM_UP_S, own_status
from tests.support.server.release_sequences import Outcome, Truth

_URL = "https://site/"
_VISITS_PER_S = 6
_START_S = 3
_ELECTION_S = 8
_CRASH_EVERY_S = 15


class Instance(NamedTuple):
    id: str
    version: int
    kind: str
    started_s: float


class Model:
    """`serving` has the instances of the web service that get requests."""

    def __init__(self, plan):
        self.truth = Truth()
        self._plan = plan
        self._random = random.Random(plan.seed)
        self._ids = itertools.count()
        self._now_s = 0.0
        self._replicas = plan.replicas
        self._good = (1, "good")
        self._serving = self._start(*self._good, self._replicas)
        self._log = []
        self._events = []
        self._outages = []
        self._unproven = None
        self._was_checked = False

    def play(self):
        self._pass_time(15)
        for version, entry in enumerate(self._plan.rounds, 2):
            self._pass_time(entry.pause_s)
            self._release(version, entry)
        return self.truth

    def _start(self, version, kind, count):
        return [Instance(f"a{next(self._ids)}", version, kind, self._now_s) for _ in range(count)]

    def _status(self, instance, method, path):
        """Return the status, and whether the instance's version caused it."""
        uptime_s = self._now_s - instance.started_s
        if (status := own_status(instance.kind, uptime_s, method, path, self._random)) != 200:
            return status, True
        is_down = any(
            self._now_s < end_s and (kind != "form-outage" or method == "POST")
            for kind, end_s in self._outages
        )
        return 500 if is_down or self._random.random() < self._plan.error_ratio else 200, False

    def _page(self, instance):
        return min(self._status(instance, "GET", "/")[0] for _ in range(3))

    def _pass_time(self, seconds):
        """Return the requests that the ingress has logged in that time."""
        requests = []
        for _ in range(int(seconds * _VISITS_PER_S)):
            self._now_s += 1 / _VISITS_PER_S
            method, path = self._random.choice(VISITS)
            instance = self._random.choice(self._serving)
            status, is_own = self._status(instance, method, path)
            is_logged = self._plan.shape != "published-port"
            if is_own and (is_logged or path == "/"):
                self.truth.own_errors.append((self._now_s, instance.version))
            if is_logged:
                request = LoggedRequest(
                    time=0,
                    namespace="default",
                    service="web",
                    client=str(self._random.randrange(self._plan.visitors)),
                    method=method,
                    host="site",
                    path=path,
                    status=status,
                    alloc_id="proxy" if self._plan.shape == "own-proxy" else instance.id,
                )
                requests.append(request)
        self._log += requests
        return requests

    def _baseline(self):
        """Return the baseline, and whether the front page is checked."""
        running = {"proxy", *(instance.id for instance in self._serving)}
        traffic = traffic_baseline(representative(self._log[-1000:], running))
        is_checked = self._page(self._serving[0]) == 200
        baseline = Baseline(traffic={"web": traffic})
        outages = broken_paths(baseline, self._log[-1000:])
        if self._was_checked and not is_checked:
            outages.append(_URL)
        self._was_checked |= is_checked
        if self._unproven:
            traffic = stricter(traffic, self._unproven.traffic["web"])
            outages = self._unproven.outages
        baseline = Baseline(
            traffic={"web": traffic}, steady_jobs=("worker",), outages=tuple(outages)
        )
        return baseline, self._was_checked

    def _release(self, version, entry):
        outcome = Outcome(version, entry.kind, self._now_s)
        self.truth.outcomes.append(outcome)
        self._events = [event._replace(at_s=self._now_s + event.at_s) for event in entry.events]
        baseline, is_checked = self._baseline()
        self._unproven = baseline
        is_compared = len(self._serving) > 1 and self._plan.shape not in (
            "own-proxy",
            "published-port",
        )
        has_trial = self._plan.overlaps and self._page(self._serving[0]) == 200
        trials = {"web": Trial(compared=("web",) * is_compared)} if has_trial else {}
        release = StackRelease(id="r", namespace="default", stack="app")
        evidence = ReleaseEvidence(
            release=release, baseline=baseline, trials=trials, observations=()
        )
        judge, stored = verdicts.Judge(evidence), []
        rounds = self._observe(outcome, judge, baseline, is_checked)
        for observation in rounds:
            stored.append(observation)
            judge.add(observation)
            is_overtaken = self._now_s > outcome.submitted_s + (entry.patience_s or 1e9)
            if judge.judgment.verdict or is_overtaken:
                break
        judgment = judge.judgment
        outcome.decided_s, outcome.is_overtaken = self._now_s, judgment.verdict is None
        outcome.verdict = judgment.verdict or "unknown"
        outcome.reason = judgment.failure.reason if judgment.failure else judgment.doubt
        if judgment.verdict:
            self._check_replay(replace(evidence, observations=tuple(stored)), judgment)
        if outcome.verdict == "fail" and self._plan.overlaps:
            self._serving = self._start(self._good[0], "good", self._replicas)
            self._unproven = None
        elif outcome.verdict == "pass":
            self._good, self._unproven = (version, entry.kind), None
        new = [instance for instance in self._serving if instance.version == version]
        self._serving = new or self._serving
        outcome.running = {instance.version for instance in self._serving}

    def _check_replay(self, evidence, judgment):
        """A new leader or an archive reaches the same verdict, whatever is observed afterward."""
        last = evidence.observations[-1]
        later = Observation(time=last.time + SECOND, stage="watch", closed_ports={"web": ("80",)})
        document = msgspec.msgpack.encode(
            replace(evidence, observations=(*evidence.observations, later))
        )
        replayed = verdicts.judge(msgspec.msgpack.decode(document, type=ReleaseEvidence))
        assert replayed == judgment, f"seed {self._plan.seed}: {judgment} became {replayed}"

    def _tick(self, seconds):
        while self._events and self._events[0].at_s <= self._now_s:
            event = self._events.pop(0)
            if event.kind == "election":
                self._pass_time(_ELECTION_S)
            elif event.kind == "scale":
                self._replicas = event.count if self._plan.overlaps else 1
            else:
                self._outages.append((event.kind, self._now_s + event.length_s))
                self.truth.outages.append((self._now_s, self._now_s + event.length_s))
        return self._pass_time(seconds)

    def _observation(self, stage, requests, old, is_strict, **fields):
        jobs = {request.alloc_id: "web" for request in requests} | {"proxy": "proxy"}
        tallies = tallies_of(requests, jobs, {instance.id for instance in old}, is_strict)
        return Observation(time=int(self._now_s * SECOND), stage=stage, tallies=tallies, **fields)

    def _pages(self, new, old):
        if (status := self._page(new)) == 200 or 400 <= (before := self._page(old)) < 500:
            return ()
        return (PageCheck(job_id="web", page=_URL, new_status=status, old_status=before),)

    def _observe(self, outcome, judge, baseline, is_checked):
        self._tick(_START_S)
        [first] = self._start(outcome.version, outcome.kind, 1)
        old = self._serving
        while (trial := judge.judgment.trials.get("web")) and trial.state in (
            "checking",
            "comparing",
        ):
            is_waiting = trial.state == "checking"
            self._serving = old if is_waiting else [*old, first]
            requests = self._tick(1)
            check = TrialCheck(state=trial.state, waiting_index=int(is_waiting))
            yield self._observation(
                "trial",
                requests,
                old,
                lambda *_: True,
                trials={"web": check},
                pages=self._pages(first, old[0]),
            )
        new = [first._replace(id=f"a{next(self._ids)}") for _ in range(4)]
        working = baseline.traffic["web"].working_paths
        watched_s, crashes, control = self._now_s, 0, None
        while True:
            if judge.judgment.needs_control:
                control = control or self._start(*self._good, 1)[0]
            else:
                control = None
            ready_s = WARM_UP_S if self._good[1] == "slow-start" else _START_S
            old = [control] if control and self._now_s > control.started_s + ready_s else []
            self._serving = [*new[: self._replicas], *old]
            requests = self._tick(1 if judge.judgment.doubt else 2)
            statuses = [
                self._status(self._random.choice(self._serving), "GET", "/")[0] for _ in range(3)
            ]
            has_crashed = self._now_s > watched_s + _CRASH_EVERY_S * (crashes + 1)
            has_crashed &= outcome.kind == "crashing-worker"
            if has_crashed:
                crashes += 1
                self.truth.crashes.append((self._now_s, outcome.version))
            idle = "none" if self._plan.overlaps else "impossible"
            yield self._observation(
                "watch",
                requests,
                old,
                lambda _, path: path in working,
                failing_urls={_URL: statuses[0]} if is_checked and min(statuses) >= 400 else {},
                url_errors={_URL: sum(code >= 400 for code in statuses) / 3} if is_checked else {},
                pages=self._pages(first, old[0]) if old else (),
                crashes=(
                    Crash(job_id="worker", instance="0", time=crashes, description="it exited"),
                )
                * has_crashed,
                control="serving" if old else "starting" if control else idle,
                has_backend_control=self._plan.shape == "own-proxy",
            )
