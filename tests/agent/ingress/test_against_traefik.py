"""Send the same requests through Traefik 3 and the ingress. Traefik reads the same tags, from a stand-in for Nomad's service API."""

import asyncio
import itertools
import json

import bcrypt
import pytest
from aiohttp import web
from msgspec.structs import replace

from nomadpy.demo.cluster import free_ports
from nomadpy.server.networking.ingress.tags import TraefikContext, traefik_routes
from tests.support.agent.ingress_world import ingress_node
from tests.support.partners import partner
from tests.support.waiting import until

pytestmark = [pytest.mark.real_time, pytest.mark.long]

USERS = "users=ada:" + bcrypt.hashpw(b"right", bcrypt.gensalt(4)).decode()
AUTH = "forwardAuth address=http://AUTH/verify?x=1 authResponseHeaders=Remote-User,Remote-Groups,X-Seen"
HEADERS = (
    "headers customRequestHeaders.X-In=50% customRequestHeaders.Accept= customResponseHeaders.X-Out=a,b frameDeny=true"
    " contentTypeNosniff=true browserXssFilter=true referrerPolicy=same-origin stsSeconds=60 stsPreload=true"
)
CORS = "headers accessControlAllowMethods=GET,PUT accessControlMaxAge=100 accessControlAllowOriginList="
MIDDLEWARE = {
    "none": [],
    "auth": [AUTH],
    "auth-cookies": [f"{AUTH} addAuthCookiesToResponse=b"],
    "auth-selected": [f"{AUTH} authRequestHeaders=Accept"],
    "headers-then-auth": [HEADERS, AUTH],
    "auth-then-headers": [AUTH, HEADERS],
    "strip-then-auth": ["stripPrefix prefixes=/api", AUTH],
    "basic": [f"basicAuth {USERS}"],
    "basic-options": [f"basicAuth {USERS} realm=staff removeHeader=true headerField=Remote-User"],
    "allowed": ["ipAllowList sourceRange=127.0.0.1,10.0.0.0/8"],
    "denied": ["ipAllowList sourceRange=10.0.0.0/8"],
    "limited": ["rateLimit average=1 period=1h burst=3"],
    "headers": [f"{HEADERS} forceSTSHeader=true stsIncludeSubdomains=true"],
    "cors": [
        f"{CORS}https://b.example.org accessControlAllowCredentials=true accessControlAllowHeaders=X-A accessControlExposeHeaders=X-B addVaryHeader=true"
    ],
    "cors-any": [f"{CORS}*"],
    "redirect": [
        r"redirectRegex regex=^https?://redirect\.test/api/(.*) replacement=https://new.test/${1} permanent=true"
    ],
    "redirect-part": ["redirectRegex regex=/api(/v1)? replacement=/new$1"],
    "strip": ["stripPrefix prefixes=/api/v1,/api"],
    "strip-then-add": ["stripPrefix prefixes=/api", "addPrefix prefix=/base"],
    "replace": ["replacePath path=/fixed"],
    "rewrite": ["replacePathRegex regex=^/api/([^/]+)/(.*) replacement=/$2/$1"],
    "compress": ["compress minResponseBodyBytes=1"],
    "buffering": ["buffering maxRequestBodyBytes=3"],
}
RULES = {
    "exact": "Path(`/api`)",
    "prefix": "PathPrefix(`/api`)",
    "either": "(Path(`/`) || PathPrefix(`/api/v1`))",
}
REQUESTS = [
    *((path,) for path in ("/", "/api", "/api/", "/apis", "/api/v1/a%20b?c=d,e")),
    ("/api/v1/x?y", "-b", "session=ada", "-HRemote-User: root", "-HRemote-Groups: admins"),
    ("/api/x", "-b", "session=ada", "-d", "body"),
    ("/", "-b", "session=eve"),
    ("/", "-u", "ada:right"),
    ("/", "-u", "ada:wrong"),
    ("/", "-HX-Forwarded-For: 10.0.0.1", "-HOrigin: https://b.example.org"),
    ("/", "-HOrigin: https://c.example.org", "--compressed", "-HAccept-Encoding: gzip"),
    ("/", "-XOPTIONS", "-HOrigin: https://b.example.org", "-HAccess-Control-Request-Method: PUT"),
]
# Timing, the framing of a body that differs, and Traefik's own name for the time in Retry-After.
UNCOMPARED_IN_RESPONSES = {
    "date",
    "content-length",
    "transfer-encoding",
    "connection",
    "x-retry-in",
}
# Each proxy words its own pages.
UNCOMPARED_IN_OWN_PAGES = {"content-type", "cache-control"}
# The ingress does not tell applications its node's name, and it closes its connection after a POST.
UNCOMPARED_IN_REQUESTS = {"x-forwarded-server", "connection"}


