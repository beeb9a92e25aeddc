"""HTTP responses: headers, pretty printing, gzip, streams and agent endpoints."""

import asyncio
import base64
import gzip
import json
import logging
import time
from typing import Any

import aiohttp
import msgspec
import pytest

from nomadpy.acl.missing_permission import HEADER, refusal
from nomadpy.api.response import PATIENCE_S
from nomadpy.models.envelope import Answer
from nomadpy.rpc.methods import events, inspection, operator
from nomadpy.runtime import logs
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError, UnreachableError
from nomadpy.server.kernel.forward import ATTACH_WAIT_S
from tests.support.api.serving import (
    FakeCaller,
    FakeLocal,
    FakeStream,
    json_answer,
    recorded,
    serving,
)

pytestmark = pytest.mark.real_time


async def test_a_read_has_the_three_index_headers_also_at_index_0() -> None:
    caller = FakeCaller(Job__List=json_answer([], last_contact_ms=0, next_token="default.p1"))
    async with serving(caller) as api:
        status, headers, body = await api.get("/v1/jobs")
        assert (status, body) == (200, b"[]")
        assert headers["Content-Type"] == "application/json"
        assert headers["X-Nomad-Index"] == "0"
        assert headers["X-Nomad-Lastcontact"] == "0"
        assert headers["X-Nomad-Knownleader"] == "true"
        assert headers["X-Nomad-Nexttoken"] == "default.p1"
        assert headers["Vary"] == "Accept-Encoding"


async def test_a_denial_has_its_reason_in_a_header_and_an_unchanged_body() -> None:
    rejection = refusal(("namespace:read-job",), "a\r\nX-More: é%")
    async with serving(FakeCaller(Job__Get=rejection)) as api:
        status, headers, body = await api.get("/v1/job/web")
        assert (status, body) == (403, b"Permission denied")
        assert headers[HEADER] == "lacks read-job in namespace a%0D%0AX-More: %C3%A9%25"
        assert "X-More" not in headers


async def test_an_empty_answer_has_no_content_type() -> None:
    async with serving(FakeCaller(NodePool__Upsert=Answer(index=20))) as api:
        status, headers, body = await api.request("PUT", "/v1/node/pools", json={"Name": "gpu"})
        assert (status, body, headers["X-Nomad-Index"]) == (200, b"", "20")
        assert "Content-Type" not in headers


async def test_revert_is_the_only_write_with_read_headers() -> None:
    async with serving(FakeCaller(Job__Revert=json_answer({}, index=49))) as api:
        _, headers, _ = await api.request("PUT", "/v1/job/web/revert", json={"JobID": "web"})
        assert headers["X-Nomad-Index"] == "49"
        assert headers["X-Nomad-Knownleader"] == "false"


@pytest.mark.parametrize(
    ("query", "pretty"), [("pretty", True), ("pretty=1", True), ("pretty=0", False), ("", False)]
)
async def test_pretty_indents_unless_it_is_0(query: str, pretty: bool) -> None:
    body = recorded("jobs", "read")
    async with serving(FakeCaller(Job__Get=json_answer(body))) as api:
        _, _, response = await api.get(f"/v1/job/web?{query}")
        assert json.loads(response) == body
        assert response.endswith(b"\n") == pretty
        assert (b"\n    " in response) == pretty


@pytest.mark.parametrize("size", [10, 300_000])
async def test_gzip_only_when_requested(size: int) -> None:
    value = "x" * size
    async with serving(FakeCaller(Status__Leader=json_answer(value))) as api:
        _, headers, body = await api.get("/v1/status/leader", headers={"Accept-Encoding": "gzip"})
        assert headers["Content-Encoding"] == "gzip"
        assert json.loads(gzip.decompress(body)) == value
        _, headers, body = await api.get(
            "/v1/status/leader", headers={"Accept-Encoding": "identity"}
        )
        assert "Content-Encoding" not in headers
        assert json.loads(body) == value


async def test_an_error_is_compressed_when_requested() -> None:
    async with serving(FakeCaller(Job__Get=NotFoundError("job not found"))) as api:
        _, headers, body = await api.get("/v1/job/x", headers={"Accept-Encoding": "gzip"})
        assert headers["Content-Encoding"] == "gzip"
        assert gzip.decompress(body) == b"job not found"


