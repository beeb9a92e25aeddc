"""The checks on every Consul API request, with a real listener and fake servers."""

import asyncio
import contextlib
import dataclasses
import json
import random
import socket
from types import SimpleNamespace

import aiohttp
import pytest
from yarl import URL

from nomadpy.acl.missing_permission import service_refusal
from nomadpy.acl.permissions import EVERYTHING
from nomadpy.acl.principal import OPEN, Principal
from nomadpy.api import ApiConfig, ApiServer
from nomadpy.api.audit import AuditLog
from nomadpy.api.consul.app import MAX_BODY_BYTES, create_consul_app
from nomadpy.api.consul.context import ConsulApi, ConsulSettings, Workload
from nomadpy.api.consul.task_listeners import TaskListeners
from nomadpy.api.listener.request_parser import read_headers, split_write
from nomadpy.api.rate_limit import ClientLimit
from nomadpy.models.calls import AccessReply
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import NoLeaderError
from tests.support.api.serving import FakeCaller, FakeLocal, ServedApi, json_answer

pytestmark = pytest.mark.real_time

NODES, REGISTER = "/v1/catalog/nodes", "/v1/catalog/register"
PUT = b"PUT /v1/catalog/register HTTP/1.1\r\nHost: localhost\r\n"
SETTINGS = ConsulSettings(
    node_name="n1.example.com", datacenter="dc1", address="10.0.0.1", anonymous=frozenset()
)
ALICE = Principal(kind="token", rights=EVERYTHING, accessor_id="alice")


def guard_of(principals):
    async def authenticate(token):
        return principals.get(token)

    return SimpleNamespace(required=True, who=authenticate)


async def group_token():
    return "of-group"


CART = Workload(namespace="shop", token=group_token)


@contextlib.asynccontextmanager
async def serving(*, anonymous=("catalog:read",), **context):
    caller = FakeCaller(
        Catalog__Nodes=json_answer([], index=0, last_contact_ms=0),
        Catalog__Register=json_answer(True),
        ACL__Identify=AccessReply(found=False),
    )
    settings = dataclasses.replace(SETTINGS, anonymous=frozenset(anonymous))
    config = ApiConfig(addresses=("127.0.0.1:0",), max_body_bytes=MAX_BODY_BYTES)
    api = ConsulApi(caller=caller, local=FakeLocal(), config=config, settings=settings, **context)
    server = ApiServer(create_consul_app(api))
    await server.start()
    try:
        async with aiohttp.ClientSession(f"http://{server.addresses[0]}") as session:
            yield ServedApi(caller, api.local, server, session)
    finally:
        await server.stop()


@pytest.mark.parametrize(
    ("query", "headers"),
    [
        ("?token=secret", {"X-Consul-Token": "other"}),
        ("", {"X-Consul-Token": "secret", "Authorization": "Bearer other"}),
        ("", {"Authorization": "bearer secret"}),
    ],
)
async def test_a_token_is_taken_from_the_query_or_either_header(query, headers):
    async with serving(guard=guard_of({"secret": ALICE})) as api:
        assert (await api.request("PUT", REGISTER + query, headers=headers))[0] == 200
        assert api.caller.last.options.token == "secret"


async def test_an_unknown_token_is_rejected_even_on_a_tasks_listener():
    async with serving(guard=guard_of({}), workload=CART) as api:
        assert (await api.get(f"{NODES}?token=old"))[::2] == (403, b"ACL not found")


@pytest.mark.parametrize("guard", [None, guard_of({"x": OPEN, "a.b.c": OPEN})])
@pytest.mark.parametrize("token", ["", "x", "a.b.c"])
async def test_without_acls_a_made_up_token_does_not_permit_writes(guard, token):
    async with serving(guard=guard) as api:
        status, _, body = await api.request("PUT", f"{REGISTER}?token={token}")
        assert status == 403
        assert b"consul.anonymous_access" in body
        assert "Catalog.Register" not in dict(api.caller.calls)


async def test_the_operator_chooses_what_anonymous_callers_may_do():
    async with serving(anonymous=["catalog:write"]) as api:
        assert (await api.get(NODES))[0] == 403
        assert (await api.request("PUT", REGISTER))[0] == 200


async def test_a_tasks_listener_supplies_its_identity_and_namespace():
    async with serving(anonymous=(), workload=CART) as api:
        assert (await api.request("PUT", REGISTER))[0] == 200
        options = api.caller.last.options
        assert (options.token, options.namespace) == ("of-group", "shop")
        assert (await api.get(NODES, headers={"X-Consul-Namespace": "bank"}))[0] == 403
        assert (await api.request("PUT", "/v1/agent/maintenance?enable=true"))[0] == 403


