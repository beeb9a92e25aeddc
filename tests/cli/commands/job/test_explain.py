"""What `job explain` prints."""

from pathlib import Path
from typing import Any

import pytest

from nomadpy.cli.commands.job.explain import lines
from tests.support.cli.faking import fake_agent, run


def make_group(**fields: Any) -> dict[str, Any]:
    return {
        "Name": "web",
        "Summary": "1 of 1 cannot be placed: none of the 2 nodes meets the requirements",
        "Suggestions": ['no node has driver "dokcer"; available: docker. Did you mean "docker"?'],
        "Missing": 1,
        "TotalNodes": 2,
        "Tally": {"driver": 2},
        "Nodes": [
            {
                "NodeID": "0123456789",
                "NodeName": "n1",
                "Fits": False,
                "Obstacles": [{"Text": 'it does not have the "dokcer" driver'}],
            }
        ],
        "LeftOut": 1,
        "Allocs": None,
        **fields,
    }


def make_job(*groups: dict[str, Any], **fields: Any) -> dict[str, Any]:
    return {
        "JobID": "site",
        "JobType": "service",
        "JobVersion": 3,
        "Namespace": "default",
        "EvalID": "",
        "WaitingEval": "",
        "Groups": list(groups),
        **fields,
    }


def test_a_blocked_group_shows_advice_and_the_closest_nodes() -> None:
    text = lines(make_job(make_group(), WaitingEval="abcdefghijk"), 8, 5)
    assert text == [
        'Job "site" (service, version 3, namespace "default")',
        "",
        'Group "web": 1 of 1 cannot be placed: none of the 2 nodes meets the requirements.',
        "",
        "  Suggested fixes:",
        '  1. no node has driver "dokcer"; available: docker. Did you mean "docker"?',
        "",
        "  Placement blockers across 2 nodes:",
        "    driver: 2 nodes",
        "",
        "  Nodes, closest match first:",
        "    n1 (01234567): 1 blocker",
        '      - it does not have the "dokcer" driver',
        "    and 1 more (use -nodes to list them)",
        "",
        'Evaluation "abcdefgh" will place the remaining allocations when capacity is available.',
    ]


def test_placements_show_their_scores() -> None:
    alloc = {
        "AllocID": "0123456789",
        "Name": "site.web[0]",
        "NodeName": "n1",
        "ClientStatus": "running",
        "Score": 0.5,
        "Scores": {"binpack": 0.5},
        "RunnerUp": "n2",
        "RunnerUpScore": 0.25,
    }
    group = make_group(
        Missing=0, Suggestions=None, Summary="all 1 of 1 are placed", Nodes=[], Allocs=[alloc]
    )
    text = lines(make_job(group), 8, 5)
    assert text[2] == 'Group "web": all 1 of 1 are placed.'
    assert "binpack 0.500" in text[-1]
    assert "n2 0.250" in text[-1]


def test_the_evaluation_is_shown_first() -> None:
    text = lines(
        make_job(EvalID="0123456789", EvalStatus="complete", EvalTriggeredBy="job-register"), 8, 5
    )
    assert text[0] == (
        'Evaluation "01234567" (job-register) is complete. Current state of its job:'
    )


@pytest.mark.parametrize(
    ("plan", "status", "message"),
    [
        ({"FailedTGAllocs": None}, 0, "All allocations would be placed"),
        ({"FailedTGAllocs": {"web": {}}}, 2, "Some allocations would not be placed"),
        ((500, "refused by a policy"), 2, "refused by a policy"),
    ],
)
def test_the_plan_decides_the_exit_code_for_a_file_of_which_one_allocation_fits(
    plan: Any,
    status: int,
    message: str,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    file = Path(__file__).parents[4] / "docs/examples/counter.hcl"
    routes = {
        "PUT /v1/job/counter/explain": make_job(make_group(Suggestions=None)),
        "PUT /v1/job/counter/plan": plan,
    }
    with fake_agent(routes, monkeypatch):
        code, out, err = run(capsys, "job", "explain", str(file))
    assert code == status
    assert message in out + err
