"""/v1/event/stream: recorded output, errors and server-sent events."""

import pytest

from nomadpy.runtime.errors import ConnectionLostError, EventsGoneError, PermissionDeniedError
from tests.support.api.serving import FakeCaller, FakeStream, serving

FRAME = b'{"Index":7,"Events":[{"Topic":"Job","Key":"web","Index":7}]}\n'


async def test_lines_are_forwarded_as_uncompressed_json() -> None:
    stream = FakeStream([b"{}\n", FRAME])
    async with serving(FakeCaller(Event__Stream=stream)) as api:
        status, headers, body = await api.get(
            "/v1/event/stream", headers={"Accept-Encoding": "gzip"}
        )
        assert (status, body) == (200, b"{}\n" + FRAME)
        assert headers["Content-Type"] == "application/json"
        assert "Content-Encoding" not in headers
        assert api.caller.last.topics == {"*": ["*"]}
        assert (api.caller.last.index, api.caller.last.options.namespace) == (0, "default")
        assert stream.left


async def test_a_stream_ends_cleanly_when_the_agent_stops() -> None:
    async with (
        serving(FakeCaller(Event__Stream=FakeStream([FRAME], echo=True))) as api,
        api.session.get("/v1/event/stream") as response,
    ):
        assert await response.content.readline() == FRAME
        await api.server.stop()
        assert await response.read() == b""


async def test_topics_index_namespace_and_token_are_forwarded() -> None:
    async with serving(FakeCaller(Event__Stream=FakeStream([b"{}\n"]))) as api:
        query = "topic=Job:web&topic=Job:api&topic=Node&index=12&namespace=red"
        await api.get(f"/v1/event/stream?{query}", headers={"X-Nomad-Token": "t"})
        request = api.caller.last
        assert request.topics == {"Job": ["web", "api"], "Node": ["*"]}
        assert (request.index, request.options.namespace, request.options.token) == (12, "red", "t")


@pytest.mark.parametrize(
    ("query", "text"),
    [
        (
            "topic=a:b:c",
            "Invalid topic query: error parsing topics: Invalid key value pair for topic, topic: a:b:c",
        ),
        ("topic=job", 'Invalid topic query: there is no topic "job"; use * or one of ACLAuth'),
        ("index=x", 'Unable to parse index: strconv.Atoi: parsing "x": invalid syntax'),
        ("index=-1", 'Unable to parse index: strconv.Atoi: parsing "-1": value out of range'),
        (f"index={1 << 64}", "Unable to parse index: "),
    ],
)
async def test_a_bad_query_is_rejected(query: str, text: str) -> None:
    async with serving() as api:
        status, _, body = await api.get(f"/v1/event/stream?{query}")
        assert status == 400
        assert body.decode().startswith(text)


async def test_early_errors_set_the_status_and_later_ones_get_their_own_line() -> None:
    async with serving(FakeCaller(Event__Stream=FakeStream([PermissionDeniedError()]))) as api:
        assert (await api.get("/v1/event/stream"))[::2] == (403, b"Permission denied")
        for before, separator in ((b"{}\n", b""), (b'{"Index":7,', b"\n")):
            api.caller.replies["Event.Stream"] = FakeStream([before, EventsGoneError("too\nslow")])
            status, _, body = await api.get("/v1/event/stream")
            assert (status, body) == (200, before + separator + b"too slow\n")
        # Readers reconnect automatically when a connection breaks.
        api.caller.replies["Event.Stream"] = FakeStream([b"{}\n", ConnectionLostError("gone")])
        assert (await api.get("/v1/event/stream"))[2] == b"{}\n"


async def test_server_sent_events_resume_after_the_last_event() -> None:
    stream = FakeStream([b"{}\n", FRAME + FRAME[:20], FRAME[20:], EventsGoneError("too slow")])
    headers = {"Accept": "text/event-stream", "Last-Event-ID": "6"}
    async with serving(FakeCaller(Event__Stream=stream)) as api:
        status, response_headers, body = await api.get("/v1/event/stream?index=3", headers=headers)
        assert (status, response_headers["Content-Type"]) == (200, "text/event-stream")
        event = b"id: 7\ndata: " + FRAME + b"\n"
        assert body == b": {}\n\n" + event + event + b"event: end\ndata: too slow\n\n"
        assert api.caller.last.index == 7
        headers["Last-Event-ID"] = "x"
        assert (await api.get("/v1/event/stream", headers=headers))[0] == 400
