"""Monitoring a job that is submitted while its volume or node is away."""

import itertools
from contextlib import closing
from unittest.mock import Mock

import pytest

from nomadpy.api_client.client import Client, Settings
from nomadpy.cli.progress import placement_wait
from nomadpy.cli.progress.follow import Follower
from nomadpy.models.statuses import NOT_PLACED
from nomadpy.scheduler.placement.volumes import MISSING
from tests.support.cli.faking import fake_agent, sequence

PLACED = {
    "ID": "later",
    "JobID": "db",
    "Namespace": "default",
    "Status": "complete",
    "TriggeredBy": "job-register",
    "CreateTime": 100,
    "ModifyIndex": 9,
}
METRICS = {"NodesEvaluated": 2, "ConstraintFiltered": {MISSING: 2}}
FAILED = {**PLACED, "ID": "first", "ModifyIndex": 8, "FailedTGAllocs": {"g": METRICS}}


def follow(routes, monkeypatch):
    for row in (FAILED | {"BlockedEval": "later"}, PLACED):
        routes[f"GET /v1/evaluation/{row['ID']}"] = row
        routes[f"GET /v1/evaluation/{row['ID']}/allocations"] = []
    with (
        fake_agent(routes, monkeypatch) as agent,
        closing(Client(Settings(address=agent.address))) as client,
    ):
        return Follower(client).evaluation("first")


def explanation(*obstacles):
    nearest = {"NodeName": "h2", "Obstacles": [{"Has": state} for state in obstacles]}
    return {"Groups": [{"Missing": int(bool(obstacles)), "Nearest": nearest, "Suggestions": None}]}


def volume(kind, step, end_time=0):
    operation = {"Kind": kind, "Step": step, "Waiting": "", "EndTime": end_time}
    return {"Name": "data", "Operation": operation}


@pytest.mark.parametrize(
    ("states", "evaluation", "status", "waits"),
    [
        ([volume("move", "restore")] * 3 + [volume("move", "cleanup")], PLACED, 0, 1),
        ([volume("recover", "create"), volume("backup", "backup")], PLACED, 0, 1),
        ([volume("move", "", 101)], PLACED, 0, 0),
        ([volume("move", "restore"), volume("move", "", 101)], FAILED, NOT_PLACED, 1),
        ([volume("move", "", 99)], PLACED, NOT_PLACED, 0),
        ([volume("backup", "backup")], PLACED, NOT_PLACED, 0),
        ([(403, "Permission denied")], PLACED, NOT_PLACED, 0),
    ],
)
def test_a_placement_waits_only_for_a_volume_that_is_coming_back(
    capsys, monkeypatch, states, evaluation, status, waits
):
    routes = {
        "GET /v1/job/db": {"TaskGroups": [{"Name": "g", "Volumes": {"v": {"Source": "data"}}}]},
        "GET /v1/job/db/evaluations": sequence([{**PLACED, "ModifyIndex": 7}], [evaluation]),
        "GET /v1/volumes": [{"ID": "other", "Name": "other"}, {"ID": "v", "Name": "data"}],
        "GET /v1/volume/host/v": sequence(*states),
    }
    assert follow(routes, monkeypatch) == status
    assert capsys.readouterr().out.count('Waiting for volume "data"') == waits


@pytest.mark.parametrize(
    ("explanations", "status", "waits"),
    [
        ([explanation("rebooting")] * 400 + [explanation()], 0, 1),
        ([explanation()], 0, 0),
        ([explanation("rebooting")], NOT_PLACED, 1),
        ([explanation("rebooting", "128")], NOT_PLACED, 0),
        ([explanation("not eligible")], NOT_PLACED, 0),
    ],
)
def test_a_placement_waits_only_for_a_node_that_is_coming_back(
    capsys, monkeypatch, explanations, status, waits
):
    monkeypatch.setattr(placement_wait, "SystemClock", Mock(monotonic=itertools.count().__next__))
    routes = {
        "GET /v1/job/db/evaluations": [PLACED],
        "GET /v1/job/db/explain": sequence(*explanations),
    }
    assert follow(routes, monkeypatch) == status
    assert capsys.readouterr().out.count("Waiting for h2, which is rebooting") == waits
