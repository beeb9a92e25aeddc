"""The pure decisions of an exploration: which calls belong to a request, what to try, and what counts as a finding."""

import asyncio
import base64
import json
from unittest.mock import Mock
from xml.etree import ElementTree

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.chaos.exploration import report
from nomadpy.chaos.exploration.attempts import HANG, LOST, Attempt, Recording, Symptom, storm
from nomadpy.chaos.exploration.calls import Call, Sighting, markers_of, repeatable, steps_of
from nomadpy.chaos.exploration.diagram import MAX_ROWS, diagram
from nomadpy.chaos.exploration.execution.runner import Runner
from nomadpy.chaos.exploration.execution.sender import Sender
from nomadpy.chaos.exploration.preparation import replay_words
from nomadpy.chaos.exploration.requests import Request
from nomadpy.chaos.exploration.results import Exploration
from nomadpy.chaos.exploration.trials import Trial, parse_spec, plan_trials
from nomadpy.chaos.exploration.violations import Violations
from nomadpy.faults.relay import protocols
from nomadpy.faults.relay.messages import Begin, Exchange
from nomadpy.faults.relay.window import Window

ORDER = Call("web", "orders", "POST /orders")
CHARGE = Call("orders", "bank", "POST /charge")
POLL = Call("worker", "db", "SELECT jobs")
LOST_WRITE = Symptom(LOST, "an acknowledged write was lost")


def seen(call, at_ms=0, *, is_late=False, protocol="HTTP", **fields):
    fields = {"is_answered": True, "started_ns": at_ms * 10**6, **fields}
    exchange = Exchange(
        window=1, number=1, address="a", port=1, protocol=protocol, label=call.label, **fields
    )
    return Sighting(call, "alloc", exchange, is_late)


def steps(*sightings):
    return steps_of(sightings, {POLL})


def test_a_poll_belongs_to_a_request_only_from_when_its_reply_has_the_id():
    found = steps(
        seen(POLL, 0), seen(POLL, 1, id_reply_ns=9 * 10**6), seen(ORDER, 2), seen(POLL, 10)
    )
    assert [(s.call, s.id_place, s.occurrence) for s in found] == [
        (ORDER, "", 1),
        (POLL, "reply", 1),
    ]


@pytest.mark.parametrize(("caller", "expected"), [("worker", ["", "drop"]), ("web", ["drop", ""])])
def test_the_acknowledgment_of_an_earlier_job_does_not_take_the_failure(caller, expected):
    delivery, ack = seen(POLL, id_reply_ns=1), seen(Call(caller, "queue", "POST /ack"), 1)
    recording = Recording(Request("POST /signup", None), steps(delivery, ack))
    sender = Sender(Mock(addresses_like=lambda address, _: frozenset([address])), Mock(), 1)
    _, rule = sender.rule(recording, "drop", recording.steps[-1])
    window = Window(Begin(window=1, rules=(rule,)), lambda _: None)
    before = window.failure_for(ack.exchange, "request")
    window.add(delivery.exchange)
    assert [before, window.failure_for(ack.exchange, "request")] == expected


def test_a_call_that_appears_in_one_recording_is_a_health_check_unless_it_has_the_id():
    check = seen(Call("web", "db", "SELECT"))
    recordings = [steps(seen(ORDER), check), steps(seen(ORDER), seen(CHARGE, request_has_id=True))]
    stable, varying = repeatable([*recordings, steps(seen(ORDER))])
    assert ([s.call for s in stable], [s.call for s in varying]) == ([ORDER], [CHARGE])


@given(st.binary(max_size=5))
def test_an_id_is_found_in_base64_at_any_offset_and_the_next_id_is_not(prefix):
    request_id = 1_800_000_000_000_000
    body = base64.b64encode(prefix + b"%d]" % request_id)
    assert any(marker in body for marker in markers_of(request_id))
    assert not any(marker in body for marker in markers_of(request_id + 1_000_003))


