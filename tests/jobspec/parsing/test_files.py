"""Real-world job files: input is preserved, and errors include a position."""

import json
from typing import Any

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.agent.drivers.docker.policy import DockerTaskConfig
from nomadpy.agent.drivers.raw_exec_config import RawExecTaskConfig
from nomadpy.hcl.text_files import read_text
from nomadpy.jobspec.parsing.decode import decode, load_json
from nomadpy.jobspec.parsing.parse import parse
from nomadpy.jobspec.parsing.suggestions import likely_key
from nomadpy.models.jobs.job import Job
from nomadpy.runtime.errors import InvalidRequestError
from tests.support.job_recordings import REFERENCE, small_job

SCHEMAS = {"docker": DockerTaskConfig, "raw_exec": RawExecTaskConfig}


def task_of(lines: str) -> Any:
    """The only task of a YAML job whose task has these lines."""
    text = "ID: a\nTaskGroups:\n- Name: g\n  Tasks:\n  - Name: t\n"
    text += "".join(f"    {line}\n" for line in lines.splitlines())
    return parse(text, name="a.yaml", schemas=SCHEMAS.get)["TaskGroups"][0]["Tasks"][0]


def error_of(text: str, name: str = "a.yaml") -> str:
    with pytest.raises(InvalidRequestError) as caught:
        parse(text, name=name, schemas=SCHEMAS.get)
    return caught.value.message


TYPED = [
    "1.10",
    "0755",
    "12:30",
    "yes",
    "No",
    "on",
    "1_000",
    "0x1F",
    "1e3",
    ".5",
    "null",
    "~",
    "=",
    "2026-01-01",
    "+5",
]


@pytest.mark.parametrize("typed", TYPED)
def test_yaml_string_fields_keep_the_literal_text(typed: str) -> None:
    task = task_of(
        f"Driver: raw_exec\nConfig: {{command: /bin/echo, args: [{typed}]}}\n"
        f"Constraints: [{{LTarget: a, RTarget: {typed}}}]"
    )
    assert task["Config"]["args"] == [typed]
    if typed not in ("null", "~"):
        assert task["Constraints"][0]["RTarget"] == typed
        task = task_of(
            f"Driver: docker\nConfig: {{image: {typed}, labels: {{a: {typed}}}}}\nEnv: {{A: {typed}}}\nMeta: {{A: {typed}}}"
        )
        assert task["Config"] == {"image": typed, "labels": {"a": typed}}
        assert task["Env"] == task["Meta"] == {"A": typed}


def test_boolean_and_numeric_yaml_keys_are_strings() -> None:
    assert task_of("Env: {NO: 1, on: 2, 1.10: 3}")["Env"] == {"NO": "1", "on": "2", "1.10": "3"}


def test_non_string_fields_keep_their_type() -> None:
    config = "{image: a, privileged: yes, pids_limit: 0x10, port_map: [{http: 80}], memory_hard_limit: 1_000}"
    assert task_of(f"Driver: docker\nLeader: yes\nConfig: {config}") == {
        "Name": "t",
        "Driver": "docker",
        "Leader": True,
        "Config": {
            "image": "a",
            "privileged": True,
            "pids_limit": 16,
            "port_map": [{"http": 80}],
            "memory_hard_limit": 1000,
        },
    }


@pytest.mark.parametrize("typed", ["2", '"2"', "2.0"])
def test_integer_may_be_quoted_or_have_a_decimal_point(typed: str) -> None:
    task = task_of(f"Resources: {{CPU: {typed}}}\nLeader: 'true'")
    assert (task["Resources"], task["Leader"]) == ({"CPU": 2}, True)


@pytest.mark.parametrize("typed", ["n/a", "2.5", "yes", "[2]", "1e999", "two"])
def test_non_integer_is_rejected_with_its_position(typed: str) -> None:
    assert "a.yaml:2,11: Priority must be a whole number" in error_of(f"ID: a\nPriority: {typed}")


def test_error_names_invisible_characters() -> None:
    assert "non-breaking space" in error_of("ID: a\nName:\u00a0b\nType: batch")
    assert "indent with spaces" in error_of("TaskGroups:\n\t- Name: g")


def test_the_config_of_an_unknown_driver_loses_nothing() -> None:
    config = task_of(
        "Driver: other\nConfig: {a: 1.10, b: 1.5, c: true, d: yes, e: [007, 7], f: {g: 1:30}}"
    )
    assert config["Config"] == {
        "a": "1.10",
        "b": 1.5,
        "c": True,
        "d": "yes",
        "e": ["007", 7],
        "f": {"g": "1:30"},
    }


def test_unknown_keys_are_reported_with_a_line_and_suggestion() -> None:
    text = """\
ID: typos
TaskGroups:
  - Name: g
    Replicas: 4
    Tasks:
      - Name: t
        Driver: raw_exec
        Config: {command: /usr/bin/env, arg: [a]}
        Environment: {GREETING: hello}
        Resources: {CPU: 100, Memory: 2048}
"""
    assert error_of(text).splitlines() == [
        'a.yaml:4,5: TaskGroups has no key "Replicas". Did you mean "Count"?',
        'a.yaml:8,41: Config has no key "arg". Did you mean "args"?',
        'a.yaml:9,9: Tasks has no key "Environment". Did you mean "Env"?',
        'a.yaml:10,31: Resources has no key "Memory". Did you mean "MemoryMB"?',
    ]
    as_json = json.dumps({"Job": yaml.safe_load(text)}, indent=1)
    line = as_json[: as_json.index('"Replicas"')].count("\n") + 1
    assert f'a.json:{line},5: TaskGroups has no key "Replicas"' in error_of(as_json, "a.json")


