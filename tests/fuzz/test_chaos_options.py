"""The parsers of `chaos` either reject their input with a message, or return something usable."""

import contextlib
import math

from hypothesis import given
from hypothesis import strategies as st

from nomadpy.api_client.errors import UsageError
from nomadpy.chaos.experiment.objectives import parse_objective
from nomadpy.chaos.experiment.probe import Target
from nomadpy.chaos.plan import KINDS, parse_service_fault
from nomadpy.chaos.probes import is_request, parse_request
from nomadpy.faults.schedule import MAX_S, parse_schedule, scheduled_names
from tests.support.faults.probe_calls import make_call


@st.composite
def edited(draw, *examples):
    text = draw(st.sampled_from(examples))
    pieces = st.sampled_from([*"=:/#@+,<%.[] \r\n\ufeff0", "9" * 200, ""]) | st.text(max_size=3)
    for piece in draw(st.lists(pieces, max_size=3)):
        at = draw(st.integers(0, len(text)))
        text = text[:at] + piece + text[at + draw(st.integers(0, 3)) :]
    return text


@given(
    edited(
        "recovery < 1m10s", "slow=200ms:web/db: p99.9 <= 500ms", "kill: errors < 5 %", "errors = 0"
    )
)
def test_an_accepted_objective_can_be_met_and_missed(text):
    try:
        objective = parse_objective(text)
    except ValueError:
        return
    assert not objective.violation(0)
    assert objective.violation(math.inf)
    assert objective.metric == "recovery" or objective.measure([make_call(0)]) >= 0


@given(edited("/health?a=1", 'POST web/orders {"id": 1}', "PUT https://user:pass@[::1]:8443/a b"))
def test_an_accepted_request_has_a_path_or_a_url(text):
    try:
        request = parse_request(text)
    except ValueError:
        # A mistyped URL is reported instead of being run by a shell.
        assert "://" in text or not is_request(text)
        return
    assert request.is_path or Target(url=request.location, timeout_s=1).name.startswith("http")


@given(
    edited(
        "slow=200ms:web/db@5s+10s, deploy=web#1@20s",
        "cut=db@1s+done\r\nloss=30%:db@1m",
        "split=web+db#0/db#1+db#2@2s+20s, power-cut=db@30s",
        "slow=2s:web/db.example.com:5432@1s+5s, cut=web/[2001:db8::1]:443@9s+1s",
    )
)
def test_an_accepted_schedule_has_valid_times_and_targets(text):
    with contextlib.suppress(ValueError, UsageError):
        for step in parse_schedule(text, scheduled_names(text)):
            assert 0 <= step.start_s < step.end_s <= MAX_S
            spec = parse_service_fault(step.nemesis)
            assert spec.fault in KINDS
            assert spec.job
            assert step.nemesis.endswith(spec.target)
