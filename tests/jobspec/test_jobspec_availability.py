"""The group availability block: parsing, validation, warnings, and omission when unset."""

import msgspec
import pytest

from nomadpy.hcl.diagnostics import NamedText
from nomadpy.hcl.functions.library import library
from nomadpy.jobspec.availability import (
    availability_errors,
    availability_warnings,
    least_up,
)
from nomadpy.jobspec.canonical.canonicalize import canonicalize
from nomadpy.jobspec.hcl.job import parse_job
from nomadpy.jobspec.parsing.decode import decode
from nomadpy.models.jobs.job import Availability, Job, TaskGroup

FILE = """
job "web" {
  group "front" {
    count = 5
    availability {
      min_up = %s
      window = "2m"
    }
  }
}
"""


@pytest.mark.parametrize(("written", "text", "minimum"), [('"60%"', "60%", 3), ("4", "4", 4)])
def test_availability_block_is_parsed(written: str, text: str, minimum: int) -> None:
    parsed = parse_job(NamedText("job.hcl", FILE % written), library(lambda: "id", bytes))
    (group,) = canonicalize(decode(parsed, Job)).task_groups or []
    assert group.availability == Availability(min_up=text, window=120_000_000_000)
    assert least_up(group) == minimum


def test_percentages_are_rounded_up_and_the_block_is_absent_when_unset() -> None:
    assert least_up(TaskGroup(count=3, availability=Availability(min_up="50%"))) == 2
    assert least_up(TaskGroup(count=3)) == 0
    assert b"Availability" not in msgspec.json.encode(TaskGroup())


@pytest.mark.parametrize("text", ["", "%", "101%", "-1", "3.5", "many", "²", "5 %", "9" * 10])
def test_value_must_be_a_number_or_percentage(text: str) -> None:
    assert "min_up" in availability_errors(Availability(min_up=text), "service")[0]


def test_block_requires_a_service_job_and_a_nonnegative_window() -> None:
    assert availability_errors(Availability(min_up="1"), "service") == []
    assert len(availability_errors(Availability(min_up="1", window=-1), "batch")) == 2


def test_undrainable_group_produces_a_warning() -> None:
    group = TaskGroup(count=2, availability=Availability(min_up="51%"))
    assert "prevents all 2" in availability_warnings(group)[0]
    assert availability_warnings(TaskGroup(count=3, availability=Availability(min_up="2"))) == []
