"""Who may claim a route, and which instances the nodes get for it."""

import asyncio
import re
from unittest.mock import Mock

import pytest

from nomadpy.models import calls
from nomadpy.models.access.namespace import ClaimRules, Namespace
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.nodes.proxy import PEER_ATTRIBUTE
from nomadpy.rpc.methods import deployments, jobs, namespaces, proxies, service_registrations
from nomadpy.runtime.errors import ValidationError
from nomadpy.server.networking.ingress import route_table
from nomadpy.server.networking.ingress.route_table import wanted_certificates
from tests.support.server.routed_jobs import (
    register_instances,
    routed_job,
    service_job,
    table,
    tagged_job,
)
from tests.support.server.server_world import running

HOST = "www.example.org"
TAGS = ("traefik.enable=true", f"traefik.http.routers.web.rule=Host(`{HOST}`)")
PLUGIN = (
    "traefik.http.routers.web.middlewares=auth",
    "traefik.http.middlewares.auth.plugin.sso=true",
)
BOTH = ("traefik", "fabio")


async def create_namespace(world, name, **rules):
    namespace = Namespace(name=name, host_name_configuration=ClaimRules(**rules) if rules else None)
    await world.call(namespaces.UPSERT, calls.NamespaceWrite(namespace=namespace))


async def rejected(world, job, reason):
    with pytest.raises(ValidationError, match=re.escape(reason)):
        await world.register(job, namespace=job.get("Namespace", "default"))


async def test_invalid_blocks_are_rejected():
    async with running() as world:
        for block, reason in (
            ({"HostNames": []}, "host_names is required"),
            ({"HostNames": [f"{HOST}\n"]}, "in host_names must be a name"),
            ({"HostNames": ["*.org"]}, "in host_names must be a name"),
            ({"HostNames": [f"{n}.org" for n in range(501)]}, "more than 500 combinations"),
            ({"Paths": ["/a b"]}, "in paths must be a prefix"),
            ({"Paths": ["/a/../b"]}, "in paths must be a prefix"),
            ({"Certificate": "../key"}, "certificate must be"),
            ({"Protocol": "ftp"}, "protocol must be"),
            ({"Timeout": 1}, "timeout must be between"),
            ({"MaxBodyMB": 1, "Protocol": "grpc"}, "cannot limit gRPC"),
            ({"CanaryPercent": 101}, "between 0 and 100"),
        ):
            await rejected(world, routed_job(**{"HostNames": [HOST], **block}), reason)
        for service, reason in (
            ({"Address": "10.0.0.1"}, "the job's own tasks"),
            ({"Proxy": {"Port": 8080, "Allow": ["shop"]}}, "would open it to everyone"),
        ):
            job = service_job("web", {"Ingress": {"HostNames": [HOST]}, **service})
            await rejected(world, job, reason)


async def test_a_host_belongs_to_one_namespace_and_a_path_to_one_service():
    async with running(ingress_tags=BOTH) as world:
        await create_namespace(world, "other")
        await world.register(routed_job(HostNames=[HOST]))
        await world.register(routed_job("api", HostNames=[HOST], Paths=["/api"]))
        await rejected(world, routed_job("b", HostNames=[HOST], Paths=["/api/"]), "both route")
        await rejected(
            world,
            routed_job("b", HostNames=[HOST], Paths=["/b"], Certificate="mine"),
            "different certificates",
        )
        await rejected(world, service_job("b", {"Proxy": {"HostNames": [HOST]}}), "only one kind")
        for job in (
            routed_job("b", "other", HostNames=[HOST.upper()], Paths=["/login"]),
            routed_job("b", "other", HostNames=["*.example.org"]),
            service_job("b", {"Proxy": {"HostNames": [HOST]}}, Namespace="other"),
            tagged_job("b", f"urlprefix-{HOST}/login", namespace="other"),
        ):
            await rejected(world, job, "overlaps with a host name")
        for name in ("web", "api"):
            await world.call(jobs.DEREGISTER, calls.JobDeregister(job_id=name))
        await world.register(tagged_job("b", *TAGS, namespace="other"), namespace="other")
        await rejected(world, routed_job(HostNames=[HOST]), "overlaps with a host name")


async def test_only_one_of_several_concurrent_host_claims_wins():
    async with running(3, ingress_tags=BOTH) as world:
        node, names = await world.node(), ["a", "b", "c"]
        for name in names:
            await create_namespace(world, name)
        claims = [routed_job("web", name, HostNames=["shop.test"]) for name in names]
        claims += [tagged_job("tags", *TAGS, namespace=name) for name in names]
        await asyncio.gather(
            *(world.register(claim, namespace=claim["Namespace"]) for claim in claims),
            return_exceptions=True,
        )
        routes = (await table(world, node)).routes
        assert sorted(route.prefixes for route in routes) == [("shop.test/",), (f"{HOST}/",)]


