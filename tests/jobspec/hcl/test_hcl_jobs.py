"""HCL job files, compared with a real server's responses."""

import json
import random
from pathlib import Path
from typing import Any

import pytest

from nomadpy.hcl.diagnostics import HclError, NamedText
from nomadpy.hcl.functions.library import library
from nomadpy.jobspec.canonical.canonicalize import canonicalize
from nomadpy.jobspec.hcl.canonical import canonical
from nomadpy.jobspec.hcl.job import parse_job
from nomadpy.jobspec.hcl.schema import BLOCKS, schema
from nomadpy.jobspec.parsing.decode import decode
from nomadpy.jobspec.parsing.parse import parse as parse_plain
from nomadpy.models.jobs.job import Job

CASES = [
    json.loads(line)
    for line in (Path(__file__).parents[1] / "hcl/jobs.jsonl").read_text().splitlines()
]
FUNCTIONS = library(lambda: "id", bytes)
SMALL = 'job "x" {\n  group "g" {\n    task "t" {\n      driver = "d"\n    }\n  }\n}\n'


def parse(text: str, **options: Any) -> dict[str, Any]:
    return parse_job(NamedText("input.hcl", text), FUNCTIONS, **options)


def parse_errors(text: str, **options: Any) -> str:
    with pytest.raises(HclError) as caught:
        parse(text, **options)
    return caught.value.message


def _services(job):
    holders = [
        holder for group in job["TaskGroups"] or [] for holder in (group, *(group["Tasks"] or []))
    ]
    return [service for holder in holders for service in holder["Services"] or []]


def _with_our_default_provider(response, parsed):
    for theirs, written in zip(_services(response), _services(parsed), strict=True):
        if not written["Provider"] and not written["Connect"]:
            theirs["Provider"] = "nomad"
    return response


def test_every_block_type_in_a_schema_has_a_schema() -> None:
    used = {
        block.type for name in BLOCKS for block in schema(name).blocks.values() if block.is_block
    }
    assert used <= set(BLOCKS)


def _summary(text: str) -> str:
    return text.removeprefix("Failed to parse job: ").split("\n")[0].split(";")[0]


@pytest.mark.parametrize("number", [n for n, case in enumerate(CASES, 1) if case["hcl"].strip()])
def test_job_file_matches_the_recording(number: int) -> None:
    case = CASES[number - 1]
    files = [NamedText("input.hcl", case["variables"])] if case.get("variables") else []
    if case["status"] == 200:
        job = parse(case["hcl"], files=files, strict=False)
        if case["canonicalize"]:
            assert canonical(job) == _with_our_default_provider(case["answer"], job)
        else:
            assert job == case["answer"]
        return
    with pytest.raises(HclError) as caught:
        parse(case["hcl"], files=files, strict=False)
    assert _summary(caught.value.brief()) == _summary(case["answer"])


def test_all_errors_are_reported_together_with_lines() -> None:
    text = 'job "x" {\n  typ = "batch"\n  group "g" {\n    cuont = 3\n    task "t" {\n      driver = upper()\n    }\n  }\n}\n'
    errors = parse_errors(text)
    assert (
        'input.hcl:2,3: Unsupported argument: An argument named "typ" is not expected here. Did you mean "type"?'
        in errors
    )
    assert "  4 |     cuont = 3\n    |     ^^^^^" in errors
    assert "input.hcl:6,22: Not enough function arguments" in errors


def test_all_syntax_errors_are_reported_together() -> None:
    text = 'job "x" {\n  a = 1 2\n  b "c" = 3\n  group "g" {\n    count = (1 +)\n    x y z\n  }\n  d = [1, 2\n}\n'
    with pytest.raises(HclError) as caught:
        parse(text)
    positions = [source.place(problem.start)[0] for source, problem in caught.value.problems]
    assert positions == [2, 3, 5, 6, 9]
    with pytest.raises(HclError) as caught:
        parse("a = 1 2\n}\n) 3\nb = 1 2\nc {\n")
    positions = [source.place(problem.start)[0] for source, problem in caught.value.problems]
    assert positions == [1, 2, 3, 4, 5]


