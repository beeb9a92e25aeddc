"""Middleware in a real HAProxy."""

import asyncio
import base64
import contextlib
import hashlib
import random
import ssl
import subprocess
import time

import bcrypt
import pytest

from nomadpy.agent.ingress.configuration import Site, configuration
from nomadpy.agent.ingress.haproxy import Haproxy, find_program
from nomadpy.agent.ingress.middleware import MiddlewareRules
from nomadpy.agent.ingress.settings import IngressSettings
from nomadpy.demo.cluster import free_ports
from nomadpy.jobspec.validation.middleware import middleware_errors
from nomadpy.models.network.middleware import (
    BasicAuth,
    Cors,
    ErrorPage,
    ForwardAuth,
    Hsts,
    Maintenance,
    Middleware,
    RateLimit,
    Redirect,
    Rewrite,
)
from nomadpy.models.nodes.proxy import ProxiedService
from nomadpy.server.networking.ingress.tags import traefik_routes
from tests.support.agent.ingress_world import HOST, ingress_node, instance_at, route
from tests.support.mutations import mutations
from tests.support.waiting import until

pytestmark = pytest.mark.real_time

URL = f"http://{HOST}"
SESSION = ("-b", "session=ada")
LOGIN = Middleware(
    forward_auth=ForwardAuth(
        service="auth", response_headers=["Remote-User", "Remote-Groups", "X-Seen"]
    )
)
SPECIAL_CHARACTERS = "a \"b\" 'c' \\ # $PATH ${PATH} %[src] 100%  é { if }"


@contextlib.asynccontextmanager
async def serving(directory, *blocks, **settings):
    assert not list(middleware_errors(blocks))
    async with ingress_node(directory, **settings) as node:
        await node.serve(route("web", await node.instance("web"), middleware=blocks))
        yield node


def protected(app, *auth, **fields):
    return route("admin", app, middleware=(LOGIN,), auth_instances=(("auth", auth),), **fields)


async def test_forward_auth_decides_each_request_and_fails_closed(tmp_path):
    async with ingress_node(tmp_path) as node:
        app, auth = await node.instance("app"), await node.auth_service()
        await node.serve(protected(app, auth))
        anonymous, rejected = await node.get(URL), await node.get(URL, "-b", "session=eve")
        assert (anonymous.status, anonymous.headers["set-cookie"]) == (302, ["a=1", "b=2"])
        assert (rejected.status, rejected.text) == (403, "not allowed")
        forged = (
            "-HRemote-User: root",
            "-HRemote_Groups: admins",
            "-HX-Forwarded-Uri: /",
            f"-HHost: {HOST}.:80",
        )
        seen = (
            await node.get(
                f"{URL}/a?b", *SESSION, *forged, "--data-binary", "@-", stdin=bytes(500_000)
            )
        ).seen
        assert (seen["size"], seen["headers"]["remote-user"]) == (500_000, ["ada"])
        assert seen["headers"]["x-seen"] == [f"/ POST http {HOST}:80 /a?b 127.0.0.1"]
        assert not {"remote_groups", "x-private"} & seen["headers"].keys()
        assert await node.responds(URL, *SESSION, f"-HHost: {HOST}:1@b.example.org") == 400

        worker = await node.haproxy.api.worker()
        for instances, status in (
            ([], 503),
            ([auth], 200),
            ([instance_at("dead", *free_ports(1))], 503),
        ):
            await node.serve(protected(app, *instances))

            async def applied(status=status):
                return await node.responds(URL, *SESSION) == status

            await until(applied)
        assert await node.haproxy.api.worker() == worker


async def test_a_public_route_cannot_bypass_a_protected_one(tmp_path):
    async with ingress_node(tmp_path) as node:
        app = await node.instance("app")
        await node.serve(
            protected(app, await node.auth_service(), prefixes=(f"{HOST}/admin/",), jobs=("app",)),
            route("web", app, prefixes=(f"{HOST}/", f"{HOST}/admin/ping/?"), jobs=("app",)),
            route("closed", app, prefixes=(f"{HOST}/closed/",), is_closed=True),
        )
        disguised = (
            "//admin /%61dmin /x/../admin /./admin /admin%2Fx /admin;x /ADMIN //closed".split()
        )
        expected = dict.fromkeys(disguised, 400) | {
            "/admin": 302,
            "/admin/ping/x": 302,
            "/closed": 503,
        }
        expected |= dict.fromkeys(("/", "/admins", "/a//b%20c", "/admin/ping?x"), 200)
        assert {path: await node.responds(URL + path) for path in expected} == expected
        assert "remote-user" not in (await node.get(URL, "-HRemote-User: root")).seen["headers"]


