"""A blocked route keeps matching, and refuses."""

import random
import re

import pytest

from nomadpy.models.network.ingress import EXACT, is_valid_host, is_valid_path
from nomadpy.server.networking.ingress.blocked import tagged_prefixes
from nomadpy.server.networking.ingress.traefik_rules import enclosing_prefixes
from tests.server.networking.ingress.test_route_table import BOTH, HOST, PLUGIN, create_namespace
from tests.support.server.routed_jobs import routed_job, table, tagged_job
from tests.support.server.server_world import running


def traefik(rule):
    return ["traefik.enable=true", f"traefik.http.routers.web.rule={rule}", *PLUGIN]


ADMIN = traefik(f"Host(`{HOST}`) && PathPrefix(`/admin`)")


async def closed_by_prefix(world):
    routes = (await table(world, await world.node())).routes
    return {prefix: route.is_closed for route in routes for prefix in route.prefixes}


@pytest.mark.parametrize("tags", [ADMIN, [f"urlprefix-{HOST}/admin auth=staff"]])
@pytest.mark.parametrize("host", [HOST, "*.example.org"])
async def test_another_job_does_not_get_a_blocked_routes_requests(tags, host):
    async with running(ingress_tags=BOTH) as world:
        await world.register(routed_job(HostNames=[host]))
        await world.register(tagged_job("admin", *tags))
        assert await closed_by_prefix(world) == {f"{host}/": False, f"{HOST}/admin": True}


@pytest.mark.parametrize(
    ("rule", "expected"),
    [
        ("PathPrefix(`/admin`)", {f"{HOST}/": False, f"{HOST}/admin": True}),
        (f"Host(`{HOST}`) && Method(`POST`)", {}),
    ],
)
async def test_an_ingress_block_does_not_bypass_blocked_tags_on_its_port(rule, expected):
    job = routed_job(HostNames=[HOST])
    services = job["TaskGroups"][0]["Services"]
    services.append({"Name": "admin", "PortLabel": "http", "Tags": traefik(rule)})
    async with running(ingress_tags=BOTH) as world:
        await world.register(job)
        assert await closed_by_prefix(world) == expected


async def test_a_blocked_route_cannot_close_another_namespaces_paths():
    async with running(ingress_tags=BOTH) as world:
        await create_namespace(world, "other")
        await world.register(routed_job(HostNames=["*.example.org"]))
        for name, tags in (("any", ["urlprefix-/"]), ("admin", ADMIN)):
            await world.register(tagged_job(name, *tags, namespace="other"), namespace="other")
        assert await closed_by_prefix(world) == {"*.example.org/": False, "*/": False}


def test_any_rule_yields_valid_prefixes():
    pieces = "Host Path PathPrefix PathRegexp Query ( ) && || ! , `a.org` `/a` `//` `^/a?` `/..` `\0` `".split()
    pieces += ["Host(`a.org`)", "Path(`/a b`)", "Host(`${x}`)", "PathPrefix(`a`)"]
    generator = random.Random(1)
    for _ in range(5000):
        rule = "".join(generator.choices(pieces, k=generator.randrange(7)))
        prefixes = tagged_prefixes("traefik", traefik(rule))
        assert prefixes, rule
        for entry in prefixes + tagged_prefixes("fabio", [f"urlprefix-{rule}"]):
            host, slash, path = entry.prefix.removesuffix(EXACT).partition("/")
            assert host == "*" or is_valid_host(host), rule
            assert is_valid_path(slash + path), rule


def test_the_prefix_of_a_pattern_covers_every_path_that_it_matches():
    pieces = ["/", "a", "b", ".", "a?", "/*", "b+", "a{0,1}", "|", "(a|b)", "[ab]", "$", r"\("]
    generator = random.Random(1)
    for _ in range(3000):
        pattern = "^/" + "".join(generator.choices(pieces, k=generator.randrange(5)))
        [prefix] = enclosing_prefixes(f"PathRegexp(`{pattern}`)")
        for path in ("/", "/a", "/b", "/ab", "/a/b", "/ba", "/aab"):
            assert not re.search(pattern, path) or f"*{path}".startswith(prefix), pattern
