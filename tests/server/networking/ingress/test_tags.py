"""Traefik and Fabio tags, in the forms that their documentation and public job files use."""

import contextlib
import random
import re

import pytest

from nomadpy.models.network.ingress import is_valid_host, is_valid_path
from nomadpy.server.networking.ingress.tags import TraefikContext, fabio_routes, traefik_routes
from nomadpy.server.networking.ingress.traefik_rules import TagError, prefixes_of

ROUTER, RULE = "traefik.http.routers.web", "traefik.http.routers.web.rule=Host(`a.org`)"
MIDDLEWARE = "traefik.http.middlewares.m"


def traefik(*tags):
    return traefik_routes(["traefik.enable=true", "unrelated", *tags])


@pytest.mark.parametrize(
    ("rule", "prefixes"),
    [
        ("Host(`A.org`)", ["a.org/"]),
        ("Host(`a.org`,`b.org`)", ["a.org/", "b.org/"]),
        ('Host("a.org")&&PathPrefix(`/x`)', ["a.org/x"]),
        ("PathPrefix(`/x`)||PathPrefix(`/y`)", ["*/x", "*/y"]),
        ("Host(`a.org`) || Host(`b.org`) && PathPrefix(`/x`)", ["a.org/", "b.org/x"]),
        ("Host(`a.org`) && (PathPrefix(`/x`) || PathPrefix(`/y`))", ["a.org/x", "a.org/y"]),
    ],
)
def test_a_rule_becomes_prefixes(rule, prefixes):
    assert prefixes_of(rule) == prefixes


@pytest.mark.parametrize(
    ("tags", "expected"),
    [
        ([], {"redirect": False, "certificate": None}),
        ([f"{ROUTER}.entrypoints=websecure"], {"redirect": True, "certificate": ""}),
        ([f"{ROUTER}.entrypoints=web,websecure"], {"redirect": False, "certificate": ""}),
        ([f"{ROUTER}.tls.certresolver=le"], {"redirect": True, "certificate": ""}),
        (["traefik.http.services.web.loadbalancer.sticky.cookie=true"], {"sticky": True}),
        (["traefik.http.services.web.loadBalancer.server.scheme=h2c"], {"http2": True}),
        (
            [f"{ROUTER}.middlewares=m", f"{MIDDLEWARE}.redirectscheme.scheme=https"],
            {"redirect": True, "certificate": ""},
        ),
    ],
)
def test_a_routers_settings_are_honored(tags, expected):
    (route,) = traefik(RULE, *tags)
    assert {name: getattr(route, name) for name in expected} == expected


@pytest.mark.parametrize(
    ("tags", "reason"),
    [
        ([f"{ROUTER}.middlewares=authelia@file"], 'middleware "authelia@file"'),
        ([f"{ROUTER}.middlewares=m", f"{MIDDLEWARE}.basicauth.users=me:hunter2"], 'middleware "m"'),
        ([f"{ROUTER}.middlewares=m", f"{MIDDLEWARE}.stripprefix.prefixes=/x"], 'middleware "m"'),
        (["traefik.frontend.auth.basic=me:hunter2"], '"traefik.frontend.auth.basic"'),
        ([f"{ROUTER}.tls.options=mutual"], "tls.options"),
        ([f"{ROUTER}.entrypoints=internal"], 'entry point "internal"'),
        ([f"{ROUTER}.service=api@internal"], "web.service"),
        ([f"{RULE} && ClientIP(`10.0.0.0/8`)"], "uses 'ClientIP'"),
        ([f"{RULE} && !PathPrefix(`/admin`)"], "uses '!'"),
        ([f"{ROUTER}.rule=Host(`${{node.unique.name}}`)"], "only the client can resolve"),
        ([f"{ROUTER}.rule={'(' * 5000}"], "uses '('"),
        (["traefik.http.routers.other.tls=true"], 'router "other" has no rule'),
        (["traefik.tcp.routers.db.rule=HostSNI(`*`)"], "traefik.tcp.routers.db.rule"),
    ],
)
def test_a_tag_that_cannot_be_honored_blocks_the_route(tags, reason):
    with pytest.raises(TagError, match=re.escape(reason)) as caught:
        traefik(RULE, *tags)
    assert "hunter2" not in str(caught.value)


def test_traefik_tags_need_to_be_enabled():
    assert traefik_routes([RULE]) == traefik_routes([RULE, "traefik.enable=false"]) == []


