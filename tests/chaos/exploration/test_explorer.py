"""How an exploration repeats its trials and assigns blame, with a model in place of the preview."""

import asyncio
import itertools
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.chaos.exploration import agenda, explorer, judge, replayer, report, search
from nomadpy.chaos.exploration.attempts import Attempt, Recording
from nomadpy.chaos.exploration.calls import Call, Sighting, steps_of
from nomadpy.chaos.exploration.execution import attempter, deployment, injector
from nomadpy.chaos.exploration.requests import Request
from nomadpy.chaos.exploration.scope import Scope
from nomadpy.faults.relay.messages import Exchange

PRINT = Call("web", "printer", "POST /print")
RECOVERY_S = 30


def now():
    return asyncio.get_running_loop().time()


class Model:
    """Stands for the recorder, the runner, the recovery and the invariant. Each of the `bugs` damages the request whose call fails in that way."""

    takes_id = False

    def __init__(self, *bugs, breaker_s=0, shown=slice(None)):
        self.bugs = bugs
        self.breaker_s = breaker_s
        self.shown = shown
        self.deployments = 0
        self.crashes = {}
        self.ids = itertools.count(10**15)
        self.redeploy()

    def redeploy(self):
        self.deployments += 1
        self.sent = []
        self.damaged = []
        self.open_until_s = 0

    def restart(self, _services):
        pass

    def fail(self, failure):
        if failure in self.bugs:
            self.damaged.append(self.sent[-1])

    def new_crashes(self):
        crashes = self.crashes
        self.crashes = {}
        return crashes

    def lines(self):
        return [f"ticket {number} is wrong" for number in self.damaged[self.shown]]

    async def report(self, request_id=None):
        lines = [line for line in self.lines() if str(request_id or "") in line]
        return "status 500" if lines else "", "\n".join(lines)

    async def send(self, _request, attempt):
        self.sent.append(next(self.ids))
        attempt.ids.append(self.sent[-1])
        await asyncio.sleep(1)
        return ""

    async def watch_idle(self, _for_s):
        pass

    async def warm_up(self, request, attempt, _timeout_s):
        await self.send(request, attempt)

    async def record_after_others(self, *_):
        return []

    async def record(self, request, attempt, _quiet_s):
        await self.send(request, attempt)
        exchange = Exchange(
            window=1,
            number=1,
            address="a",
            port=1,
            protocol="HTTP",
            label=PRINT.label,
            started_ns=0,
            is_answered=True,
        )
        return Recording(request, steps_of([Sighting(PRINT, "alloc", exchange)], ()))

    async def run(self, recording, trial, **_):
        attempt = Attempt(trial, is_injected=now() >= self.open_until_s)
        await self.send(recording.request, attempt)
        if attempt.is_injected:
            self.fail(trial.cell[1])
            self.open_until_s = now() + self.breaker_s
        return attempt

    async def find_stuck(self, recording, attempt, _patience_s, **_):
        await self.send(recording.request, attempt)


@pytest.fixture
def explore(monkeypatch):
    """Return a function that explores a model, and returns the exit code, the accused failures and the exploration."""
    relays = AsyncMock(losses=0, close=Mock(), attach=AsyncMock(return_value=set()))
    relays.listeners.return_value = []
    monkeypatch.setattr(deployment, "Relays", lambda _: relays)
    monkeypatch.setattr(
        asyncio, "to_thread", AsyncMock(side_effect=lambda call, *args: call(*args))
    )
    for module in (attempter, deployment, injector, judge, replayer, search):
        monkeypatch.setattr(module, "_CLOCK", SimpleNamespace(monotonic=now))

    async def run(model, *replays, ledger=None, time_limit_s=0, milestones=lambda _: None):
        for module, part in (
            (deployment, "Recorder"),
            (deployment, "Recovery"),
            (attempter, "Runner"),
        ):
            monkeypatch.setattr(module, part, lambda *_: model)
        scope = Scope(
            requests=[Request("POST /reserve", None)],
            settings=SimpleNamespace(
                ledger=ledger, invariant=None if ledger else model, recovery_timeout_s=RECOVERY_S
            ),
            replays=[(failure, str(PRINT)) for failure in replays],
            timeout_s=10,
            settle_s=1.5,
            patience_s=30,
            time_limit_s=time_limit_s,
        )
        preview = Mock(new_crashes=model.new_crashes, restart=model.restart, volume_obstacles=dict)
        preview.await_health.return_value = ""
        subject = explorer.Explorer(scope, preview, lambda: model.redeploy() or scope)
        subject.progress.report = milestones
        await subject.run()
        exploration = subject.exploration
        accused = {t.cell[1] for f in exploration.findings() for t in (f.trial, *f.similar)}
        return report.judged(exploration)[0], accused, exploration

    return run