def test_a_cycle_of_locals_is_named() -> None:
    assert "a -> b -> a" in parse_errors("locals {\n  a = local.b\n  b = local.a\n}\n" + SMALL)


def test_variable_precedence() -> None:
    text = 'variable "n" {\n  type = number\n  default = 1\n}\n' + SMALL.replace(
        "{\n", "{\n  priority = var.n\n", 1
    )
    first, second = NamedText("a", "n = 3"), NamedText("b", '{"n": 4}')
    assert parse(text)["Priority"] == 1
    assert parse(text, environment={"n": "2"})["Priority"] == 2
    assert parse(text, environment={"n": "2"}, files=[first])["Priority"] == 3
    assert parse(text, files=[first, second])["Priority"] == 4
    assert parse(text, files=[first, second], flags={"n": "5"})["Priority"] == 5
    assert "does not define that variable" in parse_errors(text, flags={"m": "5"})


def test_a_variable_is_validated() -> None:
    text = (
        'variable "n" {\n  default = 1\n  validation {\n    condition = var.n > 3\n    error_message = "Too few."\n  }\n}\n'
        + SMALL
    )
    assert "Too few." in parse_errors(text)
    assert parse(text, flags={"n": "4"})["ID"] == "x"


@pytest.mark.parametrize(
    "use",
    [
        "priority = var.secret",
        "priority = parseint(var.secret, 10)",
        "region = timeadd(var.secret, var.secret)",
        'region = cidrhost("${var.secret}", 1)',
        "region = yamldecode(var.secret)",
        'region = regex_replace("a", var.secret, "b")',
        "region = { for x in [1, 2] : var.secret => x }.a",
        "meta = { a = { a = 1 }[var.secret] }",
        "region = uuidv5(var.secret, var.secret)",
    ],
)
def test_an_error_shows_no_value_of_a_variable(use: str) -> None:
    text = 'variable "secret" {\n  type = string\n}\n' + SMALL.replace("{\n", f"{{\n  {use}\n", 1)
    for inputs in (
        {"flags": {"secret": "*hunter2: ["}},
        {"environment": {"secret": "*hunter2: ["}},
    ):
        assert "hunter2" not in parse_errors(text, **inputs)


@pytest.mark.parametrize("kind", ["number", "bool", "list(string)", "any"])
def test_a_value_that_does_not_fit_its_variable_is_not_shown(kind: str) -> None:
    text = f'variable "secret" {{\n  type = {kind}\n}}\n' + SMALL.replace(
        "{\n", "{\n  priority = var.secret\n", 1
    )
    errors = parse_errors(text, flags={"secret": "hunter2"})
    assert "hunter2" not in errors
    assert "secret" in errors


@pytest.mark.slow
def test_dynamic_blocks_that_multiply_are_rejected() -> None:
    nested = 'dynamic "group" {\n  for_each = range(1000)\n  labels = [group.key]\n  content {\n%s\n  }\n}'
    inner = 'dynamic "constraint" {\n  for_each = range(1000)\n  content {\n    value = 1\n  }\n}'
    assert "Too much work" in parse_errors('job "x" {\n' + nested % inner + "\n}\n")


@pytest.mark.parametrize(
    "value",
    [
        "1" + " + 1" * 50_000,
        "local.l" + "[0]" * 50_000,
        "local.l" + "[local.n]" * 50_000,
        "true ? 1 : " * 50_000 + "1",
        'jsondecode("%s")' % ("[" * 900 + "]" * 900),
        "[" * 95 + "]" * 95,
    ],
)
def test_a_long_or_deep_expression_does_not_break_the_parser(value: str) -> None:
    text = "locals {\n  l = [[1]]\n  n = 0\n  v = " + value + "\n}\n" + SMALL
    try:
        parse(text)
    except HclError as error:
        _ = error.brief()


