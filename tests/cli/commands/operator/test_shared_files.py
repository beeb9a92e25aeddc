"""Redacted snapshots and captured events have none of the secrets that users put in jobs and runs."""

import base64
import json
import re

import msgspec
import msgspec.inspect as types
import pytest

from nomadpy.feature_state.frameworks.schema import FRAMEWORK_TASKS
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.feature_state.releases.schema import RELEASE_PARTS, RELEASES
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import Job
from nomadpy.state import schema
from nomadpy.state.engine.store import StateStore
from nomadpy.state.persistence import archive, persist
from tests.cli.commands.operator.test_debug import ROUTES
from tests.support.cli.faking import fake_agent, run

SECRET_FIELDS = {
    "Job": "meta payload dispatch_idempotency_token",
    "TaskGroup": "meta",
    "Task": "env config meta",
    "SidecarTask": "env config",
    "Template": "embedded_tmpl",
    "ChangeScript": "command args",
    "Action": "command args",
    "Secret": "env config",
    "TaskArtifact": "getter_source getter_options getter_headers",
    "Service": "tags canary_tags meta",
    "ServiceCheck": "args header body",
    "BasicAuth": "users",
    "Middleware": "request_headers",
    "CSIMountOptions": "mount_flags",
    "JobSubmission": "source variables variable_flags",
    "TaskOutput": "stdout stderr_tail",
    "RunTask": "stdout stderr_tail",
    "Run": "meta",
    "RunRequest": "meta payload",
    "RunSegment": "data",
    "ServiceRegistration": "tags",
    "CheckState": "output",
    "HostVolume": "parameters",
    "FrameworkTask": "data",
}
PLANTED = {f"{kind}.{name}" for kind, names in SECRET_FIELDS.items() for name in names.split()}


def planted(kind, mark=""):
    """Return a value of this type in which every nested block exists, and every secret field has its own mark."""
    match kind:
        case types.StructType():
            fields = {}
            for field in kind.fields:
                name = f"{kind.cls.__name__}.{field.name}"
                if name in PLANTED:
                    fields[field.name] = planted(field.type, f"hush:{name};")
                elif field.required or "StructType" in repr(field.type):
                    fields[field.name] = planted(field.type)
            return kind.cls(**fields)
        case types.UnionType():
            return planted(kind.types[0], mark)
        case types.ListType():
            return [planted(kind.item_type, mark)]
        case types.TupleType():
            return tuple(map(planted, kind.item_types))
        case types.VarTupleType():
            return (planted(kind.item_type, mark),)
        case types.DictType():
            return {"NAME": planted(kind.value_type, mark)}
        case types.LiteralType():
            return kind.values[0]
        case types.StrType() | types.AnyType():
            return mark or "plain"
        case types.BytesType():
            return mark.encode()
        case types.BoolType():
            return False
    return 1


def marks(data):
    return {mark.decode() for mark in re.findall(rb"hush:([\w.]+);", data)}


def state_in(path):
    with path.open("rb") as file, archive.read(file, SCHEMA).state as state:
        return state.read()


def test_a_redacted_snapshot_has_no_planted_secret(tmp_path, capsys):
    store = StateStore(SCHEMA)
    with store.transaction(1, 0) as tx:
        for spec, key in (
            (schema.JOBS, ("", "")),
            (schema.JOB_VERSIONS, ("", "", 0)),
            (schema.JOB_SUBMISSIONS, ("", "", 0)),
            (schema.ALLOCS, ""),
            (schema.ALLOC_RESULTS, "a"),
            (schema.RUNS, "r"),
            (schema.RUN_SEGMENTS, 1),
            (RELEASES, "r"),
            (RELEASE_PARTS, None),
            (schema.SERVICES, None),
            (schema.SERVICE_DETAILS, None),
            (schema.HOST_VOLUMES, None),
            (FRAMEWORK_TASKS, None),
        ):
            row = planted(types.type_info(spec.row_type))
            tx.put(spec, planted(types.type_info(spec.key_type)) if key is None else key, row)
    path = tmp_path / "state.snap"
    with path.open("wb") as file:
        archive.write(file, archive.Meta(id="1", index=1, term=1), persist.write(store.snapshot()))
    assert marks(state_in(path)) == PLANTED
    status, _, errors = run(capsys, "operator", "snapshot", "redact", str(path))
    assert status == 0, errors
    assert marks(state_in(path)) == set()
    assert b"NAME" in state_in(path)


@pytest.mark.parametrize("kind", [Job, Allocation])
def test_captured_events_have_no_planted_secret(tmp_path, capsys, monkeypatch, kind):
    payload = {kind.__name__: planted(types.type_info(kind))}
    line = msgspec.json.encode({"Index": 7, "Events": [{"Key": "web", "Payload": payload}]})
    encoded = base64.b64encode(b"hush:Job.payload;")
    assert "Task.env" in marks(line)
    assert encoded in line
    routes = ROUTES | {"GET /v1/event/stream": (200, f"{line.decode()}\n")}
    with fake_agent(routes, monkeypatch):
        flags = ("-duration=10ms", "-event-topic=*", f"-output={tmp_path}")
        assert run(capsys, "operator", "debug", *flags)[0] == 0
    (path,) = tmp_path.rglob("events.ndjson")
    captured = path.read_bytes()
    assert marks(captured) == set()
    assert encoded not in captured
    assert json.loads(captured)["Events"][0]["Key"] == "web"
    assert b'"Env": {"NAME": "<redacted>"}' in captured