async def test_a_replay_finds_damage_that_takes_two_failures(explore):
    # Like a fallback to a default seat, which is double booked only the second time.
    status, accused, _ = await explore(Model("drop", shown=slice(1, None)), "drop")
    assert (status, accused) == (1, {"drop"})
    assert (await explore(Model(), "drop"))[0] == 0


@pytest.mark.parametrize("replays", [(), ("drop", "429")])
async def test_a_trial_waits_for_a_circuit_breaker_to_close(explore, replays):
    status, accused, exploration = await explore(Model("429", breaker_s=20), *replays)
    assert (status, accused, exploration.untried()) == (1, {"429"}, [])


async def test_a_run_does_not_pass_if_the_application_stops_making_a_call(explore):
    started_s = now()
    status, _, exploration = await explore(Model("429", breaker_s=3600))
    assert (status, len(exploration.tried())) == (2, 1)
    assert now() - started_s < 6 * RECOVERY_S


@pytest.mark.parametrize("limit", [2, 3, 4, 5, 100])
@pytest.mark.parametrize("end", ["first", "last"])
async def test_an_invariant_that_prints_only_some_violations_hides_none(explore, end, limit):
    bugs = {"drop", "lose-reply", "429"}
    shown = slice(limit) if end == "first" else slice(-limit, None)
    _, accused, exploration = await explore(Model(*bugs, shown=shown))
    assert (accused, exploration.unconfirmed()) == (bugs, [])


@pytest.mark.parametrize("takes_id", [False, True])
async def test_a_failure_that_erases_earlier_records_is_the_only_one_blamed(explore, takes_id):
    class Forgetful(Model):
        def fail(self, failure):
            if failure == "503":
                self.damaged = self.sent[:-1]

    model = Forgetful()
    model.takes_id = takes_id
    _, accused, exploration = await explore(model)
    assert (accused, exploration.unconfirmed()) == ({"503"}, [])


class Cached(Model):
    """A failed invalidation hides a write until the next one, or until the cache expires."""

    def __init__(self, *bugs, ttl_s):
        super().__init__(*bugs)
        self.ttl_s = ttl_s

    def fail(self, failure):
        super().fail(failure)
        asyncio.get_running_loop().call_later(self.ttl_s, self.damaged.clear)

    async def send(self, request, attempt):
        self.damaged = []
        await super().send(request, attempt)
        attempt.acknowledged.add(self.sent[-1])
        return ""

    async def stored(self):
        return [number for number in self.sent if number not in self.damaged]


@pytest.mark.parametrize("check", ["verify", "invariant", "invariant with an ID"])
@pytest.mark.parametrize("replays", [(), ("drop", "500", "429")])
@pytest.mark.parametrize(("ttl_s", "expected"), [(3600, (1, {"drop", "500"})), (20, (0, set()))])
async def test_damage_that_only_the_next_request_repairs_is_a_finding(
    explore, check, replays, ttl_s, expected
):
    model = Cached("drop", "500", ttl_s=ttl_s)
    model.takes_id = check == "invariant with an ID"
    ledger = model if check == "verify" else None
    status, accused, exploration = await explore(model, *replays, ledger=ledger)
    assert (status, accused) == expected
    assert not exploration.unconfirmed()


class Missing(Model):
    """Only the first request of a deployment makes the call."""

    async def record(self, request, attempt, quiet_s):
        recording = await super().record(request, attempt, quiet_s)
        return Recording(request, misses=recording.steps)

    async def run(self, recording, trial, **options):
        self.open_until_s = float("inf") if self.sent and trial.step else 0
        return await super().run(recording, trial, **options)


