"""Limits on the size of a job, and numbers that Go's clients could not read back."""

import pytest

from nomadpy.jobspec.parsing.decode import decode
from nomadpy.jobspec.validation.limits import (
    MAX_GROUPS,
    MAX_META_BYTES,
    MAX_RULES,
    MAX_TASKS,
    size_errors,
)
from nomadpy.models.jobs.job import Job
from nomadpy.runtime.errors import InvalidRequestError

RULE = {"LTarget": "a", "RTarget": "b", "Operand": "="}


@pytest.mark.parametrize(
    ("job", "error"),
    [
        ({"TaskGroups": [{}] * (MAX_GROUPS + 1)}, "task groups"),
        ({"TaskGroups": [{"Tasks": [{}] * (MAX_TASKS // 2 + 1)}] * 2}, "tasks"),
        ({"Constraints": [RULE] * MAX_RULES, "TaskGroups": [{"Spreads": [{}]}]}, "constraints"),
        ({"TaskGroups": [{"Meta": {"key": "x" * MAX_META_BYTES}}]}, 'meta "key"'),
    ],
)
def test_a_job_beyond_a_limit_is_rejected_and_the_limit_named(job: dict, error: str) -> None:
    (message,) = size_errors(job)
    assert error in message
    assert any(character.isdigit() for character in message)


def test_a_job_at_the_limits_is_accepted() -> None:
    tasks = [{"Name": "a" * 255}] * (MAX_TASKS // MAX_GROUPS)
    groups = [{"Tasks": tasks}] * MAX_GROUPS
    assert size_errors({"Constraints": [RULE] * MAX_RULES, "TaskGroups": groups}) == []


@pytest.mark.parametrize(
    ("job", "field"),
    [
        ({"Priority": 1 << 63}, "number 9223372036854775808 into Go struct field Job.Priority"),
        (
            {"JobModifyIndex": -1},
            "number -1 into Go struct field Job.JobModifyIndex of type uint64",
        ),
        ({"Priority": 1.5}, "number 1.5 into Go struct field Job.Priority of type int"),
        ({"Name": 5}, "number into Go struct field Job.Name of type string"),
    ],
)
def test_numbers_that_go_cannot_read_are_rejected(job: dict, field: str) -> None:
    with pytest.raises(InvalidRequestError, match=f"cannot unmarshal {field}"):
        decode(job, Job)


def test_unsigned_numbers_use_all_their_bits() -> None:
    assert decode({"JobModifyIndex": (1 << 64) - 1}, Job) == {"JobModifyIndex": (1 << 64) - 1}


def test_a_list_of_very_many_blocks_is_rejected_before_it_is_read() -> None:
    with pytest.raises(InvalidRequestError, match=r"Job.TaskGroups has 10001 items.* limit of"):
        decode({"TaskGroups": ["not a group"] * 10_001}, Job)
