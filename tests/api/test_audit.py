"""The audit log: two events for each request, what they hold, and what happens when they cannot be written."""

import json
import os
import pathlib
from typing import Any

import msgspec
import pytest

from nomadpy.acl.permissions import EVERYTHING
from nomadpy.acl.principal import NOBODY, Principal
from nomadpy.api.audit import AuditLog, Filter
from nomadpy.config.load import load, load_text
from nomadpy.daemon.setup.audit import audit_log, audit_sink
from nomadpy.models.access.acl import Token
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import ConfigError, UnreachableError
from nomadpy.runtime.files.rotating_file import RotatingFile
from tests.support.api.serving import FakeCaller, json_answer, serving

ALICE = Principal(
    kind="token",
    rights=EVERYTHING,
    accessor_id="a1",
    name="alice",
    token=Token(accessor_id="a1", secret_id="very-secret", is_global=True),
)


class Lines:
    """A sink that can be full."""

    def __init__(self) -> None:
        self.events: list[dict[str, Any]] = []
        self.raw = b""
        self.full = False

    def write(self, line: bytes) -> None:
        if self.full:
            raise OSError(28, "No space left on device")
        assert line.endswith(b"\n")
        self.raw += line
        self.events.append(json.loads(line))


async def authenticate(token: str) -> Principal | None:
    if token == "unreachable":
        raise UnreachableError("no server")
    return ALICE if token == "very-secret" else NOBODY


def log_to(sink: Any, *filters: Filter, enforced: bool = True) -> AuditLog:
    return AuditLog(
        sink,
        filters,
        authenticate,
        address="127.0.0.1:4646",
        enforced=enforced,
        clock=SystemClock(),
        entropy=SystemEntropy(),
    )


def jobs() -> FakeCaller:
    return FakeCaller(
        Job__List=json_answer([]),
        Job__Deregister=json_answer({"EvalID": ""}),
        Node__Allocations=json_answer([]),
    )


async def test_a_request_has_an_event_before_and_after_it_and_no_secret_is_in_them() -> None:
    sink = Lines()
    async with serving(jobs(), audit=log_to(sink)) as api:
        headers = {"X-Nomad-Token": "very-secret", "User-Agent": 'me "'}
        status, _, _ = await api.get("/v1/jobs?namespace=shop&prefix=hidden", headers=headers)
        assert status == 200
        await api.get("/v1/none", headers={"Authorization": "Bearer unreachable"})
    received, complete, *unknown = (event["payload"] for event in sink.events)
    assert [received["stage"], complete["stage"]] == ["OperationReceived", "OperationComplete"]
    assert received["id"] == complete["id"]
    assert received["auth"] == {"accessor_id": "a1", "name": "alice", "global": True}
    assert received["request"]["endpoint"] == "/v1/jobs"
    assert received["request"]["operation"] == "GET"
    assert received["request"]["namespace"] == {"id": "shop"}
    assert received["request"]["request_meta"]["user_agent"].startswith("me")
    assert received["request"]["request_meta"]["remote_address"].startswith("127.0.0.1:")
    assert "response" not in received
    assert complete["response"] == {"status_code": 200}
    assert [event["auth"] for event in unknown] == [None, None]
    assert unknown[1]["response"] == {"status_code": 404}
    assert b"very-secret" not in sink.raw
    assert b"hidden" not in sink.raw


async def test_filters_drop_events_that_match_all_three_fields() -> None:
    sink = Lines()
    filters = (
        Filter(("/v1/jobs", "/v1/node/*/allocations"), ("*",), ("GET",)),
        Filter(("/v1/job/*",), ("OperationReceived",), ("*",)),
    )
    async with serving(jobs(), audit=log_to(sink, *filters)) as api:
        await api.get("/v1/jobs")
        await api.get("/v1/node/x/allocations")
        await api.request("DELETE", "/v1/job/web")
    assert [event["payload"]["stage"] for event in sink.events] == ["OperationComplete"]


@pytest.mark.parametrize("enforced", [True, False])
async def test_a_request_that_cannot_be_logged_fails_only_where_the_log_is_enforced(
    enforced: bool,
) -> None:
    sink, caller = Lines(), jobs()
    sink.full = True
    async with serving(caller, audit=log_to(sink, enforced=enforced)) as api:
        status, _, body = await api.request("DELETE", "/v1/job/web")
    assert (status == 500) is enforced
    assert (b"was not processed" in body) is enforced
    assert bool(caller.calls) is not enforced


