"""Small writes bypass aiohttp, and must reach the servers and be answered exactly as through it."""

import msgspec
import pytest

from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from tests.api.listener.test_connections import server
from tests.support.api.serving import FakeCaller

pytestmark = pytest.mark.real_time

ITEMS = b'{"Items": {"a": "b"}}'
JOB = b'{"Job": {"ID": "web"}}'


class EchoCaller(FakeCaller):
    async def call(self, method, request, **_):
        body = msgspec.json.encode([method.name, request])
        kind = calls.VariableReply if isinstance(request, calls.VariableApply) else Answer
        return kind(body=body, index=9)


def write(line, body, *fields):
    lines = [f"{line} HTTP/1.1", "Host: a", f"Content-Length: {len(body)}", *fields]
    return ("\r\n".join(lines) + "\r\n\r\n").encode() + body


@pytest.mark.parametrize(
    ("data", "status", "is_fast"),
    [
        (write("PUT /v1/var/a/b", ITEMS), 200, True),
        (write("POST /v1/var/a?cas=3&namespace=x", ITEMS, "X-Nomad-Token: t"), 200, True),
        (write("PUT /v1/var/a", ITEMS, "Accept-Encoding: gzip"), 200, True),
        (write("PUT /v1/var/a", b""), 400, True),
        (write("PUT /v1/var/a", b"{"), 400, True),
        (write("POST /v1/jobs", JOB), 200, True),
        (write("PUT /v1/job/web", b"\xef\xbb\xbf" + JOB), 200, True),
        (write("PUT /v1/job/web/periodic/force", b""), 200, True),
        (write("PUT /v1/job/web/summary", b""), 405, True),
        (write("PUT /v1/jobs?idempotency_token=once", JOB), 200, False),
        (write("PUT /v1/var/a", ITEMS, "Origin: http://elsewhere"), 403, False),
        (write("PUT /v1/var/a", ITEMS + b" " * 100), 413, False),
        (write("PUT /v1/system/gc", b""), 200, False),
    ],
)
async def test_a_write_gets_the_same_answer_with_and_without_aiohttp(data, status, is_fast):
    async with server(EchoCaller(), max_body_bytes=100) as api:
        assert (api.entry.plain_write(data, "127.0.0.1") is not None) == is_fast
        responses = []
        for _ in range(2):
            client = await api.connect()
            responses.append(await client.exchange(data))
            client.writer.close()
            api.entry.plain_write = lambda *_: None
        assert responses[0] == responses[1]
        assert responses[0].startswith(b"HTTP/1.1 %d" % status)
