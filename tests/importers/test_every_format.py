"""Invariants of all formats: the report is complete, encoding is irrelevant, strings are preserved, and bad input is an error."""

import contextlib
import json
import os
import random
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from nomadpy.cli.main import main
from nomadpy.hcl.format import format_text
from nomadpy.importers.export.registry import export
from nomadpy.importers.registry import FORMATS
from nomadpy.runtime.errors import InvalidRequestError
from tests.support.import_samples import DIRECTORY, SAMPLES, imported, sample, text_of

DATA = [sample for sample in SAMPLES if not sample.startswith("aurora")]
ROUNDS = int(os.environ.get("NOMADPY_FUZZ_ROUNDS", "8"))
INVALID_VALUES: list[Any] = [
    None,
    "",
    [],
    {},
    [[]],
    [{}],
    [None],
    {"a": []},
    -1,
    0,
    1e99,
    70000,
    True,
    "${",
    "a b/..",
    "²",
    "\0",
]
PIECES = [
    "$",
    "${",
    "${NOMAD_DC}",
    "$(A)",
    "%",
    "%{",
    "{{",
    "}",
    '"',
    "\\",
    "\n",
    "\r",
    " ",
    "EOT",
    "é",
    "e\u0301",
    "\x1b",
    "#",
]
TEXTS = st.lists(st.sampled_from(PIECES), min_size=1, max_size=8).map("".join)


def places(value: Any) -> Iterator[tuple[Any, Any]]:
    """Yield every (container, key) pair in a document."""
    keys = (
        list(value)
        if isinstance(value, dict)
        else range(len(value) if isinstance(value, list) else 0)
    )
    for key in keys:
        yield value, key
        yield from places(value[key])


def data_of(name: str) -> list[Any]:
    return list(json.loads(json.dumps(list(yaml.safe_load_all(text_of(name))))))


def as_text(documents: list[Any]) -> str:
    return "\n---\n".join(json.dumps(document) for document in documents)


def test_each_format_has_five_samples() -> None:
    assert all(sum(sample.startswith(name) for sample in SAMPLES) >= 5 for name in FORMATS)


@pytest.mark.parametrize("name", SAMPLES)
def test_the_report_names_what_a_sample_loses_and_no_secret_is_shown(name: str) -> None:
    result = sample(name)
    assert [path.rpartition(".")[2] for path in result.missing] == SAMPLES[name].missing.split()
    assert "s3cret" not in repr(result)
    assert all(format_text(job.text) == job.text for job in result.stack.jobs)


@pytest.mark.parametrize("name", SAMPLES)
def test_a_sample_means_the_same_however_it_is_saved(name: str) -> None:
    text = text_of(name)
    variants = [text.replace("\n", "\r\n").encode("utf-8-sig"), text.encode("utf-16")]
    if name.endswith(".json"):
        quoted = json.loads(text, parse_int=str, parse_float=str)
        variants.append(json.dumps(quoted, indent="\t").encode("utf-16-be"))
    expected = sample(name).stack
    assert [sample(name, variant).stack for variant in variants] == [expected] * len(variants)
    if not text.isascii():
        with pytest.raises(InvalidRequestError, match=r"at line \d+.*save it as UTF-8"):
            sample(name, text.encode("cp1252"))


@pytest.mark.rotating(5)
@pytest.mark.parametrize("name", DATA)
def test_a_field_that_is_added_anywhere_is_used_reported_or_rejected(name: str) -> None:
    documents = data_of(name)
    before = sample(name, as_text(documents))
    reported = [
        row.path for row in before.report if row.kind != "differs" or "no size limit" in row.reason
    ]
    for holder, key in places(documents):
        # The selector of a controller only repeats the labels of its template.
        if isinstance(holder[key], dict) and key not in ("selector", "matchLabels", "x-small"):
            holder[key]["surprise"] = "MQ=="
            with contextlib.suppress(InvalidRequestError):
                after = sample(name, as_text(documents))
                assert after != before or is_reported(documents, holder[key], reported), key
            del holder[key]["surprise"]


def is_reported(documents: list[Any], part: Any, missing: list[str]) -> bool:
    """Whether the report covers this part through an ancestor."""
    for holder, key in places(documents):
        value = holder[key]
        if value is part or any(inner[at] is part for inner, at in places(value)):
            end = f"[{key}]" if isinstance(key, int) else key
            kind = value.get("kind") if isinstance(value, dict) else None
            if any(path.endswith(end) or re.fullmatch(rf"{kind}/\S+", path) for path in missing):
                return True
    return False


def damaged(name: str, chance: random.Random) -> str:
    if name in DATA and chance.random() < 0.7:
        documents = data_of(name)
        holder, key = chance.choice(list(places(documents)))
        holder[key] = chance.choice(INVALID_VALUES)
        return as_text(documents)
    words = re.findall(r"'[^'\n]*'|\w+|\W", text_of(name))
    for _ in range(chance.randint(1, 2)):
        at = chance.choice([at for at, word in enumerate(words) if len(word) > 1 or word in "$:/"])
        words[at] = chance.choice([chance.choice(words), repr(chance.choice(INVALID_VALUES))])
    return "".join(words)


@pytest.mark.parametrize("name", SAMPLES)
def test_corrupt_file_produces_jobs_or_an_error_with_a_position(name: str) -> None:
    rng = random.Random(name)
    messages = []
    for _ in range(ROUNDS):
        try:
            sample(name, damaged(name, rng))
        except InvalidRequestError as error:
            messages.append(error.message)
    assert [message for message in messages if not re.match(r"file0|\w+\.inc", message)] == []


@pytest.mark.slow
@settings(max_examples=30, derandomize=True, deadline=None)
@given(TEXTS)
def test_any_string_survives_import_and_export(text: str) -> None:
    escaped = text.replace("$", "$$")
    service = {"image": "i", "environment": {"A": "a", "B": escaped}, "configs": ["c"]}
    result = imported(
        "compose", json.dumps({"services": {"a": service}, "configs": {"c": {"content": escaped}}})
    )
    job = result.stack.jobs[0].job
    for candidate in (
        result,
        *(imported(to, export(to, [job])[0]) for to in ("compose", "kubernetes")),
    ):
        assert candidate.env()["B"] == text
        (template,) = candidate.group().tasks[0].templates
        assert template.embedded_tmpl == text
        assert template.left_delim not in text


def test_files_are_written_once_and_secrets_for_their_owner_only(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, capsys: pytest.CaptureFixture[str]
) -> None:
    unsupported = tmp_path_factory.mktemp("input") / "widget.yaml"
    unsupported.write_text("{kind: Widget, metadata: {name: w}}")
    words = ["import", "-out", str(tmp_path), "k8s", str(DIRECTORY / "kubernetes/secrets.yaml")]
    assert main([*words, str(unsupported), "-strict"]) == 1
    assert list(tmp_path.iterdir()) == []
    assert main(words) == 0
    secret = [path for path in tmp_path.iterdir() if "s3cret" in path.read_text()]
    assert [(path.name, path.stat().st_mode & 0o777) for path in secret] == [
        ("dump.nv.json", 0o600)
    ]
    assert main(["job", "run", "-output", str(tmp_path / "dump.nomad.hcl")]) == 0
    assert main(words) == 1
    assert "already exists" in capsys.readouterr().err