async def test_a_call_that_only_an_empty_cache_causes_is_failed_on_a_new_preview(explore):
    status, accused, exploration = await explore(Missing("repeat"))
    assert (status, accused) == (1, {"repeat"})
    assert "cache miss" in {o.failures: o.reason for o in exploration.untried()}["drop",]
    assert (await explore(Missing("repeat"), "repeat"))[0] == 1
    assert (await explore(Missing()))[0] == 0


class Crashing(Model):
    """The servers report a crash `lag_s` after the failure that caused it."""

    def __init__(self, *bugs, lag_s=0):
        super().__init__(*bugs)
        self.lag_s = lag_s

    def fail(self, failure):
        if failure in self.bugs:
            crash = {"web": "exited with code 1"}
            asyncio.get_running_loop().call_later(self.lag_s, lambda: self.crashes.update(crash))


@pytest.mark.parametrize("lag_s", [0, 1.8])
async def test_a_crash_is_a_finding_although_the_service_recovers(explore, lag_s):
    status, accused, exploration = await explore(Crashing("503", lag_s=lag_s))
    assert (status, accused) == (1, {"503"})
    assert exploration.findings()[0].sentence == (
        "When POST /print returned 503, web crashed: it exited with code 1."
    )


class Counting(Model):
    """Its invariant stops at the first kind of problem, and has numbers that change with every request."""

    def redeploy(self):
        super().redeploy()
        self.lost = 0

    def fail(self, failure):
        super().fail(failure)
        self.lost += failure in ("lose-reply", "delay-reply")

    def lines(self):
        total = len(self.sent)
        return [f"counted {total - self.lost}, but sold {total}"] if self.lost else super().lines()


async def test_a_bug_is_found_behind_one_at_which_the_invariant_stops(explore):
    model = Counting("429")
    _, accused, exploration = await explore(model)
    assert (accused, exploration.unconfirmed()) == ({"lose-reply", "delay-reply", "429"}, [])
    assert model.deployments <= 3


async def test_an_invariant_with_an_id_that_also_checks_a_total_blames_no_later_failure(explore):
    class Shared(Counting):
        takes_id = True

        async def report(self, _request_id=None):
            return await super().report()

    _, accused, exploration = await explore(Shared())
    assert (accused, exploration.unconfirmed()) == ({"lose-reply", "delay-reply"}, [])


async def test_an_invariant_that_times_out_blames_nothing(explore):
    class Overloaded(Model):
        async def report(self, request_id=None):
            return ("timeout", "") if len(self.sent) > 6 else await super().report(request_id)

    with pytest.raises(CliError, match="-invariant timed out every time, so there is no verdict"):
        await explore(Overloaded())


async def test_a_worker_that_is_catching_up_gets_more_time(explore):
    class Backlogged(Model):
        """From the tenth request on, it stores one write every five seconds."""

        began_s = None

        async def send(self, request, attempt):
            await super().send(request, attempt)
            attempt.acknowledged.add(self.sent[-1])

        async def stored(self):
            if len(self.sent) < 10:
                return self.sent
            self.began_s = self.began_s or now()
            return self.sent[: 9 + int((now() - self.began_s) / 5)]

    model = Backlogged()
    assert (await explore(model, ledger=model))[:2] == (0, set())


async def test_a_resend_is_judged_only_by_an_invariant_or_an_idempotency_key(explore):
    assert (await explore(Model("resend", "delay-reply+resend")))[:2] == (1, {"resend"})
    model = Cached(ttl_s=0)
    _, _, exploration = await explore(model, ledger=model)
    assert not any(trial.resends for trial in exploration.tried())


async def test_a_verdict_needs_time_for_the_single_failures_but_not_for_combinations(
    explore, monkeypatch
):
    status, _, exploration = await explore(Model(), time_limit_s=3)
    assert (status, [trial.failure for trial in exploration.tried()]) == (3, ["drop", "lose-reply"])
    monkeypatch.setattr(agenda, "COMBINATIONS_S", 1)
    status, _, exploration = await explore(Model())
    assert status == 0
    assert report.judged(exploration)[1].endswith("The time limit left out 5 more.")
    assert "delay-reply+resend" in "".join(report.closing_sections(exploration)["Not tried"])