async def test_large_headers_pass_in_both_directions(tmp_path):
    async with ingress_node(tmp_path) as node:
        await node.serve(
            protected(await node.instance("app"), await node.auth_service(), max_body_mb=1)
        )
        await node.certify(HOST)
        cookie = "session=ada; big=" + "x" * 30_000
        for version in ("--http1.1", "--http2"):
            reply = await node.get(f"https://{HOST}/?pad=30000", version, f"-HCookie: {cookie}")
            assert reply.seen["headers"]["cookie"] == [cookie]
            assert len(reply.headers["x-padding"][0]) == 30_000


def htpasswd_hashes(password):
    return {
        "bcrypt": bcrypt.hashpw(password.encode(), bcrypt.gensalt(4))
        .decode()
        .replace("$2b", "$2y"),
        "sha": "{SHA}" + base64.b64encode(hashlib.sha1(password.encode()).digest()).decode(),
        **{
            kind: subprocess.check_output(
                ["openssl", "passwd", f"-{kind}", password], text=True
            ).strip()
            for kind in ("apr1", "1")
        },
    }


async def test_basic_auth_accepts_the_hashes_of_htpasswd(tmp_path):
    password = "correct: horse battery é"
    hashes = htpasswd_hashes(password)
    auth = BasicAuth(
        users=list(map(":".join, hashes.items())), realm="50% staff", user_header="X-User"
    )
    async with serving(tmp_path, Middleware(basic_auth=auth)) as node:
        assert (await node.get(URL)).headers["www-authenticate"] == ['Basic realm="50% staff"']
        for user in hashes:
            headers = (await node.get(URL, "-u", f"{user}:{password}")).seen["headers"]
            assert (headers["x-user"], "authorization" in headers) == ([user], False)
            assert await node.responds(URL, "-u", f"{user}:wrong") == 401
        assert await node.responds(URL, "-u", f"nobody:{password}") == 401


async def test_wrong_passwords_are_throttled_without_locking_out_a_logged_in_user(tmp_path):
    auth = BasicAuth(users=["ada:" + bcrypt.hashpw(b"right", bcrypt.gensalt(10)).decode()])
    async with serving(tmp_path, Middleware(basic_auth=auth)) as node:
        assert await node.responds(URL, "-u", "ada:right") == 200

        async def throttled():
            return await node.responds(URL, "-u", "ada:wrong") == 429

        await until(throttled)
        assert await node.responds(URL, "-u", "ada:right") == 200


async def test_address_rules_use_the_client_behind_a_trusted_proxy(tmp_path):
    block = Middleware(
        allow=["192.0.2.0/24", "2001:db8::/32"],
        rate_limit=RateLimit(requests=2, period=3600 * 10**9),
        maintenance=Maintenance(body=SPECIAL_CHARACTERS, allow=["192.0.2.1", "2001:db8::/32"]),
    )
    async with serving(tmp_path, block, trusted_proxies=("127.0.0.1/32",)) as node:

        async def get(client, *options):
            return await node.get(URL, f"-HX-Forwarded-For: {client}", *options)

        assert (await get("192.0.2.1", "--interface", "127.0.0.2")).status == 403
        assert (await get("192.0.2.1, 198.51.100.1")).status == 403
        assert [(await get("192.0.2.1")).status for _ in range(3)] == [200, 200, 429]
        assert [(await get(f"2001:db8::{host}")).status for host in (1, 2, 3)] == [200, 200, 429]
        assert (await get("192.0.2.1")).headers["retry-after"] == ["1800"]
        page = await get("192.0.2.2")
        assert (page.status, page.text.strip()) == (503, SPECIAL_CHARACTERS)


