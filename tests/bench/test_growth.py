"""The growth benchmark leaves out no command or route silently, and ranks costs against answers."""

import re

import pytest

from bench import growth_samples
from bench.growth import MAX_EXCESS, Growth
from bench.growth_cluster import Subjects
from bench.growth_meter import Cost
from nomadpy.cli.registry import COMMANDS
from tests.support.wire.route_table import ROUTES, served_by

ENTRIES = growth_samples.entries()
SAMPLES = [sample for entry in ENTRIES for sample in entry.samples]


def unlisted(entries):
    return [entry.name for entry in entries if entry.reason == growth_samples.UNLISTED]


def test_every_command_has_a_sample_or_a_reason():
    assert unlisted(ENTRIES) == []


def test_a_new_command_is_reported(monkeypatch):
    monkeypatch.setitem(COMMANDS, "job count", COMMANDS["job status"])
    assert unlisted(growth_samples.entries()) == ["job count"]


def test_every_get_route_has_a_sample_or_a_reason():
    paths = [entry.name.split()[1] for entry in ENTRIES if entry.name.startswith("GET ")]
    covered = {served_by("GET", re.sub(r"\{\w+\}", "name", path)) for path in paths}
    missing = {route.path for route in ROUTES if "GET" in route.methods and route not in covered}
    # These only redirect, or reject a request that names nothing.
    assert {path for path in missing if not path.endswith("/")} == {"/ui"}


def test_the_tables_name_only_what_exists():
    assert growth_samples.listed_names() <= {entry.name for entry in ENTRIES}
    assert {*growth_samples.EXPECTED_GROWTH, *growth_samples.PREPARATIONS} <= set(SAMPLES)


def test_every_placeholder_has_a_subject():
    placeholders = {name for sample in SAMPLES for name in re.findall(r"\{(\w+)\}", sample)}
    assert placeholders <= set(Subjects._fields)


USUAL = Cost(cpu_ms=10, memory_kb=500, sent_kb=20, requests=2, answer_kb=1)


@pytest.mark.parametrize(
    ("large", "is_excessive"),
    [
        (USUAL._replace(cpu_ms=100), True),
        (USUAL._replace(memory_kb=5000), True),
        (USUAL._replace(sent_kb=200), True),
        (USUAL._replace(requests=20), True),
        (USUAL._replace(cpu_ms=100, sent_kb=200, answer_kb=10), False),
        (USUAL._replace(cpu_ms=1000, answer_kb=10), True),
        (USUAL._replace(answer_kb=0.1), False),
    ],
)
def test_a_cost_is_excessive_if_it_outgrows_the_answer(large, is_excessive):
    assert (Growth("sample", USUAL, large).excess > MAX_EXCESS) == is_excessive