async def test_erased_records_are_blamed_correctly_while_a_worker_lags(explore):
    class Lagging(Model):
        takes_id = True

        def fail(self, failure):
            if failure == "503":
                self.damaged = self.sent[:-1]

        async def send(self, request, attempt):
            await super().send(request, attempt)
            self.done_s = now() + 0.5

        async def report(self, request_id=None):
            if request_id == self.sent[-1] and now() < self.done_s:
                return "status 500", "the ticket is missing"
            return await super().report(request_id)

    _, accused, exploration = await explore(Lagging())
    assert (accused, exploration.unconfirmed()) == ({"503"}, [])


class Pooled(Model):
    """Each of the `bugs` leaks a connection. Once none is left, `web` is stuck until it restarts, or for `outage_s`."""

    def __init__(self, *bugs, size, outage_s=3600):
        super().__init__(*bugs)
        self.size = size
        self.free = size
        self.outage_s = outage_s

    def restart(self, _services):
        self.free = self.size

    def fail(self, failure):
        if failure in self.bugs:
            self.free -= 25 if failure == "repeat" else 1

    async def find_stuck(self, _recording, _attempt, patience_s, **_):
        if self.free > 0:
            return None
        if patience_s < self.outage_s:
            return "web"
        self.free = self.size
        return None


RESETS = ("drop", "lose-reply", "no-reply", "repeat")


async def test_no_failure_that_needed_a_restart_is_called_handled(explore):
    status, _, exploration = await explore(Pooled(*RESETS, size=1))
    marks = report.coverage_rows(exploration)[0][2].split()
    assert status == 1
    assert [mark for mark in marks if mark[-1] in "!?"] == [
        "drop!",
        "lose-reply?",
        "repeat!",
        "no-reply?",
    ]
    assert report.junit(exploration).count(">handled<") == len(exploration.tried()) - 4
    assert f"lose-reply={PRINT}" in report.as_json(exploration)["Notes"][0]
    assert not any("leaked" in finding.sentence for finding in exploration.findings())


async def test_the_failure_that_takes_the_last_connection_is_not_blamed_for_a_leak(explore):
    _, accused, exploration = await explore(Pooled(*RESETS, size=2))
    assert accused == {"repeat"}
    assert "leaked" in exploration.findings()[0].sentence


async def test_an_application_that_is_unsteady_even_after_a_restart_is_not_blamed(explore):
    class Overloaded(Model):
        async def find_stuck(self, _recording, _attempt, _patience_s, *, is_strict=False, **_):
            return "web" if is_strict else None

    status, accused, exploration = await explore(Overloaded())
    assert (status, accused) == (3, set())
    assert exploration.error.startswith("Cannot tell whether the application recovers")


async def test_a_slow_recovery_within_the_timeout_is_handled(explore):
    status, _, exploration = await explore(Pooled(*RESETS, size=1, outage_s=RECOVERY_S - 1))
    assert (status, report.as_json(exploration)["Notes"]) == (0, [])
    assert "?" not in report.coverage_rows(exploration)[0][2]


async def test_writes_that_went_with_a_replaced_preview_are_not_called_lost(explore):
    class Wedged(Model):
        """After a 503, only a new preview works again."""

        def redeploy(self):
            super().redeploy()
            self.is_wedged = False

        def fail(self, failure):
            self.is_wedged |= failure == "503"

        async def send(self, request, attempt):
            await super().send(request, attempt)
            attempt.acknowledged.add(self.sent[-1])

        async def stored(self):
            return self.sent

        async def find_stuck(self, *_, **__):
            return "web" if self.is_wedged else None

    model = Wedged()
    _, _, exploration = await explore(model, ledger=model)
    kinds = [symptom.kind for finding in exploration.findings() for symptom in finding.symptoms]
    assert (kinds, exploration.damage) == (["no-recovery"], [])


@pytest.mark.parametrize("is_repaired", [False, True])
async def test_lasting_damage_from_a_single_failure_is_printed_before_any_combination(
    explore, is_repaired
):
    events = []

    class Logged(Model):
        def fail(self, failure):
            events.append(failure)
            super().fail(failure)
            if is_repaired and failure in self.bugs:
                asyncio.get_running_loop().call_later(28, self.damaged.remove, self.sent[-1])

    model = Logged("429")
    model.takes_id = True
    await explore(model, milestones=events.append)
    early = [event for event in events[: events.index("resend")] if event.startswith("So far")]
    assert len(early) == (0 if is_repaired else 1)
    assert all(text.startswith("So far: When POST /print returned 429") for text in early)