def test_files_rotate_by_size_and_age_and_the_oldest_are_deleted(tmp_path: pathlib.Path) -> None:
    path = tmp_path / "audit" / "audit.log"
    file = RotatingFile(path, SystemClock(), max_bytes=100, keep=2)
    for number in range(20):
        file.write(b"%02d %s\n" % (number, b"x" * 36))
    file.close()
    kept = sorted(path.parent.iterdir())
    assert len(kept) == 3
    assert kept[-1] == path
    numbers = [line[:2] for file in kept for line in file.read_text().splitlines()]
    assert numbers == ["14", "15", "16", "17", "18", "19"]
    assert path.stat().st_mode & 0o777 == 0o600
    RotatingFile(path, SystemClock(), max_age_ns=1).write(b"later\n")
    assert path.read_text() == "later\n"


SERVER = 'data_dir = "%s"\nbind_addr = "127.0.0.1"\nserver { enabled = true }\n'


def test_the_configured_mode_applies_only_to_new_files(
    tmp_path: pathlib.Path,
) -> None:
    path = tmp_path / "audit.log"
    path.touch(0o600)
    file = RotatingFile(path, SystemClock(), max_bytes=4, mode=0o660, ignore_umask=True)
    file.write(b"one\n")
    assert path.stat().st_mode & 0o777 == 0o600
    file.write(b"two\n")
    assert path.stat().st_mode & 0o777 == 0o660
    file.close()


def test_the_configuration_opens_the_log(tmp_path: pathlib.Path) -> None:
    file = tmp_path / "a.hcl"
    file.write_text(
        SERVER % tmp_path
        + """
        audit {
          enabled = true
          sink "file" {
            delivery_guarantee = "best-effort"
            rotate_bytes       = 1000
            mode               = "0640"
          }
          filter "reads" {
            endpoints  = ["/v1/metrics"]
            stages     = ["*"]
            operations = ["GET"]
          }
        }
        """
    )
    config = load([str(file)], {})
    # As the systemd unit of a server sets it.
    before = os.umask(0o077)
    try:
        log = audit_log(
            config, authenticate, address="a", clock=SystemClock(), entropy=SystemEntropy()
        )
    finally:
        os.umask(before)
    assert log is not None
    assert (tmp_path / "audit" / "audit.log").stat().st_mode & 0o777 == 0o640
    off = msgspec.structs.replace(
        config, audit=msgspec.structs.replace(config.audit, enabled=False)
    )
    assert (
        audit_log(off, authenticate, address="a", clock=SystemClock(), entropy=SystemEntropy())
        is None
    )


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('sink "a" { type = "syslog" }', "a.hcl:4: audit.sink.a.type 'syslog' is not one of file"),
        ('sink "a" { delivery_guarantee = "maybe" }', "enforced, best-effort"),
        ('sink "a" { mode = "0999" }', "must be an octal file mode"),
        ('sink "a" { path = "x.log" }', "must be an absolute path"),
        ('sink "a" {}\nsink "b" {}', "only one is supported"),
        ('filter "a" { stages = ["*"] }', "requires endpoints, stages and operations"),
        ('filter "a" { stages = ["Never"] }', "'Never' is not one of"),
    ],
)
def test_invalid_settings_are_reported(tmp_path: pathlib.Path, text: str, message: str) -> None:
    file = tmp_path / "a.hcl"
    file.write_text(SERVER % tmp_path + f"audit {{ {text} }}\n")
    with pytest.raises(ConfigError) as caught:
        load([str(file)], {})
    assert message in caught.value.message


@pytest.mark.real_time
async def test_by_default_changes_and_secret_reads_are_recorded(tmp_path: pathlib.Path) -> None:
    config = load_text(SERVER % tmp_path)
    log = audit_log(config, authenticate, address="a", clock=SystemClock(), entropy=SystemEntropy())
    recorded = [("GET", "/v1/var/db"), ("PUT", "/v1/var/db"), ("DELETE", "/v1/job/web")]
    async with serving(jobs(), audit=log) as api:
        for method, path in (("GET", "/v1/jobs"), *recorded):
            await api.request(method, path)
    lines = (tmp_path / "audit" / "audit.log").read_text().splitlines()
    requests = [json.loads(line)["payload"]["request"] for line in lines[1::2]]
    assert [(request["operation"], request["endpoint"]) for request in requests] == recorded
    sink = audit_sink(config)
    assert sink.rotate_bytes * (sink.rotate_max_files + 1) == 100 << 20
