"""depends_on and queues in HCL and JSON: parsing, validation and cycle detection."""

import random
from typing import Any

import msgspec
import pytest

from nomadpy.hcl.diagnostics import NamedText
from nomadpy.hcl.functions.library import library
from nomadpy.jobspec.canonical.canonicalize import canonicalize
from nomadpy.jobspec.dependencies import MAX_DEPENDENCIES, find_cycle, targets
from nomadpy.jobspec.diff import diff_jobs
from nomadpy.jobspec.hcl.job import parse_job
from nomadpy.jobspec.parsing.decode import decode
from nomadpy.jobspec.validation.job import validate
from nomadpy.models.jobs.job import Dependency, Job, TaskGroup

FILE = """
job "report" {
  type = "batch"
  depends_on { job = "load" }
  depends_on {
    job       = "db"
    namespace = "data"
    service   = "postgres"
    on_failure = "wait"
  }
  parameterized {
    meta_required   = ["customer"]
    max_running     = 5
    concurrency_key = "customer"
  }
  group "first" {
    TASK
  }
  group "second" {
    depends_on {
      group     = "first"
      condition = "complete"
    }
    TASK
  }
}
"""
TASK = """
    task "t" {
      driver = "raw_exec"
      config { command = "true" }
    }
"""


def read(text: str) -> Job:
    text = text.replace("TASK", TASK)
    parsed = parse_job(NamedText("job.hcl", text), library(lambda: "id", bytes))
    return canonicalize(decode(parsed, Job))


def test_depends_on_block_is_parsed() -> None:
    job = read(FILE)
    assert validate(job) == []
    assert job.depends_on == [
        Dependency(job="load"),
        Dependency(job="db", namespace="data", service="postgres", on_failure="wait"),
    ]
    first, second = job.task_groups or []
    assert (first.depends_on, second.depends_on) == (
        None,
        [Dependency(group="first", condition="complete")],
    )
    rules = job.parameterized_job
    assert rules is not None
    assert (rules.max_running, rules.concurrency_key) == (5, "customer")
    assert targets(job) == [("default", "load"), ("data", "db")]
    decoded = canonicalize(decode(msgspec.json.decode(msgspec.json.encode(job)), Job))
    assert decoded == job


def test_unset_fields_are_not_serialized() -> None:
    text = 'job "x" {\n type = "batch"\n parameterized {}\n group "g" {\n TASK\n }\n}'
    wire = msgspec.json.encode(read(text)).decode()
    assert "ParameterizedJob" in wire
    assert not any(name in wire for name in ("DependsOn", "MaxRunning", "ConcurrencyKey"))


def job(name: str = "x", *needs: Dependency, groups: int = 1, **fields: Any) -> Job:
    task_groups = [TaskGroup(name=f"g{n}") for n in range(groups)]
    defaults = {"type": "batch", "namespace": "default", "task_groups": task_groups}
    return Job(id=name, name=name, depends_on=list(needs) or None, **{**defaults, **fields})


@pytest.mark.parametrize(
    ("needs", "message"),
    [
        (Dependency(job="a", condition="done"), 'condition "done" must be "complete"'),
        (Dependency(job="a", on_failure="no"), 'on_failure "no" must be "fail"'),
        (Dependency(job="a", service="s", condition="running"), 'waiting for service "s" requires'),
        (Dependency(job="x"), "a job cannot depend on itself; specify another job"),
        (Dependency(group="g0"), "specify another job"),
    ],
)
def test_invalid_dependency_is_rejected(needs: Dependency, message: str) -> None:
    assert any(message in text for text in validate(job("x", needs)))


@pytest.mark.parametrize(
    ("needs", "message"),
    [
        (Dependency(group="g0"), "a group cannot depend on itself"),
        (Dependency(group="other"), 'this job has no group "other"'),
        (Dependency(), "specify a job, or set `group` to another group in this job"),
        (Dependency(group="g1", condition="complete"), "groups in a service job never complete"),
    ],
)
def test_group_can_depend_on_another_group(needs: Dependency, message: str) -> None:
    groups = [TaskGroup(name="g0", depends_on=[needs]), TaskGroup(name="g1")]
    assert any(message in text for text in validate(job(task_groups=groups, type="service")))