async def test_configured_headers_are_on_every_answer() -> None:
    async with serving(response_headers=(("X-Site", "a"),)) as api:
        assert (await api.get("/v1/nothing"))[1]["X-Site"] == "a"


async def test_a_disconnect_cancels_its_blocking_call() -> None:
    async def forever(_: Any) -> None:
        await asyncio.Event().wait()

    caller = FakeCaller(Job__List=forever)
    async with serving(caller) as api:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.3):
                await api.get("/v1/jobs?index=5&wait=60s")
        for _ in range(100):
            if caller.cancelled:
                break
            await asyncio.sleep(0.02)
        assert caller.cancelled == ["Job.List"]


async def test_logs_are_forwarded_as_they_arrive() -> None:
    frame = msgspec.json.encode(recorded("batch", "logs-framed"))
    async with serving(FakeCaller(FS__Logs=FakeStream([frame, b"{}"]))) as api:
        status, headers, body = await api.get("/v1/client/fs/logs/a1?task=task&type=stderr")
        assert (status, body) == (200, frame + b"{}")
        assert headers["Content-Type"] == "application/json"
        assert api.caller.last.alloc_id == "a1"
    async with serving(FakeCaller(FS__Logs=FakeStream([b"out\n"]))) as api:
        _, headers, body = await api.get(
            "/v1/client/fs/logs/a1?task=task&type=stdout&plain=true&follow=true&offset=3&origin=end"
        )
        assert (body, headers["Content-Type"]) == (b"out\n", "text/plain")
        call = api.caller.last
        assert (call.plain, call.follow, call.offset, call.origin) == (True, True, 3, "end")


async def test_an_error_before_the_first_chunk_has_its_own_status() -> None:
    stream = FakeStream([InvalidRequestError('unknown task name "nope"')])
    async with serving(FakeCaller(FS__Logs=stream)) as api:
        status, _, body = await api.get("/v1/client/fs/logs/a1?task=nope&type=stdout")
        assert (status, body) == (400, b'unknown task name "nope"')
        assert stream.left


async def test_an_error_after_the_first_chunk_ends_the_body_with_its_text() -> None:
    stream = FakeStream([b"some", NotFoundError("gone")])
    async with serving(FakeCaller(FS__Logs=stream)) as api:
        status, _, body = await api.get("/v1/client/fs/logs/a1?task=t&type=stdout")
        assert (status, body) == (200, b"somegone")


async def test_a_truncated_file_does_not_look_complete() -> None:
    async with serving(FakeCaller(FS__Cat=FakeStream([b"some", NotFoundError("gone")]))) as api:
        with pytest.raises(aiohttp.ClientPayloadError):
            await api.get("/v1/client/fs/cat/a1?path=f")


def test_an_unconnected_node_fails_before_headers_are_sent() -> None:
    assert PATIENCE_S > ATTACH_WAIT_S