@pytest.mark.parametrize(
    ("sighting", "tried", "omitted"),
    [
        (seen(CHARGE), "drop lose-reply short-reply no-reply 500 503 429 repeat", ""),
        (seen(CHARGE, protocol="Redis"), "drop lose-reply short-reply no-reply repeat", ""),
        (
            seen(CHARGE, protocol="TLS"),
            "drop lose-reply no-reply repeat",
            "short-reply 500 503 429",
        ),
        (seen(POLL, id_reply_ns=1), "lose-reply short-reply no-reply", "drop repeat"),
        (
            seen(Call("a", "b", "BEGIN"), protocol="PostgreSQL"),
            "drop repeat",
            "lose-reply short-reply no-reply",
        ),
    ],
)
def test_each_failure_of_a_call_is_tried_or_listed(sighting, tried, omitted):
    trials, omissions = plan_trials("GET /", steps(sighting), with_kills=False)
    assert [trial.failure for trial in trials] == tried.split()
    assert [failure for omission in omissions for failure in omission.failures] == omitted.split()
    for trial in trials:
        assert parse_spec(f"\ufeff{trial.spec} #1\r\n") == (trial.failure, str(trial.step))


def postgres_query(statement):
    return b"Q" + (len(statement) + 5).to_bytes(4) + statement + b"\0"


POSTGRES_LOGIN = b"\0\0\0\x08\0\x03\0\0"
REDIS_PING = b"*1\r\n$4\r\nPING\r\n"