def test_fabio_tags_become_plain_http_routes():
    tags = ["urlprefix-/x strip=/x", "urlprefix-a.org/", "urlprefix-*.b.org", "other"]
    assert [
        (route.prefixes, route.strip_path, route.certificate) for route in fabio_routes(tags)
    ] == [
        (("*/x",), True, None),
        (("a.org/", "*.b.org/"), False, None),
    ]
    for option in ("auth=staff", "allow=ip:10.0.0.0/8", "proto=tcp", "strip=/y"):
        with pytest.raises(TagError, match=option.partition("=")[0]):
            fabio_routes(["urlprefix-a.org/", f"urlprefix-/x {option}"])


def test_mutated_tags_produce_valid_prefixes_or_a_tag_error():
    rng, accepted = random.Random(1), 0
    pieces = [*'`"()&|,! \n\0#%$*/.\\é', "Host", "PathPrefix", "||", ".."]
    for _ in range(8000):
        text = list(rng.choice(["Host(`a.org`) && PathPrefix(`/x`)", "a.org/x strip=/x"]))
        for _ in range(rng.randint(1, 3)):
            at = rng.randrange(len(text))
            text[at : at + rng.randint(0, 1)] = [rng.choice(pieces)]
        for translate, start in ((traefik_routes, f"{ROUTER}.rule="), (fabio_routes, "urlprefix-")):
            try:
                routes = translate(["traefik.enable=true", start + "".join(text)])
            except TagError:
                continue
            for prefix in (prefix for route in routes for prefix in route.prefixes):
                host, slash, path = prefix.partition("/")
                assert host == "*" or is_valid_host(host)
                assert is_valid_path(slash + path)
                accepted += 1
    assert accepted > 100


def translated(*tags):
    return traefik_routes(["traefik.enable=true", RULE, *tags], TraefikContext())


@pytest.mark.parametrize(
    ("setting", "reason"),
    [
        ("basicauth.users=me:hunter2", "htpasswd hash"),
        ("basicauth.usersfile=/users", '"basicauth.usersfile" has no equivalent'),
        ("digestauth.users=me:hunter2", '"digestauth" has no equivalent'),
        ("ipallowlist.sourcerange=", "at least one address"),
        ("ipallowlist.ipstrategy.depth=2", "has no equivalent"),
        ("forwardauth.address=http://auth.example.org/", "must name a service"),
        ("forwardauth.address=http://me:hunter2@auth/", "must look like"),
        ("redirectregex.regex=(a+)+$", "not named or repeated"),
        ("headers.customrequestheaders.Content-Length=1", "which the ingress manages"),
        ("chain.middlewares=m", "contains itself"),
    ],
)
def test_middleware_that_cannot_be_honored_blocks_the_route(setting, reason):
    with pytest.raises(TagError, match=reason) as caught:
        translated(f"{ROUTER}.middlewares=m", f"{MIDDLEWARE}.{setting}")
    assert "hunter2" not in str(caught.value)


def test_a_plain_router_does_not_open_what_its_tls_twin_protects():
    twin = ("traefik.http.routers.plain.rule=Host(`a.org`)", f"{ROUTER}.middlewares=sso@file")
    (route,) = translated(*twin, f"{ROUTER}.tls=true")
    assert (route.redirect, route.middleware[0].use) == (True, ["sso"])
    with pytest.raises(TagError, match="different middleware"):
        translated(*twin)


def test_a_priority_that_hides_a_longer_path_blocks_the_route():
    tags = (
        f"{ROUTER}.middlewares=sso",
        "traefik.http.routers.api.rule=Host(`a.org`) && Path(`/api`)",
    )
    assert [route.prefixes for route in translated(*tags, f"{ROUTER}.priority=1")] == [
        ("a.org/",),
        ("a.org/api/?",),
    ]
    with pytest.raises(TagError, match="outranks"):
        translated(*tags, f"{ROUTER}.priority=100")


def test_mutated_middleware_tags_produce_routes_or_a_tag_error():
    rng, accepted = random.Random(1), 0
    settings = """forwardauth.address=http://a:1/b ratelimit.period=1m ratelimit.average=1 headers.stsseconds=1
        redirectregex.regex=^(a)[b-c] ipallowlist.sourcerange=::1/64 replacepath.path=/a chain.middlewares=a,b""".split()
    for _ in range(3000):
        text = rng.choice(settings)
        at = rng.randint(len(text) // 2, len(text))
        text = text[:at] + rng.choice([*"$%@.,=([\\-²\0", "9" * 30, "9" * 5000]) + text[at:]
        with contextlib.suppress(TagError):
            accepted += len(translated(f"{ROUTER}.middlewares=m", f"{MIDDLEWARE}.{text}"))
    assert accepted > 100
