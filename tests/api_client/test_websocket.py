"""`alloc exec` against the real HTTP API, over each transport."""

import asyncio
import base64
import contextlib
import json
import ssl
import subprocess
import sys
import time

import pytest
from aiohttp import web

from nomadpy.api.routes import exec as exec_route
from nomadpy.api_client.websocket import MAX_MESSAGE_BYTES
from nomadpy.pki.issuing import write_ca, write_certificate
from tests.support.api.serving import FakeCaller, FakeStream, json_answer, serving
from tests.support.cli.faking import recorded

pytestmark = pytest.mark.real_time

ALLOC = recorded("allocations", "read")
EXITED = b'{"exited":true,"result":{"exit_code":7}}'


def output(data):
    return json.dumps({"stdout": {"data": base64.b64encode(data).decode()}}).encode()


@contextlib.asynccontextmanager
async def session(stream, *flags, scheme="http://", **config):
    caller = FakeCaller(
        Alloc__List=json_answer(recorded("allocations", "list")),
        Alloc__Get=json_answer(ALLOC),
        ClientAlloc__Exec=stream,
    )
    async with serving(caller, **config) as api, asyncio.timeout(120):
        address = f"-address={scheme}{api.server.addresses[-1]}"
        words = ["-m", "nomadpy", "alloc", "exec", address, *flags, ALLOC["ID"], "cat"]
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        process = await asyncio.create_subprocess_exec(sys.executable, *words, **pipes)
        try:
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.communicate()


def over_mutual_tls(stream, directory):
    ca, ca_key = write_ca(directory, now_ns=time.time_ns())
    server, cli = (
        write_certificate(directory, ca, ca_key, role, now_ns=time.time_ns())
        for role in ("server", "cli")
    )
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=ca)
    context.load_cert_chain(*server)
    context.verify_mode = ssl.CERT_REQUIRED
    flags = f"-ca-cert={ca}", f"-client-cert={cli[0]}", f"-client-key={cli[1]}"
    return session(stream, *flags, scheme="https://", tls=context)


def over_unix_socket(stream, directory):
    return session(stream, scheme="", addresses=("127.0.0.1:0", f"unix://{directory}/s"))


@pytest.mark.parametrize("connect", [over_mutual_tls, over_unix_socket])
async def test_large_and_small_messages_arrive_in_order(connect, tmp_path_factory):
    parts = [bytes(range(256)) * 1000, *(b"%d," % number for number in range(500))]
    stream = FakeStream([*map(output, parts), EXITED])
    async with connect(stream, tmp_path_factory.mktemp("ws")) as process:
        assert await process.communicate() == (b"".join(parts), b"")
        assert process.returncode == 7


async def test_input_is_forwarded_after_a_ping(monkeypatch):
    pings, ping = asyncio.Queue(), web.WebSocketResponse.ping

    async def record_ping(socket):
        await ping(socket)
        pings.put_nowait(None)

    monkeypatch.setattr(web.WebSocketResponse, "ping", record_ping)
    monkeypatch.setattr(exec_route, "PING_S", 0.01)
    monkeypatch.setattr(exec_route, "_SILENT_PINGS", 100_000)
    stream = FakeStream([output(b"$ ")], echo=True)
    async with session(stream) as process:
        await process.stdout.readexactly(2)
        for _ in range(pings.qsize() + 5):
            await pings.get()
        process.stdin.write(b"ls\n")
        while not any(b"bHMK" in message for message in stream.sent):
            await asyncio.sleep(0.01)


async def test_a_message_over_the_limit_is_an_error():
    async with session(FakeStream([output(bytes(MAX_MESSAGE_BYTES)), EXITED])) as process:
        out, error = await process.communicate()
        assert (process.returncode, out) == (1, b"")
        assert f"exceeds limit of {MAX_MESSAGE_BYTES} bytes" in error.decode()


def test_the_library_is_not_imported_until_a_session_starts():
    script = (
        "import sys, nomadpy.cli.commands.alloc.exec, nomadpy.mapreduce.session\n"
        "print('websockets' in sys.modules)"
    )
    assert subprocess.check_output([sys.executable, "-c", script]) == b"False\n"
