"""The exec websocket: both directions, handshake, and how it ends."""

import asyncio
import json
from urllib.parse import quote

import aiohttp
import pytest

from nomadpy.rpc.streams import stream_is_over
from nomadpy.runtime.errors import NomadError, NotFoundError, PermissionDeniedError
from tests.support.api.serving import FakeCaller, FakeStream, serving

pytestmark = pytest.mark.real_time

COMMAND = quote(json.dumps(["/bin/sh", "-c", "ls"]))
PATH = f"/v1/client/allocation/a1/exec?task=t&tty=true&command={COMMAND}"


async def test_frames_pass_both_ways_and_the_end_is_a_normal_close() -> None:
    stream = FakeStream([], echo=True)
    async with serving(FakeCaller(ClientAlloc__Exec=stream)) as api:
        async with api.session.ws_connect(PATH) as socket:
            await socket.send_str('{"stdin":{"data":"bHM="}}')
            assert await socket.receive_str() == '{"stdin":{"data":"bHM="}}'
            await socket.send_str('{"stdin":{"close":true}}')
            end = await socket.receive()
            assert end.type is aiohttp.WSMsgType.CLOSE
            assert socket.close_code == 1000
        call = api.caller.last
        assert (call.alloc_id, call.task, call.tty) == ("a1", "t", True)
        assert call.command == ["/bin/sh", "-c", "ls"]
        assert stream.left


async def test_the_handshake_message_carries_the_token() -> None:
    stream = FakeStream([b'{"exited":true,"result":{"exit_code":3}}'])
    async with serving(FakeCaller(ClientAlloc__Exec=stream)) as api:
        async with api.session.ws_connect(PATH + "&ws_handshake=true") as socket:
            await socket.send_str('{"version":1,"auth_token":"secret"}')
            assert json.loads(await socket.receive_str())["result"] == {"exit_code": 3}
            await socket.receive()
        assert api.caller.last.token == "secret"


@pytest.mark.parametrize("hello", ["nonsense", '{"version":2}', "[]"])
async def test_a_bad_handshake_is_rejected(hello: str) -> None:
    async with (
        serving() as api,
        api.session.ws_connect(PATH + "&ws_handshake=true") as socket,
    ):
        await socket.send_str(hello)
        await socket.receive()
        assert socket.close_code == 1008
        assert api.caller.calls == []


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (NomadError("boom"), 1011),
        (NotFoundError("alloc not found"), 1008),
        (PermissionDeniedError(), 1008),
        (NomadError("é" * 200), 1011),
    ],
)
async def test_an_error_is_a_close_frame(error: NomadError, code: int) -> None:
    async with (
        serving(FakeCaller(ClientAlloc__Exec=error)) as api,
        api.session.ws_connect(PATH) as socket,
    ):
        end = await socket.receive()
        assert (socket.close_code, end.extra) == (
            code,
            error.message[: 61 if "é" in error.message else None],
        )


async def test_a_disconnect_closes_the_stream() -> None:
    stream = FakeStream([], echo=True)
    async with serving(FakeCaller(ClientAlloc__Exec=stream)) as api:
        async with api.session.ws_connect(PATH) as socket:
            await socket.send_str("{}")
            await socket.receive_str()
        for _ in range(100):
            if stream.left:
                break
            await asyncio.sleep(0.02)
        assert stream.left


@pytest.mark.parametrize(
    ("path", "status"),
    [
        ("/v1/client/allocation/a1/exec?task=t", 400),
        ("/v1/client/allocation/a1/exec?task=t&command=ls", 400),
        ("/v1/client/allocation/a1/exec?task=t&command=%5B%5D", 400),
        (PATH + "&ws_handshake=perhaps", 400),
        (PATH, 400),
    ],
)
async def test_a_bad_request_is_rejected_before_the_upgrade(path: str, status: int) -> None:
    async with serving() as api:
        assert (await api.get(path))[0] == status


async def test_cross_origin_exec_is_rejected() -> None:
    async with serving() as api:
        with pytest.raises(aiohttp.WSServerHandshakeError) as caught:
            await api.session.ws_connect(PATH, headers={"Origin": "http://evil.example"})
        assert caught.value.status == 403
        host, port = api.host_port
        api.caller.replies["ClientAlloc.Exec"] = FakeStream([])
        async with api.session.ws_connect(PATH, origin=f"http://{host}:{port}") as socket:
            await socket.receive()
            assert socket.close_code == 1000


async def test_input_after_exit_does_not_truncate_the_output() -> None:
    class ClosedStream(FakeStream):
        async def send(self, chunk: bytes) -> None:
            asyncio.get_running_loop().call_later(0.05, self.push, b"rest")
            raise stream_is_over()

    async with (
        serving(FakeCaller(ClientAlloc__Exec=ClosedStream([], echo=True))) as api,
        api.session.ws_connect(PATH) as socket,
    ):
        await socket.send_str("{}")
        assert await socket.receive_str() == "rest"


async def test_a_disconnect_during_output_logs_no_error(
    caplog: pytest.LogCaptureFixture,
) -> None:
    stream = FakeStream([b"x" * 60_000] * 2_000)
    async with serving(FakeCaller(ClientAlloc__Exec=stream)) as api:
        socket = await api.session.ws_connect(PATH)
        await socket.receive_str()
        socket._response.close()
        async with asyncio.timeout(5):
            while not stream.left:
                await asyncio.sleep(0.02)
    assert [record.message for record in caplog.records if record.levelname == "ERROR"] == []


async def test_a_command_that_takes_no_input_for_a_while_keeps_its_session(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("nomadpy.api.routes.exec.PING_S", 0.05)
    monkeypatch.setattr("nomadpy.api.routes.exec._SILENT_PINGS", 10)

    class BusyStream(FakeStream):
        async def send(self, chunk: bytes) -> None:
            await asyncio.Event().wait()

    stream = BusyStream([], echo=True)
    async with (
        serving(FakeCaller(ClientAlloc__Exec=stream)) as api,
        api.session.ws_connect(PATH, autoping=False) as socket,
    ):
        # Pongs would queue behind the input that the command has not read.
        await socket.send_str('{"stdin":{"data":"bHM="}}')
        for _ in range(14):
            assert (await socket.receive()).type is aiohttp.WSMsgType.PING
        stream.push(b"done")
        stream.end()
        seen = [message.data async for message in socket]
        assert "done" in seen
        assert socket.close_code == 1000


@pytest.mark.parametrize("responds", [True, False])
async def test_a_quiet_client_keeps_its_session_only_if_it_answers_pings(
    responds: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nomadpy.api.routes.exec.PING_S", 0.05)
    monkeypatch.setattr("nomadpy.api.routes.exec._SILENT_PINGS", 10)
    stream = FakeStream([], echo=True)
    async with (
        serving(FakeCaller(ClientAlloc__Exec=stream)) as api,
        api.session.ws_connect(PATH, autoping=False) as socket,
    ):
        pings = 0
        while pings < 14 and (await socket.receive()).type is aiohttp.WSMsgType.PING:
            pings += 1
            if responds:
                await socket.pong()
        assert (pings == 14) is responds
        assert socket.close_code != 1000