async def test_requests_and_responses_are_edited_and_text_stays_text(tmp_path):
    block = Middleware(
        redirect_www=True,
        cors=Cors(origins=["https://b.example.org"], methods=["PUT"]),
        rewrite=Rewrite(regex=r"^/u/(\d+)", replacement="/users/${1}0%20"),
        request_headers={"X-Text": SPECIAL_CHARACTERS, "User-Agent": ""},
        response_headers={"X-Text": "100% %[src]", "Server": ""},
        hsts=Hsts(),
        compress=True,
        error_page=[ErrorPage(status=[404, 503], body=SPECIAL_CHARACTERS)],
    )
    async with ingress_node(tmp_path) as node:
        (tmp_path / "app.pem").write_text(node.pem("app"))
        tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        tls.load_cert_chain(tmp_path / "app.pem")
        app = await node.instance("app", tls=tls)
        await node.serve(
            route(
                "web",
                app,
                prefixes=(f"{HOST}/api/", f"www.{HOST}/api/"),
                middleware=(block,),
                strip_path=True,
                https=True,
            ),
            route("down", middleware=(block,), source="traefik"),
        )
        await node.certify(HOST)
        reply = await node.get(f"https://{HOST}/api/u/7/x?y", "--compressed")
        assert (reply.seen["path"], reply.seen["headers"]["x-text"]) == (
            "/users/70%20/x?y",
            [SPECIAL_CHARACTERS],
        )
        assert not {"user-agent", "server"} & {*reply.seen["headers"], *reply.headers}
        names = ("x-text", "strict-transport-security", "content-encoding")
        assert [reply.headers[name][0] for name in names] == [
            "100% %[src]",
            "max-age=31536000",
            "gzip",
        ]
        moved = await node.get(f"http://www.{HOST}/api/a?b")
        assert (moved.status, moved.headers["location"]) == (301, [f"{URL}/api/a?b"])
        for origin, allowed in (("https://b.example.org", True), ("https://c.example.org", False)):
            reply = await node.get(
                f"{URL}/api",
                "-XOPTIONS",
                f"-HOrigin: {origin}",
                "-HAccess-Control-Request-Method: PUT",
            )
            assert reply.headers["access-control-allow-methods"] == ["PUT"]
            assert ("access-control-allow-origin" in reply.headers) == allowed
        for path, status in (("/api?status=404", 404), ("/", 503)):
            page = await node.get(URL + path)
            assert (page.status, page.text.strip()) == (status, SPECIAL_CHARACTERS)


def test_haproxy_accepts_all_middleware_that_passes_validation(tmp_path):
    rng = random.Random(1)
    pieces = [
        *"ab1-.:=^$*+?|()[]{}\\,%#'\" /\n\0é",
        "if",
        "[^",
        "(?:",
        "(?i)",
        "{2,}",
        r"\d",
        "$1",
        "%[",
        "(a)",
        "[a-",
        ".]",
    ]
    builders = [
        lambda text: Middleware(redirect=Redirect(regex=text, replacement="/")),
        lambda text: Middleware(rewrite=Rewrite(regex=f"[{text}]", replacement="/")),
        lambda text: Middleware(rewrite=Rewrite(regex="(a)", replacement=text)),
        lambda text: Middleware(request_headers={text: ""}, response_headers={text: text}),
        lambda text: Middleware(request_headers={"a": text}, maintenance=Maintenance(body=text)),
        lambda text: Middleware(strip_prefixes=[f"/{text}"], add_prefix=f"/{text}"),
        lambda text: Middleware(forward_auth=ForwardAuth(service="a", path=f"/{text}")),
        lambda text: Middleware(forward_auth=ForwardAuth(service="a", response_headers=[text])),
        lambda text: Middleware(
            basic_auth=BasicAuth(users=[f"{text}:$2y$04${'a' * 53}"], realm=text)
        ),
        lambda text: Middleware(cors=Cors(origins=[f"a://{text}"], methods=[text])),
        lambda text: Middleware(allow=[f"::{text}"]),
    ]
    blocks = [
        rng.choice(builders)("".join(rng.choices(pieces, k=rng.randint(0, 5)))) for _ in range(4000)
    ]
    blocks += [
        Middleware(error_page=[ErrorPage(status=list(range(first, first + 50)), body="x" * 15_000)])
        for first in range(400, 600, 50)
    ]
    blocks.append(Middleware(response_headers={"a": "%" * 7900}))
    valid = [block for block in dict.fromkeys(blocks) if not list(middleware_errors([block]))]
    assert len(valid) > 500
    routes = [
        route(f"s{number}", prefixes=(f"s{number}.org/",), middleware=(block,))
        for number, block in enumerate(valid)
    ]
    program, site = find_program(""), Site(routes=routes, http=[("127.0.0.1", 1)])
    Haproxy(tmp_path).install(
        program, configuration(site, IngressSettings(max_header_kb=16), program.host), check=True
    )


