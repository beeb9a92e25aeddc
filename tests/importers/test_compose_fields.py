"""Every field of the Compose specification changes the result, stops the deployment, or is on a list of harmless ones."""

import copy
import json
from pathlib import Path

import pytest
import yaml

from nomadpy.importers.stack_storage import StackStorage
from nomadpy.runtime.errors import InvalidRequestError
from tests.support.import_samples import imported

DIRECTORY = Path(__file__).parent / "compose_fields"
CASES = yaml.safe_load((DIRECTORY / "cases.yaml").read_text())
PATHS = set((DIRECTORY / "paths.txt").read_text().splitlines()[1:])
FILES = {
    "f": "FILE=1",
    "base.yaml": "services: {base: {user: base}}",
    "sub/compose.yaml": "services: {included: {image: i, user: 'u${FILE:-}', build: .}}",
}


def document_of(case):
    """Return a case as a Compose file whose last field is the case's last."""
    document = {"services": {"a": {"image": "i"}}}
    for key, value in copy.deepcopy(case).items():
        if key == "service":
            document["services"]["a"] = document["services"].pop("a") | value
            document["services"] = document.pop("services")
        else:
            document[key] = document.pop(key, {}) | value if key == "services" else value
    return document


def convert(document):
    """Return everything that `up` would build and deploy, and the findings that would stop it."""
    images, storage = [], StackStorage()
    options = {
        "name": "",
        "compose_semantics": True,
        "provide_image": lambda source: images.append(tuple(source)) or source.tag,
        "storage": lambda _: storage,
    }
    stack, report = imported("compose", json.dumps(document), files=FILES, options=options, SET="1")
    output = stack.jobs, stack.variables, stack.volumes, images, storage.pin_max_ages_s
    return output, [finding.path for finding in report if finding.stops]


def fields_in(value, pattern="", path=""):
    """Yield the object, the key, the path in the specification and the path in the report of each field."""
    if isinstance(value, list):
        for at, item in enumerate(value):
            yield from fields_in(item, f"{pattern}[]", f"{path}[{at}]")
    for key in list(value) if isinstance(value, dict) else ():
        known, below = f"{pattern}.{key}".lstrip("."), f"{path}.{key}".lstrip(".")
        if known in PATHS:
            yield value, key, known, below
        yield from fields_in(value[key], known if known in PATHS else f"{pattern}.*", below)


def is_within(path, outer):
    return f"{path}.".startswith((f"{outer}.", f"{outer}["))


def subject_of(document):
    """Return the field that a rejected or harmless case is about: its last one, or an object that is reported whole."""
    *_, last = fields = list(fields_in(document))
    whole = ("models", "provider", "credential_spec", "image", "config", "develop", "blkio_config")
    outer = (field for field in fields if is_within(last[3], field[3]))
    return next((field for field in outer if field[1] in (*whole, "rollback_config")), last)


@pytest.mark.parametrize("case", CASES["converted"])
def test_each_converted_field_changes_the_result(case):
    document = document_of(case)
    output, stopping = convert(document)
    assert stopping == []
    for parent, key, _, path in fields_in(document):
        value = parent.pop(key)
        try:
            has_effect = convert(document)[0] != output
        except InvalidRequestError:
            has_effect = True
        parent[key] = value
        assert has_effect, path


@pytest.mark.parametrize("case", CASES["rejected"])
def test_a_rejected_field_stops_the_deployment(case):
    document = document_of(case)
    path = subject_of(document)[3]
    try:
        _, stopping = convert(document)
    except InvalidRequestError as error:
        stopping = [error.message.split()[1]]
    assert any(is_within(path, found) or is_within(found, path) for found in stopping)


@pytest.mark.parametrize("case", CASES["harmless"])
def test_a_harmless_field_stops_nothing(case):
    assert convert(document_of(case))[1] == []


def test_the_cases_cover_the_specification():
    covered = {field[2] for case in CASES["converted"] for field in fields_in(document_of(case))}
    for case in (*CASES["rejected"], *CASES["harmless"]):
        subject = subject_of(document_of(case))[2]
        covered |= {path for path in PATHS if is_within(path, subject) or is_within(subject, path)}
    assert PATHS - covered == set()


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES["converted"])
def test_an_unknown_key_stops_the_deployment_at_any_depth_unless_it_is_an_extension(case):
    document = document_of(case)
    output, _ = convert(document)
    for parent in {id(field[0]): field[0] for field in fields_in(document)}.values():
        if "profiles" in parent:
            continue
        parent["x-other"] = {"a": "b"}
        assert convert(document) == (output, [])
        parent["unknown"] = parent.pop("x-other")
        stopping = convert(document)[1]
        del parent["unknown"]
        assert [path.rpartition(".")[2] for path in stopping] == ["unknown"], list(parent)
