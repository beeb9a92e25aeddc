"""Recorded exchanges of a real server, by scenario and name."""

import json
import pathlib
from functools import cache
from typing import Any

import msgspec

from nomadpy.jobspec.canonical.canonicalize import canonicalize
from nomadpy.jobspec.parsing.decode import decode
from nomadpy.models.jobs.job import Job

REFERENCE = pathlib.Path(__file__).parents[1] / "wire" / "reference"


@cache
def exchanges(scenario: str) -> dict[str, dict[str, Any]]:
    lines = (REFERENCE / f"{scenario}.jsonl").read_text(encoding="utf-8").splitlines()
    return {exchange["name"]: exchange for exchange in map(json.loads, lines)}


def sent(scenario: str, name: str) -> Any:
    return exchanges(scenario)[name]["request"]["body"]


def response_body(scenario: str, name: str) -> Any:
    return exchanges(scenario)[name]["response"]["body"]


def complete(raw: Any) -> Job:
    return canonicalize(decode(raw, Job, path="Job"))


def wire(value: Any) -> Any:
    return json.loads(msgspec.json.encode(value))


def small_job(**overrides: Any) -> dict[str, Any]:
    """Return a valid raw job with one group and one task."""
    task = {"Name": "task", "Driver": "raw_exec", "Config": {"command": "/bin/true"}}
    group = {
        "Name": "group",
        "Tasks": [task | overrides.pop("task", {})],
        **overrides.pop("group", {}),
    }
    return {"ID": "web", "Name": "web", "Type": "service", "TaskGroups": [group], **overrides}
