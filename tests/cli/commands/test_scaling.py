"""Output of the scaling policy commands."""

from typing import Any

import pytest

from tests.support.cli.faking import fake_agent, run

POLICY = {
    "ID": "3cd0e4da-fb23-4a8a-530e-3a0629b66d6a",
    "Enabled": True,
    "Type": "horizontal",
    "Target": {"Group": "g", "Job": "web", "Namespace": "default"},
    "Min": 1,
    "Max": 9,
    "Policy": {"cooldown": "1m"},
}
CHECK = {
    "Name": "cpu",
    "Source": "nomad-apm",
    "Query": "avg_cpu",
    "Target": "target-value 70",
    "Value": 12.5,
    "Error": "",
}
EVALUATION = {
    "Time": 1_700_000_000_000_000_000,
    "Count": 5,
    "Wanted": 2,
    "Reason": "measured 12.5 against a target of 70",
    "Held": "cooling down",
    "Until": 1_700_000_060_000_000_000,
    "Checks": [CHECK, CHECK | {"Name": "queue", "Value": None, "Error": "no answer"}],
}


def routes(**kwargs: Any) -> dict[str, Any]:
    return {
        "GET /v1/scaling/policies": [POLICY],
        f"GET /v1/scaling/policy/{POLICY['ID']}": POLICY | kwargs,
    }


def test_a_policy_is_shown_with_its_last_evaluation(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent(routes(LastEvaluation=EVALUATION), monkeypatch):
        status, out, _ = run(capsys, "scaling", "policy", "info", "3cd0")
    assert status == 0
    assert "Held   = cooling down until at least 2023-11-14T22:14:20Z" in out
    lines = [line.split() for line in out.splitlines()]
    assert ["cpu", "nomad-apm", "avg_cpu", "12.5", "target-value", "70"] in lines
    assert ["queue", "nomad-apm", "avg_cpu", "no", "answer", "target-value", "70"] in lines


def test_an_unevaluated_policy_is_shown_without_an_evaluation(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent(routes(), monkeypatch):
        assert "Last Evaluation" not in run(capsys, "scaling", "policy", "info", "3cd0")[1]