def test_dependencies_are_limited_and_unique() -> None:
    many = [Dependency(job=f"j{n}") for n in range(MAX_DEPENDENCIES + 1)]
    assert any("more than the limit of 200" in text for text in validate(job("x", *many)))
    twice = Dependency(job="a")
    assert any('job "a" is listed twice' in text for text in validate(job("x", twice, twice)))


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("parameterized { max_running = -1 }", "max_running must be at least 1"),
        ('parameterized { concurrency_key = "a" }', "concurrency_key requires max_running"),
        (
            'parameterized {\n max_running = 1\n concurrency_key = "a"\n }',
            '"a" is not one of the job\'s metadata keys',
        ),
        (
            'periodic {\n crons = ["@daily"]\n max_running = 1\n prohibit_overlap = true\n }',
            "cannot be used together",
        ),
    ],
)
def test_invalid_queue_is_rejected(text: str, message: str) -> None:
    file = f'job "x" {{\n type = "batch"\n {text}\n group "g" {{\n TASK\n }}\n}}'
    assert any(message in error for error in validate(read(file)))


def test_plan_shows_a_new_dependency() -> None:
    (diff,) = diff_jobs(job(), job("x", Dependency(job="a"))).objects or []
    assert (diff.type, diff.name) == ("Added", "DependsOn")
    assert [(field.name, field.new) for field in diff.fields or []] == [("Job", "a")]


# -- cycles ----------------------------------------------------------------------------------------


def test_group_cycle_error_lists_its_groups() -> None:
    groups = [
        TaskGroup(name="a", depends_on=[Dependency(group="b")]),
        TaskGroup(name="b", depends_on=[Dependency(group="a")]),
    ]
    assert find_cycle(job(task_groups=groups), lambda *_: None) == "x.a -> x.b -> x.a"


def test_two_jobs_may_depend_on_different_groups_of_each_other() -> None:
    """first.g1 -> second -> first.g0 is not a cycle."""
    groups = [TaskGroup(name="g0"), TaskGroup(name="g1", depends_on=[Dependency(job="second")])]
    first = job("first", task_groups=groups)
    second = job("second", Dependency(job="first", group="g0"))
    assert find_cycle(second, lambda _, name: first if name == "first" else None) == ""
    on_whole_job = job("second", Dependency(job="first"))
    cycle = find_cycle(on_whole_job, lambda _, name: first if name == "first" else None)
    assert cycle == "second -> first -> second"


def test_a_long_chain_does_not_break_the_search() -> None:
    chain = {f"j{n}": job(f"j{n}", Dependency(job=f"j{n + 1}")) for n in range(5_000)}
    assert find_cycle(chain["j0"], lambda _, name: chain.get(name)) == ""


def test_exactly_the_jobs_that_close_a_cycle_are_rejected() -> None:
    for seed in range(200):
        rng = random.Random(seed)
        known: dict[str, Job] = {}
        for _ in range(12):
            name = str(rng.randrange(8))
            needs = {str(rng.randrange(8)) for _ in range(rng.randrange(3))} - {name}
            candidate = job(name, *(Dependency(job=need) for need in sorted(needs)), groups=2)
            cycle = find_cycle(candidate, lambda _, other: known.get(other))  # noqa: B023
            graph = {**{k: targets(v) for k, v in known.items()}, name: targets(candidate)}
            assert bool(cycle) == _reaches(graph, name), (seed, cycle)
            if not cycle:
                known[name] = candidate


def _reaches(graph: dict[str, list[tuple[str, str]]], start: str) -> bool:
    seen: set[str] = set()
    ahead = [start]
    while ahead:
        for _, name in graph.get(ahead.pop(), []):
            if name == start:
                return True
            if name not in seen:
                seen.add(name)
                ahead.append(name)
    return False
