"""What nodes get for routes with middleware."""

import asyncio
import json

import pytest

from nomadpy.models import calls
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.envelope import WriteOptions
from nomadpy.rpc.methods import namespaces, proxies, variables
from nomadpy.runtime.errors import NomadError, ValidationError
from nomadpy.server.networking.ingress import admission
from nomadpy.state.schema import JOB_HEALTH
from tests.support.server.routed_jobs import (
    register_instances,
    routed_job,
    service_job,
    table,
    tagged_job,
)
from tests.support.server.server_world import running

HOST, ROUTER = "www.example.org", "traefik.http.routers.web"
TAGS = ("traefik.enable=true", f"{ROUTER}.rule=Host(`{HOST}`)")
USE = f"{ROUTER}.middlewares=SSO@file"
TRAEFIK = ("traefik",)
OFFICE = {"Allow": ["10.0.0.0/8"]}


async def put(world, path, items, namespace="default"):
    options = WriteOptions(namespace=namespace)
    await world.call(
        variables.APPLY,
        calls.VariableApply(op="set", path=f"nomad/ingress/{path}", items=items, options=options),
    )


async def define(world, name, *blocks, namespace="default"):
    await put(world, f"middleware/{name}", {"definition": json.dumps(blocks)}, namespace)


async def set_namespace(world, name, **meta):
    await world.call(
        namespaces.UPSERT, calls.NamespaceWrite(namespace=Namespace(name=name, meta=meta))
    )


async def route_after(world, node, change):
    """Return the route that a waiting node gets right after a change."""
    waiting = asyncio.create_task(table(world, node, (await table(world, node)).mark))
    await asyncio.sleep(1)
    await change
    (route,) = (await asyncio.wait_for(waiting, 5)).routes
    return route


async def problem(world):
    (route,) = await world.get(proxies.ROUTES)
    return f"{route['Status']}: {route['Problems'][0]}"


async def test_a_route_is_closed_until_its_namespace_defines_everything_it_uses():
    async with running(ingress_tags=TRAEFIK) as world:
        node = await world.node()
        await set_namespace(world, "other")
        await define(world, "sso", OFFICE, namespace="other")
        reply = await world.register(tagged_job("web", *TAGS, USE))
        assert 'returns 503: middleware "sso" is not defined' in reply["Warnings"]
        await register_instances(world, node)
        assert (await problem(world)).startswith('blocked: middleware "sso" is not defined')

        route = await route_after(
            world, node, define(world, "sso", {"BasicAuth": {"Variable": "nomad/ingress/staff"}})
        )
        assert (route.is_closed, route.instances) == (True, ())
        hash_ = "$2y$10$" + "a" * 53
        route = await route_after(world, node, put(world, "staff", {"ada": hash_}))
        assert (route.middleware[0].basic_auth.users, len(route.instances)) == ([f"ada:{hash_}"], 1)

        for users, reason in (
            ({"ada": "hunter2"}, '"ada" in variable "nomad/ingress/staff" needs an htpasswd hash'),
            ({f"u{n}": hash_ for n in range(17)}, "too many bcrypt"),
        ):
            await put(world, "staff", users)
            assert reason in await problem(world)
            assert "hunter2" not in await problem(world)
        await define(world, "sso", {"Use": ["sso"]})
        assert "uses itself" in await problem(world)


async def test_a_job_is_degraded_while_its_middleware_is_missing():
    async with running() as world:
        node = await world.node()
        await world.register(
            routed_job(HostNames=[HOST], Redirect=False, Middleware=[{"Use": ["sso"]}])
        )
        await register_instances(world, node)

        def state():
            record = world.state.rows(JOB_HEALTH).get(("default", "web"))
            return record and record.health.state

        await world.until(lambda: state() == "degraded")
        await asyncio.sleep(30)
        await define(world, "sso", OFFICE)
        await asyncio.sleep(10)
        assert state() == "healthy"


async def test_invalid_middleware_is_rejected():
    async with running() as world:
        with pytest.raises(NomadError, match="unknown field `Alow`"):
            await define(world, "typo", {"Alow": ["10.0.0.1"]})
        for block, reason in (
            ({"Allow": []}, "at least one address"),
            ({"ForwardAuth": {}}, "forward_auth service"),
            ({"BasicAuth": {}}, "needs a variable"),
            ({"BasicAuth": {"Variable": "nomad/jobs/db"}}, "under nomad/ingress/"),
            ({"RequestHeaders": {"A": "b\r\nC: d"}}, "control character"),
        ):
            with pytest.raises(ValidationError, match=reason):
                await world.register(routed_job(HostNames=[HOST], Middleware=[block]))
            with pytest.raises(NomadError, match=reason):
                await define(world, "bad", block)