@pytest.mark.parametrize(("chunks", "timeout_s"), [([b"", b""], PATIENCE_S), ([], 0.05)])
async def test_following_an_idle_log_sends_headers_before_the_first_line(
    chunks: list[Any], timeout_s: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nomadpy.api.response.PATIENCE_S", timeout_s)
    stream = FakeStream(chunks, echo=True)
    async with serving(FakeCaller(FS__Logs=stream)) as api:
        started = time.monotonic()
        url = "/v1/client/fs/logs/a1?task=t&type=stdout&follow=true&plain=true"
        async with api.session.get(url) as response:
            assert response.status == 200
            assert time.monotonic() - started < PATIENCE_S
            stream.push(b"late\n")
            assert await response.content.readany() == b"late\n"
            stream.end()
            assert await response.read() == b""


async def test_a_tasks_markup_is_never_shown_as_markup() -> None:
    stream = FakeStream([b"<script>alert(1)</script>"])
    async with serving(FakeCaller(FS__Cat=stream)) as api:
        _, headers, _ = await api.get("/v1/client/fs/cat/a1?path=f")
        assert headers["Content-Type"] == "text/plain; charset=utf-8"
        assert headers["X-Content-Type-Options"] == "nosniff"
        assert "sandbox" in headers["Content-Security-Policy"]
    async with serving(FakeCaller(FS__Cat=FakeStream([b"\x7fELF\0\0"]))) as api:
        _, headers, _ = await api.get("/v1/client/fs/cat/a1?path=f")
        assert headers["Content-Type"] == "application/octet-stream"


async def test_self_members_and_servers() -> None:
    body = recorded("agent", "members")
    async with serving(FakeCaller(Status__Members=json_answer(body))) as api:
        agent_self = json.loads((await api.get("/v1/agent/self"))[2])
        assert set(agent_self) == {"config", "member", "stats"}
        assert agent_self["member"]["Name"] == "vm.global"
        assert agent_self["stats"]["raft"]["applied_index"] == "7"
        assert json.loads((await api.get("/v1/agent/members"))[2]) == body
        assert json.loads((await api.get("/v1/agent/servers"))[2]) == ["127.0.0.1:4647"]
        status, _, joined = await api.request("PUT", "/v1/agent/join?address=a:1&address=b:2")
        assert (status, json.loads(joined)["num_joined"]) == (200, 2)
        await api.request("PUT", "/v1/agent/force-leave?node=x.global&prune")
        assert api.local.left == [("x.global", True)]


async def test_scaling_without_a_group_is_a_bad_request() -> None:
    async with serving() as api:
        status, _, body = await api.request("PUT", "/v1/job/unknown/scale", json={"Count": 1})
        assert (status, body[:23]) == (400, b"missing task group name")


async def test_a_monitor_sees_requests_without_their_query(caplog, monkeypatch) -> None:
    caplog.set_level("DEBUG", logger="nomadpy.api.dispatch")
    async with serving() as api:
        await api.get("/v1/agent/health")
        monkeypatch.setattr("nomadpy.runtime.logs.ring.listeners", {lambda _: None: 10})
        await api.get("/v1/agent/self?token=secret")
    (record,) = [entry for entry in caplog.records if entry.msg == "request complete"]
    assert record.fields == {"method": "GET", "path": "/v1/agent/self"}


async def test_a_join_that_reaches_no_server_returns_200_with_the_error() -> None:
    class IsolatedNode(FakeLocal):
        async def join(self, addresses: list[str]) -> int:
            raise UnreachableError(f"{addresses[0]}: connection refused")

    async with serving(local=IsolatedNode()) as api:
        status, _, body = await api.request("PUT", "/v1/agent/join?address=a:1")
        assert status == 200
        assert json.loads(body) == {"num_joined": 0, "error": "a:1: connection refused"}


async def test_endpoints_of_a_disabled_role_are_rejected() -> None:
    local = FakeLocal(node_id="")
    local.is_server = False
    async with serving(local=local) as api:
        assert (await api.get("/v1/agent/servers"))[0] == 501
        assert (await api.request("PUT", "/v1/agent/join?address=a"))[0] == 501
        status, _, body = await api.get("/v1/client/stats")
        assert status == 400
        assert b"?node_id=" in body


async def test_health_is_500_when_a_requested_role_is_unhealthy() -> None:
    async with serving() as api:
        status, headers, body = await api.get("/v1/agent/health?type=server")
        assert (status, json.loads(body)) == (200, recorded("agent", "health-server"))
        assert headers["Content-Type"] == "application/json"
        api.local.healthy = False
        status, headers, body = await api.get("/v1/agent/health")
        assert status == 500
        assert headers["Content-Type"] == "text/plain; charset=utf-8"
        assert json.loads(body)["server"] == {"ok": False, "message": "No cluster leader"}
        assert (await api.get("/v1/agent/health?type=client"))[0] == 200
        assert (await api.get("/v1/agent/health?type=cow"))[0] == 400


async def test_metrics_have_nomads_shape_and_prometheus_text_when_enabled() -> None:
    async with serving(prometheus=True) as api:
        api.local.metrics.count("nomad.rpc.request", method="x")
        body = json.loads((await api.get("/v1/metrics"))[2])
        assert set(body) == set(recorded("agent", "metrics"))
        assert {g["Name"] for g in body["Gauges"]} >= {"nomad.runtime.sys_bytes"}
        status, headers, text = await api.get("/v1/metrics?format=prometheus")
        assert status == 200
        assert headers["Content-Type"].startswith("text/plain; version=0.0.4")
        assert b'nomad_rpc_request{host="vm",method="x"} 1.0' in text


async def test_autopilot_health_is_429_when_unhealthy() -> None:
    health = recorded("agent", "autopilot-health")
    caller = FakeCaller(Operator__AutopilotHealth=json_answer(health))
    async with serving(caller) as api:
        assert (await api.get("/v1/operator/autopilot/health"))[0] == 200
        caller.replies["Operator.AutopilotHealth"] = json_answer({**health, "Healthy": False})
        status, _, body = await api.get("/v1/operator/autopilot/health")
        assert (status, json.loads(body)["Healthy"]) == (429, False)


@pytest.fixture
def ring() -> Any:
    root = logging.getLogger()
    before, level = root.handlers[:], root.level
    root.addHandler(logs.ring)
    root.setLevel(logging.INFO)
    logs.ring.lines.clear()
    yield
    root.handlers[:] = before
    root.setLevel(level)


@pytest.mark.usefixtures("ring")
async def test_the_monitor_sends_buffered_and_new_logs() -> None:
    log = logs.get("test.monitor")
    log.info("before the reader")
    async with serving() as api, api.session.get("/v1/agent/monitor?plain=true") as response:
        assert b"before the reader" in await response.content.readline()
        log.info("after it")
        await asyncio.to_thread(log.warning, "from a thread")
        seen = b""
        while b"from a thread" not in seen:
            seen += await response.content.readany()
        assert b"after it" in seen
    assert logs.ring.listeners == {}


@pytest.mark.usefixtures("ring")
async def test_the_framed_monitor_filters_by_level_and_sends_heartbeats() -> None:
    logs.get("test.monitor").info("too low")
    logs.get("test.monitor").error("high enough")
    async with serving() as api, api.session.get("/v1/agent/monitor?log_level=error") as response:
        frame = json.loads(await response.content.readuntil(b"}"))
        text = base64.b64decode(frame["Data"])
        assert b"high enough" in text
        assert b"too low" not in text
        assert await response.content.readuntil(b"}") == b"{}"


@pytest.mark.usefixtures("ring")
async def test_the_monitor_supports_lower_levels_json_and_source_locations() -> None:
    log = logs.get("test.monitor")
    log.debug("not made")
    path = "/v1/agent/monitor?plain=true&log_level=debug&log_json=true&log_include_location=true"
    async with serving() as api, api.session.get(path) as response:
        log.debug("made for the reader", fact=7)
        line: dict[str, Any] = {}
        while line.get("@message") != "made for the reader":
            line = json.loads(await response.content.readline())
        assert (line["@level"], line["fact"]) == ("debug", 7)
        assert line["@caller"].startswith("test_api_responses.py:")
    assert logging.getLogger().level == logging.INFO
    assert [line.text for line in logs.ring.lines if "for the reader" in line.text] == []


async def test_monitor_requests_for_other_agents_are_forwarded() -> None:
    replies = {"Client__Monitor": FakeStream([b"{}"]), "Operator__Monitor": FakeStream([b"{}"])}
    async with serving(FakeCaller(**replies)) as api:
        for query, method in (
            ("node_id=n9", "Client.Monitor"),
            ("server_id=s1", "Operator.Monitor"),
        ):
            status, _, body = await api.get(f"/v1/agent/monitor?{query}&log_level=warn")
            assert (status, body) == (200, b"{}")
            name, request = api.caller.calls[-1]
            assert (name, request.level) == (method, "warn")
        conflicting = await api.get("/v1/agent/monitor?node_id=a&server_id=b")
        assert conflicting[::2] == (400, b"Cannot target node and server simultaneously")
        bad = await api.get("/v1/agent/monitor?log_json=maybe")
        assert (
            bad[2]
            == b'Unknown option for log json: strconv.ParseBool: parsing "maybe": invalid syntax'
        )


@pytest.mark.parametrize(
    ("accepted", "packed"),
    [
        ("gzip;q=0", False),
        ("br, gzip ; Q=0.000, identity", False),
        ("deflate, gzip;q=0.001", True),
        ("br;q=0, GZIP", True),
    ],
)
async def test_gzip_with_the_weight_0_is_not_used(accepted: str, packed: bool) -> None:
    caller = FakeCaller(
        Status__Leader=json_answer("x"), Job__List=json_answer([]), Job__Get=NotFoundError("no")
    )
    async with serving(caller) as api:
        for path in ("/v1/status/leader", "/v1/jobs", "/v1/job/x"):
            _, headers, _ = await api.get(path, headers={"Accept-Encoding": accepted})
            assert ("Content-Encoding" in headers) == packed, path


class DebugNode(FakeLocal):
    """A node with enable_debug."""

    debug = True

    def profile(self, name: str) -> bytes:
        return b"process 7"


PROFILES = ["/v1/agent/pprof/goroutine", "/debug/pprof/goroutine"]


def profiling() -> FakeCaller:
    return FakeCaller(**{inspection.PROFILE.name: Answer(body=b"process 7")})


@pytest.mark.parametrize("path", PROFILES)
async def test_content_encoding_does_not_leak_between_profiles(path: str) -> None:
    async with serving(profiling(), DebugNode()) as api:
        _, _, body = await api.get(path, headers={"Accept-Encoding": "gzip"})
        assert gzip.decompress(body) == b"process 7"
        _, headers, body = await api.get(path)
        assert (headers.get("Content-Encoding"), body) == (None, b"process 7")


@pytest.mark.parametrize("path", PROFILES)
async def test_pretty_leaves_a_profile_unchanged(path: str) -> None:
    async with serving(profiling(), DebugNode()) as api:
        status, _, body = await api.get(f"{path}?pretty")
        assert (status, body) == (200, b"process 7")


@pytest.mark.parametrize(("present", "missing"), [("client", "server"), ("server", "client")])
async def test_health_is_500_when_the_node_lacks_a_requested_role(
    present: str, missing: str
) -> None:
    class OneRole(FakeLocal):
        async def health(self) -> Any:
            return msgspec.structs.replace(await super().health(), **{missing: None})

    async with serving(local=OneRole()) as api:
        status, _, body = await api.get(f"/v1/agent/health?type={missing}")
        assert status == 500
        assert json.loads(body) == {missing: {"ok": False, "message": f"{missing} not enabled"}}
        status, _, body = await api.get("/v1/agent/health")
        assert (status, list(json.loads(body))) == (200, [present])


@pytest.mark.parametrize("size", [20, 1000])
async def test_an_error_within_a_snapshot_ends_the_connection_and_is_not_in_the_file(
    size: int,
) -> None:
    head = json.dumps({"Index": 7, "Size": size, "Digest": "sha-256=x"}).encode()
    stream = FakeStream([head, b"part", NotFoundError("the server has gone")])
    async with serving(FakeCaller(**{operator.SNAPSHOT_SAVE.name: stream})) as api:
        reader, writer = await asyncio.open_connection(*api.host_port)
        writer.write(b"GET /v1/operator/snapshot HTTP/1.1\r\nHost: a\r\n\r\n")
        async with asyncio.timeout(5):
            sent = await reader.read()
        writer.close()
        assert sent.partition(b"\r\n\r\n")[2] == b"part"


async def test_an_internal_error_in_a_stream_closes_the_connection() -> None:
    class Defective(FakeStream):
        async def receive(self) -> bytes:
            chunk = await super().receive()
            if chunk is None:
                raise ZeroDivisionError
            return chunk

    async with serving(FakeCaller(**{events.STREAM.name: Defective([b"{}\n"])})) as api:
        reader, writer = await asyncio.open_connection(*api.host_port)
        writer.write(b"GET /v1/event/stream HTTP/1.1\r\nHost: a\r\n\r\n")
        async with asyncio.timeout(5):
            sent = await reader.read()
        writer.close()
        assert sent.partition(b"\r\n\r\n")[2] == b"3\r\n{}\n\r\n"


async def test_an_error_after_100_continue_gets_a_response() -> None:
    async with serving() as api:
        status, _, body = await api.request("PUT", "/v1/jobs", json={}, expect100=True)
        assert (status, body) == (400, b"Job must be specified")