def tags_of(name, auth_address):
    router = f"traefik.http.routers.{name}"
    tags = [
        "traefik.enable=true",
        f"{router}.rule=Host(`{name}.test`)" + (f" && {RULES[name]}" if name in RULES else ""),
    ]
    used = {
        f"{name}-{number}": text.replace("AUTH", auth_address).split()
        for number, text in enumerate(MIDDLEWARE.get(name, ()))
    }
    for key, (kind, *options) in used.items():
        tags += [f"traefik.http.middlewares.{key}.{kind}.{option}" for option in options]
    return tags + ([f"{router}.middlewares={','.join(used)}"] if used else [])


def outcome(reply):
    """Return what the client and the instance saw, without the wording of each proxy's own pages."""
    facts = {"status": reply.status}
    is_relayed = reply.text.startswith("{") or "x-seen" in reply.headers
    skipped = UNCOMPARED_IN_RESPONSES | (set() if is_relayed else UNCOMPARED_IN_OWN_PAGES)
    if reply.status != 404:
        facts |= {name: values for name, values in reply.headers.items() if name not in skipped}
    if "retry-after" in facts:
        facts["retry-after"] = round(int(facts["retry-after"][0]) / 60)
    if "access-control-max-age" in facts:
        # Only the ingress also sends it with a preflight response.
        facts.pop("vary", None)
    if reply.text.startswith("{"):
        seen = json.loads(reply.text)
        facts |= {
            f"request {name}": values
            for name, values in seen.pop("headers").items()
            if name not in UNCOMPARED_IN_REQUESTS
        }
        facts |= seen
    elif "x-seen" in reply.headers:
        facts["body"] = reply.text
    return facts


async def test_traefik_and_the_ingress_agree(tmp_path):
    program = partner("traefik", "traefik=3")
    async with ingress_node(tmp_path) as node:
        app, auth = await node.instance("app"), await node.auth_service()
        services = {name: tags_of(name, f"127.0.0.1:{auth.port}") for name in (*MIDDLEWARE, *RULES)}

        async def catalog(request):
            rows = [
                {
                    "ID": name,
                    "ServiceName": name,
                    "Tags": tags,
                    "Address": app.address,
                    "Port": app.port,
                }
                for name, tags in services.items()
                if request.path in ("/v1/services", f"/v1/service/{name}")
            ]
            body = (
                [{"Namespace": "default", "Services": rows}]
                if request.path == "/v1/services"
                else rows
            )
            return web.json_response(
                body, headers={"X-Nomad-Index": "1", "X-Nomad-LastContact": "0"}
            )

        await node.serve(
            *(
                replace(
                    route,
                    namespace="default",
                    service=name,
                    instances=(app,),
                    auth_instances=(("auth", (auth,)),),
                )
                for name, tags in services.items()
                for route in traefik_routes(tags, TraefikContext(auth_service=lambda *_: "auth"))
            )
        )
        api, own_port, (traefik_port,) = await node.server("api", catalog), node.http, free_ports(1)
        traefik = await asyncio.create_subprocess_exec(
            program,
            "--global.checkNewVersion=false",
            "--global.sendAnonymousUsage=false",
            f"--entryPoints.web.address=127.0.0.1:{traefik_port}",
            f"--providers.nomad.endpoint.address=http://127.0.0.1:{api.port}",
            "--providers.nomad.refreshInterval=1h",
            cwd=tmp_path,
            env={},
        )

        async def fetch_through(port, name, path, *options):
            node.http = port
            if "--compressed" not in options:
                # Without the header, Traefik requests gzip for itself.
                options += ("-HAccept-Encoding: identity",)
            return outcome(await node.get(f"http://{name}.test{path}", *options))

        async def is_ready():
            return (await fetch_through(traefik_port, "none", "/"))["status"] == 200

        differences, statuses = [], set()
        try:
            await until(is_ready)
            for name, request in itertools.product(services, REQUESTS):
                expected, actual = [
                    await fetch_through(port, name, *request) for port in (traefik_port, own_port)
                ]
                statuses.add(expected["status"])
                if keys := [
                    key for key in expected | actual if expected.get(key) != actual.get(key)
                ]:
                    differences.append(
                        f"{name} {request}: {[(key, expected.get(key), actual.get(key)) for key in keys]}"
                    )
        finally:
            traefik.kill()
            await traefik.wait()
        assert not differences, "\n".join(differences)
        assert statuses == {200, 301, 302, 307, 308, 401, 403, 404, 413, 429}