async def test_namespace_rules_apply_to_blocks_wildcards_and_tags():
    async with running(ingress_tags=BOTH) as world:
        await create_namespace(world, "team", allowed=["*.team.org"], denied=["admin.team.org"])
        for job in (
            routed_job("web", "team", HostNames=[HOST]),
            routed_job("web", "team", HostNames=["Admin.team.org"]),
            routed_job("web", "team", HostNames=["*.team.org"]),
            tagged_job("web", *TAGS, namespace="team"),
            tagged_job("web", "urlprefix-/", namespace="team"),
        ):
            await rejected(world, job, 'is not allowed in namespace "team"')
        allowed = routed_job("web", "team", HostNames=["a.team.org", "*.b.team.org"])
        await world.register(allowed, namespace="team")


async def test_routes_reserve_ports_80_and_443():
    ports = {"unique.agent.ports": "ingress=0.0.0.0:443,ingress-http=0.0.0.0:80"}
    async with running() as world:
        node = await world.node()
        await node.register(attributes={**node.node.attributes, **ports})
        group = {"Networks": [{"ReservedPorts": [{"Label": "http", "Value": 80}]}]}
        await world.register(service_job("own", {}, group=group))
        await rejected(world, routed_job(HostNames=[HOST]), "need the ingress port 80")
        await world.call(jobs.DEREGISTER, calls.JobDeregister(job_id="own"))
        await world.sync_until(
            [node], lambda: all(a.client_status == "complete" for a in node.allocs())
        )
        reply = await world.register(routed_job(HostNames=[HOST]))
        assert "1 of 1 nodes do not serve ingress routes: install HAProxy" in reply["Warnings"]
        await rejected(world, service_job("own", {}, group=group), "static port 80 is used")


async def test_tags_create_no_route_unless_the_operator_enables_them():
    async with running(ingress_tags=("fabio",)) as world:
        node = await world.node()
        await world.register(tagged_job("web", *TAGS))
        await world.register(tagged_job("app", "urlprefix-/${NOMAD_JOB_NAME}"))
        assert [route.prefixes for route in (await table(world, node)).routes] == [("*/app",)]
        assert not list(wanted_certificates(world.state, ("fabio",)))


async def test_instances_that_rely_on_a_middleware_are_never_exposed():
    async with running(ingress_tags=BOTH) as world:
        node = await world.node()
        reply = await world.register(tagged_job("web", *TAGS, *PLUGIN, "urlprefix-/web"))
        assert 'create no route: the middleware "auth" is not supported' in reply["Warnings"]
        await register_instances(world, node)
        assert (await table(world, node)).routes == []
        assert {row["Status"] for row in await world.get(proxies.ROUTES)} == {"blocked"}

        (old,) = node.wanted()
        update = tagged_job("web", *TAGS) | {"Update": {"MaxParallel": 1, "Canary": 1}}
        update["TaskGroups"][0]["Tasks"][0]["Env"] = {"LOGIN": "built-in"}
        await world.register(update)
        await register_instances(world, node)
        (route,) = (await table(world, node)).routes
        assert old.id in {alloc.id for alloc in node.wanted()}
        assert [instance.canary for instance in route.instances] == [True]


async def test_a_route_has_only_its_own_instances_and_follows_a_promotion():
    def version(number):
        job = routed_job(HostNames=[HOST], CanaryPercent=10)
        job["TaskGroups"][0]["Tasks"][0]["Env"] = {"VERSION": str(number)}
        return job | {"Update": {"MaxParallel": 1, "Canary": 1}}

    async with running() as world:
        node = await world.node()
        await world.register(service_job("private", {"Name": "web"}))
        for number in (1, 2):
            await world.register(version(number))
            await register_instances(world, node)
        before = await table(world, node)
        (route,) = before.routes
        assert sorted((instance.job, instance.canary) for instance in route.instances) == [
            ("web", False),
            ("web", True),
        ]
        (canary,) = [alloc for alloc in node.wanted() if alloc.job.version == 1]
        waiting = asyncio.create_task(table(world, node, before.mark))
        await asyncio.sleep(1)
        await world.call(
            deployments.PROMOTE,
            calls.DeploymentPromoteWrite(deployment_id=canary.deployment_id, groups=["group"]),
        )
        (route,) = (await asyncio.wait_for(waiting, 5)).routes
        assert not any(instance.canary for instance in route.instances)


async def test_missing_uploaded_certificate_produces_a_warning():
    async with running() as world:
        for name, is_missing in (("clutser", True), ("cluster", False)):
            reply = await world.register(routed_job(HostNames=["a.example.org"], Certificate=name))
            assert ("is uploaded" in reply["Warnings"]) == is_missing