@pytest.mark.parametrize(
    ("first", "data", "has_effect"),
    [
        (REDIS_PING, b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\nb\r\n", True),
        (REDIS_PING, REDIS_PING, False),
        (b"GET / HTTP/1.1\r\n\r\n", b"START /job HTTP/1.1\r\n\r\n", True),
        (POSTGRES_LOGIN, POSTGRES_LOGIN, False),
        (POSTGRES_LOGIN, postgres_query(b"SET timezone = 'UTC';"), False),
        (POSTGRES_LOGIN, postgres_query(b"BEGIN; SET LOCAL lock_timeout = 5"), False),
        (POSTGRES_LOGIN, postgres_query(b"BEGIN; UPDATE stock SET n = n - 1; COMMIT"), True),
        (POSTGRES_LOGIN, postgres_query(b"SET ROLE app; INSERT INTO docs VALUES (1)"), True),
        (POSTGRES_LOGIN, postgres_query(b"PREPARE TRANSACTION 'a'"), True),
        (POSTGRES_LOGIN, b"P\0\0\0\x19\0DELETE FROM stock\0\0\0", False),
    ],
)
def test_the_reply_and_the_caller_of_a_call_with_an_effect_are_failed(first, data, has_effect):
    protocol = protocols.from_request(first)
    sighting = seen(Call("a", "b", protocol.call(data)), protocol=protocol.name)
    trials, omissions = plan_trials("GET /", steps(sighting), with_kills=True)
    tried = {trial.failure for trial in trials}
    listed = {failure for omission in omissions for failure in omission.failures}
    assert {"lose-reply", "kill"} <= (tried if has_effect else listed)


def test_the_middle_of_many_identical_calls_is_listed_as_not_tried():
    trials, omissions = plan_trials("GET /", steps(*[seen(CHARGE)] * 5), with_kills=True)
    assert {trial.step.ordinal for trial in trials} == {1, 2, 5}
    assert [omission.subject[-2:] for omission in omissions] == ["#3", "#4"]
    assert [t.step.ordinal for t in trials if t.failure == "kill-before"] == [1]


@given(st.text(max_size=30) | st.text("drop=a/b #1\n-", max_size=20))
def test_a_replay_is_rejected_or_can_be_written_again(text):
    try:
        failure, subject = parse_spec(text)
    except ValueError:
        return
    assert parse_spec(f"{failure}={subject}")[0] == failure


@pytest.mark.parametrize(
    ("outer", "inner", "pause_ms", "is_late", "verdict"),
    [
        (3, 3, 200, False, "web and orders both retry"),
        (2, 2, 0, False, None),
        (1, 5, 0, False, None),
        (1, 10, 1, False, "without backoff"),
        (1, 10, 500, False, None),
        (1, 30, 100, True, None),
        (1, 100, 1, True, "without backoff"),
    ],
)
def test_retries_are_a_storm_if_they_multiply_or_never_pause(
    outer, inner, pause_ms, is_late, verdict
):
    failed = (
        seen(CHARGE, n * pause_ms, failure="503", is_late=is_late) for n in range(outer * inner)
    )
    symptom = storm(steps(*[seen(ORDER)] * outer, *failed), steps(seen(ORDER), seen(CHARGE)))
    assert verdict in symptom.text if verdict else symptom is None


@pytest.mark.parametrize(
    ("entry", "inbound", "is_answered", "verdict"),
    [
        ("web", [ORDER], True, None),
        ("web", [ORDER], False, "so it seems to have no timeout for bank"),
        ("", [ORDER], True, None),
        ("orders", [], True, None),
        ("", [], True, "so it has no timeout, or reuses the connection after one"),
    ],
)
async def test_a_caller_that_responds_but_keeps_its_connection_has_a_timeout(
    entry, inbound, is_answered, verdict
):
    stalled = seen(CHARGE, 1, failure="no-reply")
    sightings = {call: seen(call, is_answered=False) for call in inbound} | {CHARGE: stalled}
    recording = Recording(Request("buy", None, entry), steps(*map(seen, inbound), seen(CHARGE, 1)))
    sending = asyncio.get_running_loop().create_future()

    async def wait_for(condition, _timeout_s):
        sightings.update({call: seen(call, is_answered=is_answered) for call in inbound})
        sending.set_result("status 503")
        return condition()

    runner = Runner(Sender(Mock(), Mock(sightings=sightings, wait_for=wait_for), 10), {})
    attempt = Attempt(None)
    await runner._watch_stalled_call(recording, attempt, sending)
    assert attempt.symptoms[0].text.endswith(verdict) if verdict else attempt.symptoms == []


def blamed(outputs, noise=()):
    """Return the attempts, which are numbered from 1, that are to blame for the last output."""
    violations = Violations()
    violations.noise.update(noise)
    attempts = range(1, len(outputs) + 1)
    for attempt, output in zip(attempts, outputs, strict=True):
        violations.update(output, attempt, {1000 + number: number for number in attempts})
    return [attempt for attempt in attempts if violations.diagnoses(attempt)]


@pytest.mark.parametrize(
    ("outputs", "expected"),
    [
        (["", "", "order 1001 is bad"], [1]),
        (
            ["1 problems\nbad 1001", "1 problems\nbad 1001", "2 problems\nbad 1001\nbad 1002"],
            [1, 2],
        ),
        (["1 bad", "1 bad", "2 bad"], [1, 3]),
        (["1 bad", "2 bad", "1 bad"], [1]),
        (["1 bad", "2 bad", ""], []),
        (['{"bad": [7]}', '{"bad": [7]}', '{"bad": [7, 9]}'], [1, 3]),
        (["row 7 is bad", "row 7 is bad\nrow 8 is bad", "row 7 is bad"], [1]),
        (["failed", "failed"], [1]),
        (["order 1001 is bad", "order 1001 is bad", "the audit timed out"], [1, 3]),
    ],
)
def test_a_violation_is_blamed_on_the_attempt_that_caused_it_while_it_lasts(outputs, expected):
    assert blamed(outputs) == expected


def test_a_part_of_the_output_that_always_changes_blames_nobody():
    outputs = ["checked 5, 1 bad", "checked 6, 1 bad", "checked 7, 2 bad"]
    assert blamed(outputs) == [1, 2, 3]
    assert blamed(outputs, noise=["checked #"]) == [1, 3]


def test_a_count_is_quoted_as_it_was_after_the_attempt():
    violations = Violations()
    for attempt in (1, 2, 3):
        violations.update(f"{attempt} bad", attempt, {})
    assert violations.diagnoses(2) == ["2 bad"]


def test_a_time_in_the_output_counts_as_changed_even_if_its_fraction_goes_down():
    violations = Violations()
    violations.update("at 7.9, 1 bad", 1, {})
    assert violations.update("at 8.1, 1 bad", 2, {}) == {"at #"}


def explored(*symptom_lists, is_replay=False, is_injected=True):
    recorded = steps(seen(ORDER), seen(CHARGE, 1))
    trial = Trial("POST /<buy>", "lose-reply", recorded[1])
    exploration = Exploration(is_replay=is_replay, is_complete=True, trials=[trial])
    exploration.add_recording(Recording(Request(trial.request, None, "web"), recorded))
    observed = steps(seen(ORDER), seen(CHARGE, 1, failure="lose-reply"), seen(CHARGE, 2))
    for symptoms in symptom_lists:
        attempt = Attempt(trial, steps=observed, is_injected=is_injected, symptoms=symptoms)
        exploration.attempts.append(attempt)
        exploration.damage += [symptom for symptom in symptoms if symptom.kind == LOST]
    return exploration


@pytest.mark.parametrize(
    ("exploration", "status", "findings"),
    [
        (explored([]), 0, 0),
        (explored([LOST_WRITE], [LOST_WRITE]), 1, 1),
        (explored([LOST_WRITE], [], []), 3, 0),
        (explored([LOST_WRITE], is_replay=True), 1, 1),
        (explored([Symptom(HANG, "it hung", "a/b")], [Symptom(HANG, "it hung", "a/b")]), 0, 1),
        (explored([Symptom(HANG, "it hung", "a/b")], is_replay=True), 1, 1),
        (explored([], is_injected=False), 2, 0),
        (Exploration(error="Interrupted."), 3, 0),
    ],
)
def test_only_what_repeats_is_a_finding_and_every_report_agrees(exploration, status, findings):
    document = json.loads(json.dumps(report.as_json(exploration)))
    assert (document["ExitCode"], len(document["Findings"])) == (status, findings)
    suite = ElementTree.fromstring(report.junit(exploration))[0]
    assert (suite.get("failures") != "0") == (status == 1)
    assert (suite.get("errors") != "0") == (status > 1)
    assert "<buy>" not in report.html(exploration)


def test_an_interrupted_exploration_does_not_call_a_suspect_handled():
    exploration = explored([])
    assert "handled" in report.junit(exploration).partition("verdict")[0]
    exploration.is_complete = False
    exploration.suspects = exploration.attempts
    assert "handled" not in report.junit(exploration)
    assert report.coverage_rows(exploration)[0][2] == "lose-reply?"


def test_a_finding_has_a_sentence_and_a_diagram_with_the_failed_call():
    (finding,) = explored([LOST_WRITE], [LOST_WRITE]).findings()
    assert finding.sentence == (
        "When the reply to POST /charge was lost, orders sent it again, and an acknowledged write was lost."
    )
    assert report.diagram_of(finding) == [
        "client  web   orders  bank",
        "|------>|     |       |  POST /<buy> (succeeded)",
        "|       |---->|       |  POST /orders",
        "|       |     |------X|  POST /charge  <== reply lost",
        "|       |     |------>|  POST /charge",
    ]


def test_a_long_diagram_keeps_the_failed_call():
    calls = [
        seen(Call("web", "db", f"SELECT t{n}"), n, failure="drop" * (n == 70)) for n in range(99)
    ]
    lines = diagram("GET /", "web", "", steps(*calls))
    assert len(lines) == MAX_ROWS + 2
    assert any("t70  <== never arrived" in line for line in lines)


def test_a_replay_command_repeats_the_flags_but_not_their_secrets():
    given = {"probe": ["/cart"], "header": ["X-Id: 1"], "verify": "PGPASSWORD=a psql", "json": True}
    words = replay_words("drop=a/b call", given)
    assert " ".join(words) == "-replay drop=a/b call -verify ... -probe /cart -header ..."