@pytest.mark.parametrize(
    ("word", "key"),
    [
        ("task_groups", "TaskGroups"),
        ("kill_timeout", "KillTimeout"),
        ("Restart", "RestartPolicy"),
        ("constraint", "Constraints"),
        ("Cuont", "Count"),
        ("Completely", ""),
    ],
)
def test_a_key_in_another_spelling_is_recognized(word: str, key: str) -> None:
    known = ["Count", "Constraints", "KillTimeout", "RestartPolicy", "TaskGroups"]
    assert likely_key(word, known) == key


@pytest.mark.parametrize(
    ("text", "name", "message"),
    [
        ("ID: a\nCount: 1\nID: b", "a.yaml", 'a.yaml:3,1: duplicate key "ID" (also on line 1)'),
        ("ID: a\nid: b", "a.yaml", 'a.yaml:2,1: duplicate key "id" (also on line 1)'),
        (
            '{"ID": "a",\n "Meta": {"x": "1", "x": "2"}}',
            "a.json",
            'duplicate key "x" (also on line 2)',
        ),
    ],
)
def test_duplicate_key_is_rejected_with_both_lines(text: str, name: str, message: str) -> None:
    assert message in error_of(text, name)


def test_notes_and_merges_are_not_unknown_keys() -> None:
    text = """\
x-common: &common {Driver: raw_exec, Leader: true}
ID: a
_comment: for people
TaskGroups:
- Name: g
  Tasks:
  - {<<: *common, Name: t, Leader: false}
"""
    task = parse(text)["TaskGroups"][0]["Tasks"][0]
    assert task == {"Name": "t", "Leader": False, "Driver": "raw_exec"}


def test_several_merge_keys_in_one_map_are_all_merged() -> None:
    text = "x-a: &a {Driver: docker, Leader: true}\nx-b: &b {Driver: other, User: u}\nID: a\nTaskGroups:\n"
    text += "- Tasks:\n  - Name: t\n    <<: *a\n    <<: *b\n"
    task = parse(text)["TaskGroups"][0]["Tasks"][0]
    assert task == {"Name": "t", "Driver": "docker", "Leader": True, "User": "u"}


@pytest.mark.parametrize(
    "text", ["# note\n---\nID: a\n---\n# end\n", "---\n---\nID: a\n", "ID: a\n...\n"]
)
def test_empty_documents_are_ignored(text: str) -> None:
    assert parse(text) == {"ID": "a"}


def test_a_second_job_in_a_file_is_rejected_with_its_line() -> None:
    assert (
        error_of("ID: a\n---\nID: b\n")
        == "a.yaml:3,1: found a second job; a file can contain only one"
    )


def stored_jobs() -> list[Any]:
    """Return every job recorded from a real server, as users would save it."""
    jobs: list[Any] = []
    for file in sorted(REFERENCE.glob("*.jsonl")):
        for line in file.read_text(encoding="utf-8").splitlines():
            body = json.loads(line)["response"]["body"]
            bodies = [body, *(body.get("Versions") or [])] if isinstance(body, dict) else []
            jobs += [body for body in bodies if body.get("TaskGroups") and "Datacenters" in body]
    return jobs


def test_a_job_that_nomad_printed_is_read_as_the_api_reads_it() -> None:
    jobs = stored_jobs()
    assert len(jobs) > 5
    for job in jobs:
        assert parse(json.dumps(job), name="a.json") == decode(job, Job, path="Job")


@pytest.mark.parametrize(
    "encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"]
)
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_every_detectable_encoding_is_read(encoding: str, newline: str) -> None:
    text = "ID: café\nType: batch\n"
    assert read_text(text.replace("\n", newline).encode(encoding)) == text


def test_legacy_code_page_error_has_a_position_but_no_content() -> None:
    with pytest.raises(ValueError, match="0xe9 at line 2, column 10; save it as UTF-8") as caught:
        read_text(b"ID: a\nName: caf\xe9\n")
    assert "caf" not in str(caught.value)


def test_the_api_reads_a_body_that_windows_saved() -> None:
    job = small_job()
    for encoding in ("utf-8-sig", "utf-16"):
        assert load_json(json.dumps(job, indent=1).replace("\n", "\r\n").encode(encoding)) == job


def test_a_number_beyond_64_bits_keeps_its_digits() -> None:
    job = small_job(task={"Config": {"args": [10**20, 7]}})
    task = decode(job, Job)["TaskGroups"][0]["Tasks"][0]
    assert task["Config"]["args"] == ["100000000000000000000", 7]
    with pytest.raises(InvalidRequestError, match="out of range"):
        load_json(b"[" + b"9" * 5000 + b"]")


VALUES = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=10,
)
KEYS = st.sampled_from(
    ["ID", "Type", "Meta", "TaskGroups", "Priority", "Periodic", "x-note", "Tpye"]
)


@given(st.dictionaries(KEYS, VALUES, max_size=5))
def test_any_document_is_a_job_or_one_error_in_both_languages(document: dict[str, Any]) -> None:
    for text, name in ((json.dumps(document), "a.json"), (yaml.safe_dump(document), "a.yaml")):
        try:
            parse(text, name=name)
        except InvalidRequestError as error:
            message = error.message
        else:
            message = name
        assert name in message


@given(st.binary(max_size=40))
def test_any_bytes_are_text_or_one_error(data: bytes) -> None:
    try:
        text = read_text(data).replace("\n", "")
    except ValueError as error:
        text = str(error)
    assert "\r" not in text
    assert "\n" not in text