@pytest.mark.parametrize("name", ["web", "${NOMAD_JOB_NAME}"])
async def test_a_second_service_block_cannot_point_a_route_at_another_address(name):
    async with running() as world:
        node, job = await world.node(), routed_job(HostNames=[HOST])
        other = {"Name": name, "PortLabel": "80", "Provider": "nomad", "Address": "10.0.0.99"}
        job["TaskGroups"][0]["Services"].append(other)
        await world.register(job)
        await world.settled()
        await node.obey()
        (alloc,) = node.wanted()
        (assigned,) = alloc.allocated_resources.shared.ports
        own, prefix = assigned.host_ip, f"_nomad-task-{alloc.id}-group-group-web-"
        rows = [
            ServiceRegistration(id=prefix + label, service_name="web", address=address, port=port)
            for label, address, port in (("http", own, assigned.value), ("80", "10.0.0.99", 80))
        ]
        report = calls.ServiceReport(
            node_id=node.id, secret_id=node.node.secret_id, services={alloc.id: rows}
        )
        await world.call(service_registrations.REPORT, report)
        (route,) = (await table(world, node)).routes
        assert [instance.address for instance in route.instances] == [own]


async def test_backends_are_verified_or_get_no_requests():
    pem = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
    block = {"HostNames": [HOST], "Protocol": "https", "BackendCA": pem}
    async with running() as world:
        for change, reason in (
            ({"Protocol": "http"}, "requires protocol"),
            ({"BackendCA": ""}, "PEM certificates"),
            ({"BackendCA": pem + pem.replace("CERTIFICATE", "PRIVATE KEY")}, "without a key"),
            ({"BackendName": "a verify none"}, "set backend_name"),
            ({"BackendCA": None, "BackendName": HOST}, "requires backend_ca"),
        ):
            await rejected(world, routed_job(**block | change), reason)
        node = await world.node()
        await world.register(routed_job(**block))
        await register_instances(world, node)
        [route] = (await table(world, node)).routes
        assert (route.backend_ca, route.backend_name, len(route.instances)) == (pem, HOST, 1)
        [for_older_node] = (await table(world, node, supports_backend_ca=False)).routes
        assert (for_older_node.is_closed, for_older_node.instances) == (True, ())
        await world.register(routed_job(**block, BackendName="app.internal"))
        assert (await table(world, node)).routes[0].backend_name == "app.internal"


async def test_a_connect_service_that_its_node_names_joins_the_mesh():
    service = {"Name": "api-${node.datacenter}", "Connect": {"SidecarService": {}}}
    async with running() as world:
        attributes = (await world.node("n1")).node.attributes
        node = await world.node(attributes=attributes | {PEER_ATTRIBUTE: "10.0.0.1:4649"})
        await world.register(service_job("api", service | {"Provider": "consul"}))
        await world.settled()
        waiting = asyncio.create_task(table(world, node, (await table(world, node)).mark))
        await register_instances(world, node, "api-dc1")
        rows = {row.name: row for row in (await asyncio.wait_for(waiting, 5)).services}
        assert (rows["api-dc1"].meshed, len(rows["api-dc1"].instances)) == (True, 1)


async def test_claims_are_decided_only_once_a_route_comes_from_tags(monkeypatch):
    claims = Mock(wraps=route_table._Claims)
    monkeypatch.setattr(route_table, "_Claims", claims)
    async with running(ingress_tags=BOTH) as world:
        node = await world.node()
        await world.register(routed_job("shop", HostNames=["shop.example.org"]))
        assert len((await table(world, node)).routes) == 1
        claims.assert_not_called()
        await world.register(tagged_job("web", *TAGS))
        assert len((await table(world, node)).routes) == 2
        claims.assert_called()


async def test_an_unverified_https_backend_must_be_chosen_once():
    pem = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
    block = {"HostNames": [HOST], "Protocol": "https"}
    chosen = service_job("web", {"Ingress": block, "Tags": ["nomadpy.ingress.unverified-backend"]})
    async with running() as world:
        response = await world.register(routed_job(**block, BackendCA=pem))
        assert "does not verify" not in response["Warnings"]
        await rejected(world, routed_job(**block), "set backend_ca")
        for spec in (chosen, routed_job(**block), routed_job(**block)):
            assert "does not verify" in (await world.register(spec))["Warnings"]


async def test_a_route_to_host_mode_gets_a_warning_if_it_can_cross_nat():
    in_host_mode, on_bridge = routed_job(HostNames=[HOST]), routed_job(HostNames=[HOST])
    on_bridge["TaskGroups"][0]["Networks"][0]["Mode"] = "bridge"
    async with running() as world:
        await world.node("n0")
        await world.node("n1")
        assert "behind NAT" not in (await world.register(in_host_mode))["Warnings"]
        await world.node("n2", attributes={"unique.network.nat-address": "203.0.113.7"})
        assert "behind NAT" in (await world.register(in_host_mode))["Warnings"]
        assert "behind NAT" not in (await world.register(on_bridge))["Warnings"]


async def test_a_weak_password_hash_in_a_job_gets_a_warning():
    async with running() as world:
        for hashed, warns in (("{SHA}" + "a" * 27 + "=", True), ("$2y$05$" + "a" * 53, False)):
            middleware = [{"BasicAuth": {"Users": [f"ada:{hashed}"]}}]
            response = await world.register(routed_job(HostNames=[HOST], Middleware=middleware))
            assert ("easy to crack" in response["Warnings"]) == warns