async def test_listing_keys_without_the_trailing_slash_is_redirected():
    """https://github.com/vdloo/consul-kv/pull/19; the response is that of Consul 1.7.3."""
    async with serving() as api:
        status, headers, _ = await api.request("GET", "/v1/kv?keys")
        assert (status, headers["Location"]) == (301, "/v1/kv/?keys")
        assert (await api.request("DELETE", "/v1/kv?recurse"))[0] == 405


async def test_query_options_reach_the_servers_and_the_index_is_never_zero():
    async with serving() as api:
        query = "index=7&wait=1500ms&stale&ns=shop&dc=dc1&node-meta=a:1&node-meta=b:2"
        _, headers, _ = await api.get(f"{NODES}?{query}")
        options = api.caller.last.options
        assert (options.min_index, options.wait_ns) == (7, 1_500_000_000)
        assert (options.allow_stale, options.namespace) == (True, "shop")
        assert api.caller.last.flags == {"dc": "dc1", "node-meta": "a:1\nb:2"}
        assert headers["X-Consul-Index"] == "1"


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"Host": "rebound.example.net:8500"}, 403),
        ({"Host": "consul.example.net"}, 403),
        ({"Host": "rebound.example.net", "X-Consul-Token": "ignored-without-acls"}, 403),
        ({"Origin": "https://example.net"}, 403),
        ({"Origin": "null"}, 403),
        ({"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "script"}, 403),
        ({"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "document"}, 200),
        ({"Host": "consul.service.consul:8500"}, 200),
        ({"Host": "host.docker.internal:8500"}, 200),
        ({"Host": "N1.example.com"}, 200),
        ({"Host": "[::1]:8500"}, 200),
    ],
)
@pytest.mark.parametrize("workload", [None, CART])
async def test_web_pages_cannot_use_the_api_without_a_token(headers, status, workload):
    async with serving(workload=workload) as api:
        assert (await api.get(NODES, headers=headers))[0] == status


async def test_a_valid_token_permits_any_host_name():
    async with serving(guard=guard_of({"secret": ALICE})) as api:
        assert (await api.get(f"{NODES}?token=secret", headers={"Host": "a.example"}))[0] == 200


@pytest.mark.parametrize(
    ("path", "status", "text"),
    [
        (f"{NODES}?peer=west", 400, b"'peer' is not supported"),
        (f"{NODES}?partition=west", 400, b"partitions are not supported"),
        (f"{NODES}?ns=*", 400, b"single namespace"),
        ("/v1/agent/service/web?hash=1", 400, b"'hash' is not supported"),
        ("/v1/operator/keyring", 501, b"nomadpy operator"),
        ("/v1/health/ingress/web", 501, b"is not supported"),
        ("/v1/jobs", 404, b"is not supported"),
    ],
)
async def test_unsupported_input_is_rejected_by_name(path, status, text):
    async with serving() as api:
        actual_status, _, body = await api.get(path)
        assert (actual_status, text in body) == (status, True)
        assert not api.caller.calls


async def test_acl_routes_name_the_alternative_if_acls_are_enabled():
    async with serving(guard=guard_of({"secret": ALICE})) as api:
        status, _, body = await api.get("/v1/acl/tokens")
        assert (status, b"nomadpy acl" in body) == (501, True)


async def test_clients_recognize_a_missing_leader():
    async with serving() as api:
        api.caller.replies |= dict.fromkeys(("Catalog.Nodes", "Status.Leader"), NoLeaderError("x"))
        status, _, body = await api.get(NODES)
        assert (status, body[:17]) == (500, b"No cluster leader")
        assert (await api.get("/v1/status/leader"))[::2] == (200, b'""')


async def test_bodies_and_write_rates_are_limited():
    limit = ClientLimit(burst=2, per_s=0.001, what="writes")
    async with serving(workload=CART, writes=limit) as api:
        assert (await api.request("PUT", REGISTER))[0] == 200
        assert (await api.request("PUT", REGISTER, data=bytes(MAX_BODY_BYTES + 1)))[0] == 413
        assert (await api.request("PUT", REGISTER))[0] == 429
        assert (await api.get(NODES))[0] == 200


@pytest.mark.parametrize(
    ("framing", "is_fast"),
    [
        (b"Content-Length: 7\r\n\r\n{\r\n\r\n} ", True),
        (b"content-length: 7\r\n\r\n{\r\n\r\n} ", False),
        (b"Content-Length: 7\r\nConnection: close\r\n\r\n{\r\n\r\n} ", False),
        (b"Transfer-Encoding: chunked\r\n\r\n7\r\n{\r\n\r\n} \r\n0\r\n\r\n", False),
    ],
)
async def test_a_body_is_the_same_on_the_fast_path(framing, is_fast):
    async with serving(workload=CART) as api:
        reader, writer = await asyncio.open_connection(*api.host_port)
        with contextlib.closing(writer):
            writer.write(PUT + framing)
            assert (await reader.readuntil(b"true")).startswith(b"HTTP/1.1 200")
        assert api.caller.last.body == b"{\r\n\r\n} "
        assert is_plain_write(PUT + framing) == is_fast


@pytest.mark.parametrize(
    "framing",
    [
        b"\r\nContent-Length: 0\r\n\r\n",
        b"Content-Length: 3\r\n\r\nab",
        b"Content-Length: 1\r\n\r\naGET /v1/kv/b HTTP/1.1\r\n\r\n",
        b"Content-Length: +1\r\n\r\na",
        b"Content-Length: 1\r\nContent-Length: 1\r\n\r\na",
        b"Content-Length: 1\r\n 0\r\n\r\na",
        b"Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        b"Content-Length: 1\r\nContent-Encoding: gzip\r\n\r\na",
        b"Content-Length: 0\r\n",
    ],
)
def test_ambiguous_framing_is_left_to_aiohttp(framing):
    assert not is_plain_write(PUT + framing)


def is_plain_write(data):
    parts = split_write(data)
    return parts is not None and read_headers(parts[1]) is not None


async def test_a_blocking_query_ends_when_its_client_disconnects():
    async with serving() as api:
        started, finished = asyncio.Event(), asyncio.Event()

        async def block(_request):
            started.set()
            try:
                await asyncio.Event().wait()
            finally:
                finished.set()

        api.caller.replies["Catalog.Nodes"] = block
        query = asyncio.create_task(api.get(f"{NODES}?index=1"))
        await started.wait()
        query.cancel()
        await asyncio.wait_for(finished.wait(), 10)


async def test_a_task_cannot_exceed_its_connection_limit_from_other_addresses():
    def new_context():
        config = ApiConfig(addresses=(), max_connections_per_client=1)
        return ConsulApi(caller=FakeCaller(), local=FakeLocal(), config=config, settings=SETTINGS)

    listeners = TaskListeners(new_context, lambda: ("node", "secret"))
    listening = socket.create_server(("127.0.0.1", 0))
    await listeners.open("a1", "shop", listening)
    with contextlib.ExitStack() as connections:
        for source, status in (("127.0.0.1", b"404"), ("127.0.0.2", b"429")):
            reader, writer = await asyncio.open_connection(
                *listening.getsockname(), local_addr=(source, 0)
            )
            connections.callback(writer.close)
            if status == b"404":
                writer.write(b"GET /v1/nothing HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert status in await asyncio.wait_for(reader.readline(), 5)
    await listeners.stop()


async def test_the_audit_log_names_the_caller_but_not_the_token():
    lines, guard = [], guard_of({"secret": ALICE})
    log = AuditLog(
        SimpleNamespace(write=lines.append),
        (),
        guard.who,
        address="",
        enforced=True,
        clock=SystemClock(),
        entropy=SystemEntropy(),
    )
    async with serving(guard=guard, audit=log) as api:
        await api.get(f"{NODES}?token=secret&ns=shop")
    event = json.loads(lines[-1])["payload"]
    assert (event["auth"]["accessor_id"], event["request"]["namespace"]["id"]) == ("alice", "shop")
    assert b"secret" not in b"".join(lines)


async def test_random_queries_cause_no_internal_error():
    choose = random.Random(1).choice
    names = "index wait stale consistent dc ns token partition pretty filter node-meta %ff".split()
    values = ["", "0", "-1", "9" * 40, "1e9h", "%00", "%ff", "%0d%0a", "a.b.c", "%e2%82%ac", "*"]
    async with serving() as api:
        for _ in range(300):
            query = "&".join(f"{choose(names)}={choose(values)}" for _ in range(3))
            _, _, body = await api.get(URL(f"{NODES}?{query}", encoded=True))
            assert b"internal error" not in body, query


async def test_a_tasks_denied_requests_become_a_few_distinct_events():
    signed = SimpleNamespace(identities=[SimpleNamespace(jwt="of-group")])
    caller, events = FakeCaller(Alloc__SignIdentities=signed), []
    api = ConsulApi(
        caller=caller, local=FakeLocal(), config=ApiConfig(addresses=()), settings=SETTINGS
    )
    listeners = TaskListeners(lambda: api, lambda: ("node", "secret"))
    listening = socket.create_server(("127.0.0.1", 0))
    await listeners.open("a1", "shop", listening, events.append)
    async with aiohttp.ClientSession(f"http://127.0.0.1:{listening.getsockname()[1]}") as session:
        for name in "aabcd":
            caller.replies["Catalog.Register"] = service_refusal("shop", name)
            async with session.put(REGISTER) as response:
                assert response.status == 403
    await listeners.stop()
    assert [event.split('"')[1] for event in events] == ["a", "b", "c"]