@pytest.mark.parametrize(
    ("service", "count"),
    [({}, 1), ({"Address": "192.0.2.9"}, 0), ({"Proxy": {"Port": 8080, "Allow": ["a"]}}, 0)],
)
async def test_forward_auth_reaches_only_services_that_a_route_could(service, count):
    network = {
        "Mode": "bridge" if "Proxy" in service else "host",
        "DynamicPorts": [{"Label": "http"}],
    }
    async with running() as world:
        node = await world.node()
        await world.register(
            routed_job(HostNames=[HOST], Middleware=[{"ForwardAuth": {"Service": "auth"}}])
        )
        assert (await problem(world)).startswith("auth down")
        await world.register(service_job("auth", service, group={"Networks": [network]}))
        await register_instances(world, node, "", service.get("Address", "10.0.0.1"))
        assert world.state.services_by_name("default", "auth")
        (route,) = (await table(world, node)).routes
        assert len(dict(route.auth_instances)["auth"]) == count


async def test_an_older_client_gets_no_instances_of_a_protected_site():
    async with running() as world:
        node = await world.node()
        await world.register(
            routed_job("admin", HostNames=[HOST], Paths=["/admin"], Middleware=[OFFICE])
        )
        await world.register(routed_job("other", HostNames=["other.example.org"]))
        await world.register(routed_job("web", HostNames=[HOST]))
        await register_instances(world, node, "")
        routes = (await table(world, node, supports_middleware=False)).routes
        assert [(route.source, len(route.instances)) for route in routes] == [
            ("closed", 0),
            ("ingress", 1),
            ("closed", 0),
        ]


async def test_a_route_that_an_upgrade_makes_translatable_waits_for_a_submission(monkeypatch):
    def without_dialects(
        state, job, namespace, _, may_read, translate=admission.with_translated_tags
    ):
        return translate(state, job, namespace, (), may_read)

    async with running(ingress_tags=TRAEFIK) as world:
        node, job = await world.node(), tagged_job("web", *TAGS, USE)
        with monkeypatch.context() as older:
            older.setattr(admission, "with_translated_tags", without_dialects)
            await world.register(job | {"TraefikTagsVersion": 2})
        await define(world, "sso", OFFICE)
        await register_instances(world, node)
        (alloc,) = node.wanted()
        assert not (await table(world, node)).routes
        assert "run the job again" in await problem(world)
        for _ in range(2):
            await world.register(job)
            await register_instances(world, node)
        (route,) = (await table(world, node)).routes
        assert [instance.alloc_id for instance in route.instances] == [alloc.id]
        assert world.state.job("default", "web").version == 1


async def test_the_default_rule_applies_from_the_next_submission():
    async with running(ingress_tags=TRAEFIK) as world:
        node, job = await world.node(), tagged_job("web", TAGS[0], f"{ROUTER}.tls.certresolver=le")
        await world.register(job)
        await set_namespace(
            world, "default", traefik_default_rule="Host(`{{ .Name }}.example.org`)"
        )
        assert not (await table(world, node)).routes
        assert "comes from the cluster's CA" in (await world.register(job))["Warnings"]
        assert (await table(world, node)).routes[0].hosts == ["web.example.org"]


async def test_an_oversized_default_rule_gets_a_warning_and_is_not_copied_in_full():
    async with running(ingress_tags=TRAEFIK) as world:
        await set_namespace(world, "default", traefik_default_rule="{{ .Name }}" * 10_000)
        assert "longer than 8192" in (await world.register(tagged_job("web", TAGS[0])))["Warnings"]
        assert len(world.state.job("default", "web").traefik_default_rule) < 10_000


async def test_newly_supported_tags_with_a_taken_host_name_get_a_warning():
    async with running(ingress_tags=TRAEFIK) as world:
        await set_namespace(world, "other")
        await world.register(tagged_job("web", *TAGS, namespace="other"), namespace="other")
        assert "overlaps" in (await world.register(tagged_job("web", *TAGS, USE)))["Warnings"]
        assert (await problem(world)).startswith("blocked")


@pytest.mark.parametrize("hosts", [f"Host(`{HOST}`,`taken.org`) && ", ""])
async def test_a_protected_route_that_cannot_apply_blocks_its_public_sibling(hosts):
    async with running(ingress_tags=TRAEFIK) as world:
        node, admin = await world.node(), "traefik.http.routers.admin"
        await world.register(routed_job("first", HostNames=["taken.org"], Paths=["/admin"]))
        await world.register(
            tagged_job(
                "web",
                *TAGS,
                f"{admin}.rule={hosts}PathPrefix(`/admin/`)",
                f"{admin}.middlewares=sso",
            )
        )
        assert [route.service for route in (await table(world, node)).routes] == ["first"]


async def test_old_instances_are_not_exposed_when_an_update_drops_the_login():
    async with running() as world:
        node = await world.node()
        await world.register(routed_job(HostNames=[HOST], Middleware=[OFFICE]))
        await register_instances(world, node)
        update = routed_job(HostNames=[HOST]) | {"Update": {"MaxParallel": 1, "Canary": 1}}
        update["TaskGroups"][0]["Tasks"][0]["Env"] = {"LOGIN": "built-in"}
        await world.register(update)
        await register_instances(world, node)
        (route,) = (await table(world, node)).routes
        assert [instance.canary for instance in route.instances] == [True]