HCL = """
job "web" {
  type = "service"
  meta = { "a.b" = "1.10" }
  group "g" {
    count = 2
    network {
      port "http" {
        to = 8080
      }
    }
    task "t" {
      driver = "raw_exec"
      kill_timeout = "20s"
      config {
        command = "/bin/sleep"
        args    = ["${NOMAD_PORT_http}"]
      }
    }
  }
}
"""
API = """{"Job": {"ID": "web", "Type": "service", "Meta": {"a.b": "1.10"}, "TaskGroups": [{"Name": "g", "Count": 2,
"Networks": [{"DynamicPorts": [{"Label": "http", "To": 8080}]}], "Tasks": [{"Name": "t", "Driver": "raw_exec",
"KillTimeout": "20s", "Config": {"command": "/bin/sleep", "args": ["${NOMAD_PORT_http}"]}}]}]}}"""
JSON_FORM = """{"job": {"web": {"type": "service", "meta": {"a.b": "1.10"}, "group": {"g": {"count": 2,
"network": {"port": {"http": {"to": 8080}}}, "task": {"t": {"driver": "raw_exec", "kill_timeout": "20s",
"config": {"command": "/bin/sleep", "args": ["${NOMAD_PORT_http}"]}}}}}}}}"""
YAML = """
ID: web
Type: service
Meta: {a.b: 1.10}
TaskGroups:
- Name: g
  Count: 2
  Networks:
  - DynamicPorts: [{Label: http, To: 8080}]
  Tasks:
  - Name: t
    Driver: raw_exec
    KillTimeout: 20s
    Config: {command: /bin/sleep, args: ["${NOMAD_PORT_http}"]}
"""


def test_all_formats_of_a_job_produce_the_same_job() -> None:
    jobs = [decode(parse(text), Job, path="Job") for text in (HCL, JSON_FORM)]
    jobs += [parse_plain(text) for text in (API, API[len('{"Job": ') : -1], YAML)]
    complete = [canonicalize(job) for job in jobs]
    assert all(job == complete[0] for job in complete)


def _damaged(seeds: range) -> None:
    texts = [case["hcl"] for case in CASES if case["hcl"]]
    for seed in seeds:
        rng = random.Random(seed)
        text = rng.choice(texts)
        for _ in range(rng.randint(1, 4)):
            at, width = rng.randrange(len(text) + 1), rng.choice((0, 1, 3, 30))
            text = (
                text[:at]
                + rng.choice(("", "{", "}", '"', "${", "%{ if", "[", "\n", "dynamic", "=", "~}"))
                + text[at + width :]
            )
        try:
            parse(text, strict=False)
        except HclError as error:
            _ = error.brief()


def test_a_corrupt_job_file_is_read_or_rejected() -> None:
    _damaged(range(300))


@pytest.mark.long
def test_many_corrupt_job_files_are_read_or_rejected() -> None:
    _damaged(range(300, 200_000))


def test_tasks_inherit_job_and_group_env() -> None:
    def env(**values: str) -> str:
        lines = "\n".join(f'{name} = "{value}"' for name, value in values.items())
        return f"env {{\n{lines}\n}}\n"

    own = f'task "own" {{\n driver = "d"\n {env(C="task")} }}'
    none, alone = (f'task "{name}" {{\n driver = "d"\n }}' for name in ("none", "alone"))
    group = f'group "g" {{\n {env(B="group", C="group")} {own}\n {none}\n }}'
    job = parse(f'job "x" {{\n {env(A="job", B="job", C="job")} {group}\n {alone}\n }}')
    assert {t["Name"]: t["Env"] for g in job["TaskGroups"] for t in g["Tasks"]} == {
        "own": {"A": "job", "B": "group", "C": "task"},
        "none": {"A": "job", "B": "group", "C": "group"},
        "alone": {"A": "job", "B": "job", "C": "job"},
    }
    assert "Env" not in job
