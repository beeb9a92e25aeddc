"""Which combinations an exploration plans, how it groups their symptoms by cause, and how it draws two requests."""

from types import SimpleNamespace

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.chaos.exploration import replays
from nomadpy.chaos.exploration.attempts import (
    VIOLATED,
    Attempt,
    Recording,
    Rival,
    Symptom,
    stampede,
)
from nomadpy.chaos.exploration.calls import ALONE, OVERLAPPING, RELEASED, Call, Sighting, steps_of
from nomadpy.chaos.exploration.causes import Finding, by_cause
from nomadpy.chaos.exploration.combinations import (
    Checks,
    Sequels,
    may_conflict,
    plan_overlaps,
    without_retry,
)
from nomadpy.chaos.exploration.diagram import diagram
from nomadpy.chaos.exploration.requests import Request, requests_of
from nomadpy.chaos.exploration.trends import Trends
from nomadpy.chaos.exploration.trials import Sequel, Trial, parse_spec
from nomadpy.faults.relay.messages import Exchange

ORDER = "web/orders POST /orders"
CHARGE = "orders/bank POST /charge"
RESERVE = "orders/stock POST /reserve"
REFUND = "orders/bank POST /refund"
READ = "web/db SELECT stock"
WRITE = "web/db UPDATE stock"
INVARIANT = Checks(has_invariant=True)


def steps(*calls):
    """Each call is its text, or a pair of that and the fields of its exchange."""
    sightings = []
    for number, entry in enumerate(calls):
        text, fields = (entry, {}) if isinstance(entry, str) else entry
        fields = {"is_answered": True, **fields}
        link, _, label = text.partition(" ")
        call = Call(*link.split("/"), label)
        phase = fields.pop("phase", ALONE)
        protocol = "PostgreSQL" if call.callee == "db" else "HTTP"
        exchange = Exchange(
            window=1,
            number=number,
            started_ns=number,
            address="a",
            port=1,
            protocol=protocol,
            label=label,
            **fields,
        )
        sightings.append(Sighting(call, "alloc", exchange, phase=phase))
    return steps_of(sightings, ())


def failed(call, failure):
    return call, {"failure": failure}


def recorded(*calls, name="POST /buy", **fields):
    return Recording(Request(name, None, "web", **fields), steps(*calls))


def attempted(recording, *calls, response=""):
    """Return an attempt at the trial that the failed call implies."""
    seen = steps(*calls)
    step = next(step for step in seen if step.sighting.exchange.failure)
    trial = Trial(recording.name, step.sighting.exchange.failure, step)
    return Attempt(trial, ids=[4711], response=response, steps=seen, is_injected=True)


def test_each_call_is_delayed_during_each_request_and_every_plan_replays():
    buy = recorded(READ, "web/db SELECT prices", WRITE)
    elsewhere = Recording(Request("GET /blog", None, "blog"))
    trials, omissions = plan_overlaps(buy, [buy, elsewhere], INVARIANT)
    specs = {trial.spec for trial in trials}
    assert {f"delay-reply={READ} + send=POST /buy", f"delay-call={WRITE} + resend"} < specs
    assert not any("/blog" in spec or "delay-call=web/db SELECT prices" in spec for spec in specs)
    assert {omission.reason for omission in omissions} == {
        "the two requests have no service in common"
    }
    for trial in trials:
        assert replays.resolve(*parse_spec(trial.spec), [buy], {}, INVARIANT) == ([trial], "")


def test_requests_may_conflict_if_they_share_a_table():
    buy = recorded(READ, "web/db COMMIT")
    assert may_conflict(buy, recorded(WRITE, name="POST /restock"))
    assert not may_conflict(
        buy, recorded("web/db UPDATE users", "web/db COMMIT", name="POST /login")
    )


@pytest.mark.parametrize(
    ("write", "headers", "is_judged"),
    [
        ("POST /notes id=$CHAOS_ID", [], False),
        ("POST /notes id=$CHAOS_ID", [("Idempotency-Key", "fixed")], False),
        ("POST /notes id=$CHAOS_ID", [("Idempotency-Key", "note-$CHAOS_ID")], True),
        ('POST /notes {"idempotencyKey": "$CHAOS_ID"}', [], True),
        ('curl -H "Idempotency-Key: ${CHAOS_ID}" $CHAOS_URL', [], True),
        ("./store.sh $CHAOS_URL", [("Idempotency-Key", "$CHAOS_ID")], False),
    ],
)
def test_without_an_invariant_only_a_write_with_an_idempotency_key_is_resent(
    write, headers, is_judged
):
    criteria = SimpleNamespace(services={})
    settings = SimpleNamespace(ledger=SimpleNamespace(store=None), criteria=criteria, targets=())
    recording = Recording(requests_of(settings, write, headers)[0], steps(WRITE))
    checks = Checks(has_ledger=True)
    assert any(t.resends for t in plan_overlaps(recording, [], checks)[0]) == is_judged
    if not is_judged:
        with pytest.raises(CliError, match="Cannot judge"):
            replays.resolve("resend", recording.name, [recording], {}, checks)


@pytest.mark.parametrize(
    "spec",
    [
        f"delay-reply={READ}",
        f"delay-reply={READ} + drop={WRITE}",
        f"drop={READ} + send=GET /",
        f"drop={READ} + kill={WRITE}",
        f"drop={READ} + resend + resend",
        f"stampede={READ} + resend",
        "resend=",
    ],
)
def test_an_impossible_combination_is_rejected(spec):
    with pytest.raises(ValueError, match="-replay"):
        parse_spec(spec)