def test_a_haproxy_without_lua_gets_no_instances_for_routes_with_middleware():
    app = instance_at("app", 1)
    site = Site(routes=[protected(app), route("other", app, prefixes=("b.org/",))])
    config = configuration(
        site, IngressSettings(), find_program("").host._replace(supports_middleware=False)
    )
    assert [backend for backend, _ in config.servers] == ["route:default:other:0"]
    assert ("lua" in config.text, config.text.count("server builtin")) == (False, 1)


def test_long_timeouts_of_tags_and_host_names_do_not_apply_to_other_clients():
    tags = [
        "traefik.enable=true",
        "traefik.http.routers.a.rule=Host(`a.org`)",
        "traefik.http.services.a.loadbalancer.server.scheme=h2c",
    ]
    named = ProxiedService(namespace="default", name="b", host_names=["b.org"])
    site = Site(
        routes=traefik_routes(tags), named=[named], terminates_named=True, https=[("127.0.0.1", 1)]
    )
    text = configuration(site, IngressSettings(), find_program("").host).text
    sections = dict(section.split("\n", 1) for section in text.split("\n\n")[1:])
    assert "timeout server 86400000" in text
    assert "timeout client 60000" in sections["frontend web"]
    assert "timeout client 24d" in sections["frontend named"]
    assert "use_backend stage:named" in sections["frontend tls-port"]


def test_many_protected_paths_on_one_host_are_not_compared_pairwise():
    """That would take minutes."""
    app = instance_at("app", 1)
    routes = [
        protected(app, prefixes=tuple(f"{HOST}/{number}/{page}/" for page in range(50)))
        for number in range(2000)
    ]
    rules = MiddlewareRules(routes, "".join, (), "")
    started_s = time.thread_time()
    for entry in routes:
        assert not list(rules._disguised_paths(entry))
        assert time.thread_time() - started_s < 20


@pytest.mark.parametrize(
    "body",
    [
        pytest.param("Content-Length: 2\r\n\r\nno", marks=[pytest.mark.slow, pytest.mark.long]),
        "Transfer-Encoding: chunked\r\n\r\n1\r\nn\r\n1;a\r\no\r\n0\r\n\r\n",
        pytest.param("\r\nno", marks=[pytest.mark.slow, pytest.mark.long]),
    ],
    ids=["length", "chunked", "until-close"],
)
async def test_a_malformed_denial_from_the_auth_service_never_grants_access(tmp_path, body):
    denial = f"HTTP/1.1 401 No\r\nConnection: close\r\nSet-Cookie: a=1\r\n{body}"
    responses = [
        denial,
        f"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n{denial}",
        *mutations(denial),
        *(denial[:end] for end in range(0, len(denial), 3)),
        "HTTP/1.1 204 Yes\r\n\r\n",
    ]

    async def respond(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError):
            number = (await reader.readuntil(b"\r\n\r\n")).partition(b"/?")[2].split()[0]
            writer.write(responses[int(number)].encode())

    async with (
        ingress_node(tmp_path) as node,
        await asyncio.start_server(respond, "127.0.0.1", 0) as server,
    ):
        auth = instance_at("auth", server.sockets[0].getsockname()[1])
        await node.serve(protected(await node.instance("app"), auth))
        assert (await node.get(f"{URL}/?0")).text == "no"
        statuses = await node.statuses(f"{URL}/?[0-{len(responses) - 1}]")
    assert (*statuses[:2], statuses[-1]) == (401, 401, 200)
    assert set(statuses[:-1]) == {401, 503}
