"""Every field of Kubernetes' Pod specification changes the job or is reported."""

import copy
from pathlib import Path

import pytest
import yaml

from nomadpy.importers.jobs.stack import TEMPLATE_HASH_KEY
from nomadpy.runtime.errors import InvalidRequestError
from tests.importers.test_kubernetes import k8s, obj, pod, service

DIRECTORY = Path(__file__).parent / "pod_fields"
CASES = yaml.safe_load((DIRECTORY / "cases.yaml").read_text())
WITHOUT_EFFECT = CASES.pop("without_effect")
ROWS = [line.split() for line in (DIRECTORY / "schema.txt").read_text().splitlines()[1:]]
SCHEMA = {name: dict(field.partition(":")[::2] for field in fields) for name, *fields in ROWS}
ALL_CASES = [(outcome, case) for outcome, cases in CASES.items() for case in cases]


def spec_of(case):
    spec = copy.deepcopy(case)
    container = {"name": "c", "image": "i", **spec.pop("container", {})}
    if volume := spec.pop("volume", None):
        spec["volumes"] = [{"name": "v", **volume}]
        container["volumeMounts"] = [{"name": "v", "mountPath": "/v"}]
    return {**spec, "containers": [container]}


def convert(spec):
    subjects = [{"name": "reader"}, {"name": "quiet"}]
    return k8s(
        {**pod("web"), "spec": spec},
        service("web"),
        obj("ConfigMap", "m", data={"a": "1", "b": "2"}),
        obj("Secret", "s", stringData={"a": "3", "b": "4"}),
        obj("PersistentVolumeClaim", "claim"),
        obj("ServiceAccount", "quiet", automountServiceAccountToken=False),
        obj("RoleBinding", "r", subjects=subjects, roleRef={"kind": "ClusterRole", "name": "view"}),
        joins_network=lambda *_: True,
    )


def pod_findings(result):
    return [row for row in result.report if row.path.startswith("Pod/")]


def fields_in(value, kind="PodSpec", path="Pod/web spec"):
    """Yield each field's object, key, type name and path in the report."""
    if isinstance(value, list):
        for at, item in enumerate(value):
            yield from fields_in(item, kind, f"{path}[{at}]")
        return
    for key in list(value):
        yield value, key, kind, f"{path}.{key}"
        if inner := SCHEMA[kind][key]:
            yield from fields_in(value[key], inner, f"{path}.{key}")


def is_within(path, outer):
    return f"{path}.".startswith((f"{outer}.", f"{outer}["))


def matters(spec, parent, key, result):
    """Whether the import is different without the field."""
    value = parent.pop(key)
    try:
        other = convert(spec)
    except InvalidRequestError:
        return True
    finally:
        parent[key] = value
    return [row[1:] for row in other.report] != [row[1:] for row in result.report] or (
        output_of(other) != output_of(result)
    )


def output_of(result):
    """The template's hash changes with every field, so it is no evidence of an effect."""
    digest = result.group().meta[TEMPLATE_HASH_KEY]
    return [job.text.replace(digest, "") for job in result.stack.jobs], result.stack.csi_volumes


@pytest.mark.slow
@pytest.mark.parametrize(("outcome", "case"), ALL_CASES)
def test_each_field_changes_the_job_or_is_reported(outcome, case):
    spec = spec_of(case)
    result = convert(spec)
    report = pod_findings(result)
    assert {row.stops for row in report} <= {
        "converted": set(),
        "differs": {False},
        "strict": {False, True},
    }[outcome]
    assert any(row.stops for row in report) == (outcome == "strict")
    required = [row.path for row in report if row.stops or outcome != "strict"]
    for parent, key, _, path in fields_in(spec):
        is_reported = any(is_within(path, row) or is_within(row, path) for row in required)
        is_empty_dir = parent[key] == {} and key == "emptyDir"
        assert is_reported or is_empty_dir or matters(spec, parent, key, result), path


def test_the_cases_cover_the_schema():
    covered, opened = set(WITHOUT_EFFECT), {"PodSpec"}
    for _, case in ALL_CASES:
        spec = spec_of(case)
        # What an object holds needs no case if the object is only ever reported as a whole.
        whole = [row.path for row in pod_findings(convert(spec))]
        for _, key, kind, path in fields_in(spec):
            covered.add(f"{kind}.{key}")
            if not any(is_within(path.rpartition(".")[0], row) for row in whole):
                opened.add(kind)
    assert {f"{kind}.{key}" for kind in opened for key in SCHEMA[kind]} - covered == set()