def test_a_compensation_is_failed_once_for_failures_that_lead_to_the_same_calls():
    buy = recorded(CHARGE, RESERVE)
    sequels = Sequels(INVARIANT)

    def after(failure):
        attempt = attempted(buy, CHARGE, failed(RESERVE, failure), REFUND, response="status 503")
        trials, omissions = sequels.after(attempt, buy)
        return [str(trial.then) for trial in trials], len(omissions)

    refunds = [f"{failure}={REFUND}" for failure in ("drop", "lose-reply", "short-reply", "500")]
    assert after("drop") == ([*refunds, "resend"], 0)
    assert after("503") == ([], 1)
    assert after("lose-reply") == ([*refunds, "resend"], 0)


def test_a_retry_is_no_new_call_but_can_be_blocked_to_look_behind_it():
    buy = recorded(ORDER, CHARGE, RESERVE)
    attempt = attempted(buy, ORDER, CHARGE, failed(RESERVE, "drop"), ORDER, CHARGE, RESERVE)
    assert Sequels(INVARIANT).after(attempt, buy) == ([], [])
    direct = attempted(buy, failed(ORDER, "lose-reply"), CHARGE, RESERVE, ORDER, CHARGE, RESERVE)
    assert Sequels(INVARIANT).after(direct, buy) == ([], [])
    assert without_retry(attempt, buy).spec == f"drop={RESERVE} + repeat={ORDER} #2"


def causes(recording, *attempts_with_problems):
    findings = [
        Finding(attempt.trial, attempt, [Symptom(VIOLATED, text) for text in texts], recording)
        for attempt, *texts in attempts_with_problems
    ]
    return [
        (finding.symptoms[0].text, [trial.spec for trial in (finding.trial, *finding.similar)])
        for finding in by_cause(findings)
    ]


def test_failures_that_repeat_one_call_share_a_finding_and_hide_no_other():
    buy = recorded(ORDER, CHARGE, RESERVE)
    retry = ORDER, CHARGE, RESERVE
    twice = "order 4711 was charged twice"
    assert causes(
        buy,
        (attempted(buy, ORDER, failed(CHARGE, "lose-reply"), CHARGE, RESERVE), twice),
        (attempted(buy, ORDER, CHARGE, failed(RESERVE, "drop"), *retry), twice),
        (
            attempted(buy, ORDER, CHARGE, failed(RESERVE, "lose-reply"), *retry),
            twice,
            "stock is off",
        ),
    ) == [
        (twice, [f"lose-reply={CHARGE}", f"drop={RESERVE}", f"lose-reply={RESERVE}"]),
        ("stock is off", [f"lose-reply={RESERVE}"]),
    ]


def test_the_same_text_has_two_causes_if_different_errors_were_ignored():
    buy = recorded(ORDER, CHARGE, "web/mail POST /send")
    passed_on = ORDER, {"is_error": True}
    grouped = causes(
        buy,
        (attempted(buy, failed(ORDER, "drop")), "incomplete"),
        (attempted(buy, passed_on, failed(CHARGE, "drop")), "incomplete"),
        (attempted(buy, ORDER, CHARGE, failed("web/mail POST /send", "drop")), "incomplete"),
    )
    assert [len(specs) for _, specs in grouped] == [2, 1]


def test_a_race_is_drawn_with_both_requests_and_the_late_delivery():
    second = {"phase": OVERLAPPING}
    seen = steps(
        failed(READ, "delay-reply"), (READ, second), (WRITE, second), (WRITE, {"phase": RELEASED})
    )
    assert diagram("POST /buy", "web", "", seen, "delay-reply", Rival("POST /sell", "web", "")) == [
        "client  web   db",
        "|------>|     |  1: POST /buy (succeeded)",
        "|       |---->|  1: SELECT stock  <== reply held back",
        "|------>|     |  2: POST /sell (succeeded)",
        "|       |---->|  2: SELECT stock",
        "|       |---->|  2: UPDATE stock",
        "|       |<----|  1: reply to SELECT stock  <== delivered late",
        "|       |---->|  1: UPDATE stock",
    ]
    trial = Trial("POST /buy", "delay-reply", seen[0], then=Sequel("send", request="POST /sell"))
    assert (
        trial.clause
        == "the reply to SELECT stock was delayed while a second request (POST /sell) ran"
    )


@pytest.mark.parametrize(("phase", "is_stampede"), [(OVERLAPPING, True), (RELEASED, False)])
def test_only_concurrent_fetches_are_a_stampede(phase, is_stampede):
    seen = steps(READ, *[(READ, {"phase": phase})] * 6)
    assert bool(stampede(seen[0], seen)) == is_stampede


def test_numbers_that_grow_together_show_damage_only_when_they_move_apart():
    trends = Trends()

    def departs(time_s, left, sold):
        return bool(trends.update({"shape": f"at {time_s}: {left} left after {sold} sales"}))

    changes = []
    for numbers in [(1.5, 2, 9), (1.6, 1, 10), (3.2, 1, 10), (3.5, 0, 11), (5.1, 0, 11)]:
        departs(*numbers)
        changes.append(trends.changes)
    trends.learn(changes[:3], changes[3:])
    assert [departs(7.3, -4, 15), departs(7.9, -5, 17), departs(8.0, -6, 18)] == [
        False,
        True,
        False,
    ]


def test_a_repeated_failure_is_combined_only_with_the_calls_that_one_failure_does_not_cause():
    buy = recorded(RESERVE)
    sequels = Sequels(Checks())
    assert sequels.after(attempted(buy, failed(RESERVE, "drop"), REFUND), buy)[0]
    attempt = attempted(buy, failed(RESERVE, "repeat"), REFUND, READ)
    assert {str(trial.then.step) for trial in sequels.after(attempt, buy)[0]} == {READ}
