"""Conflicts between static, dynamic, proxy and agent ports, and namespace rules for ports and host names."""

import asyncio
import itertools

import msgspec
import pytest

from nomadpy.models import calls
from nomadpy.models.access.namespace import ClaimRules, Namespace
from nomadpy.models.cluster.regions import Shared, SharedRows
from nomadpy.models.envelope import WriteOptions
from nomadpy.models.nodes.host_ports import AGENT_PORTS_ATTRIBUTE
from nomadpy.models.nodes.node import FEATURES, FEATURES_ATTRIBUTE, NodePool
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.rpc.methods import jobs, namespaces, node_pools
from nomadpy.runtime.errors import ValidationError
from nomadpy.server.organizations.regions.replication_plan import compare
from nomadpy.server.workloads.deployments.rollback import rollback
from nomadpy.state.engine.table import Table
from nomadpy.state.tables import port_claims, proxies
from tests.server.access.access_control.test_access_control import ROOT, controlled
from tests.server.networking.services.test_proxies import proxied
from tests.support.server.server_world import job, running

DEFAULT_LISTENERS = "http=0.0.0.0:4646,proxy=0.0.0.0:4649,ingress=0.0.0.0:443,dns=bridge:53"


def static(name, port, **kwargs):
    networks = [{"ReservedPorts": [{"Label": "p", "Value": port}]}]
    return job(name, group={"Networks": networks}, **kwargs)


def dynamic(name, **kwargs):
    return job(name, group={"Networks": [{"DynamicPorts": [{"Label": "p"}]}]}, **kwargs)


def named(name, host=""):
    return proxied(name, 0, HostNames=[host or f"{name}.example.org"])


async def node_with(world, ports=DEFAULT_LISTENERS, name="n0", **changes):
    node = await world.node(name, **changes)
    await node.register(attributes={**node.node.attributes, AGENT_PORTS_ATTRIBUTE: ports})
    return node


async def stop(world, name):
    await world.call(jobs.DEREGISTER, calls.JobDeregister(job_id=name))
    await world.settled()


async def apply(world, name="team", token="", **rules):
    write = calls.NamespaceWrite(
        namespace=Namespace(name=name, **rules), options=WriteOptions(token=token)
    )
    await world.call(namespaces.UPSERT, write)


CLAIMS = {
    "static": lambda name: static(name, 443),
    "proxy": lambda name: proxied(name, 443),
    "ingress": named,
}


@pytest.mark.parametrize(("first", "second"), list(itertools.permutations(CLAIMS, 2)))
async def test_the_first_claim_on_a_port_wins(first, second):
    async with running() as world:
        await node_with(world)
        await world.register(CLAIMS[first]("first"))
        with pytest.raises(ValidationError, match="port 443"):
            await world.register(CLAIMS[second]("second"))


async def test_a_new_host_name_is_checked_without_reading_unrelated_jobs_or_allocations(
    monkeypatch,
):
    async with running() as world:
        await node_with(world)
        for job_spec in (named("shop"), named("blog"), static("db", 5432), proxied("cache", 6379)):
            await world.register(job_spec)
        await world.settled()
        shop = world.state.job("default", "shop")
        rival = msgspec.structs.replace(shop, namespace="team")
        read, get = set(), Table.get

        def recording_get(table, key):
            if table.spec.name in ("jobs", "allocs"):
                read.add(key)
            return get(table, key)

        with monkeypatch.context() as patch:
            patch.setattr(Table, "get", recording_get)
            conflicts = port_claims.conflicts(world.state, rival)
        assert "shop.example.org" in conflicts[0]
        assert read == {("default", "shop"), ("team", "shop")}


async def test_one_of_several_concurrent_claims_wins():
    async with running(3) as world:
        job_specs = [make(name) for name, make in CLAIMS.items()]
        results = await asyncio.gather(*map(world.register, job_specs), return_exceptions=True)
        assert sum(isinstance(result, ValidationError) for result in results) == 2


async def test_nomad_jobs_keep_their_static_ports_while_the_ingress_is_unused():
    async with running() as world:
        nodes = [await node_with(world, name=name) for name in ("n0", "n1")]
        for name, port in (("traefik", 443), ("dns", 53), ("db-1", 5432), ("db-2", 5432)):
            await world.register(static(name, port))
            await world.settled()
        placed = {alloc.job_id: node.id for node in nodes for alloc in node.wanted()}
        assert sorted(placed) == ["db-1", "db-2", "dns", "traefik"]
        assert placed["db-1"] != placed["db-2"]


async def test_a_node_pool_with_another_ingress_port_keeps_443_for_its_jobs():
    async with running() as world:
        await node_with(world)
        await world.call(node_pools.UPSERT, calls.NodePoolWrite(pool=NodePool(name="edge")))
        await node_with(world, "ingress=0.0.0.0:8443", "n1", node_pool="edge")
        await world.register(static("traefik", 443, NodePool="edge"))
        await world.settled()
        await world.register(named("shop"))
        with pytest.raises(ValidationError, match="8443 is used by the ingress"):
            await world.register(static("other", 8443, NodePool="edge"))


async def test_a_proxy_cannot_have_a_port_of_any_agent():
    async with running() as world:
        await node_with(world)
        await node_with(world, "http=127.0.0.1:5000,rpc=0.0.0.0:5001", "n1")
        for port, use in ((53, "cluster DNS"), (4649, "proxies"), (5000, "HTTP"), (5001, "RPC")):
            with pytest.raises(ValidationError, match=f"proxy port {port} is used for .*{use}"):
                await world.register(proxied("web", port))


async def test_port_53_can_be_published_once_every_node_keeps_it_off_its_bridges():
    async with running() as world:
        node = await node_with(world)
        await node.register(attributes={**node.node.attributes, FEATURES_ATTRIBUTE: ""})
        with pytest.raises(ValidationError, match="fully upgraded"):
            await world.register(proxied("dns", 53, Publish=True))
        await node.register(attributes={**node.node.attributes, FEATURES_ATTRIBUTE: FEATURES})
        with pytest.raises(ValidationError, match="unless it is published"):
            await world.register(proxied("dns", 53))
        await world.register(proxied("dns", 53, Publish=True))


async def test_the_scheduler_skips_ports_that_the_agent_has_on_the_same_address():
    async with running() as world:
        busy = await node_with(world, "http=0.0.0.0:5000")
        await world.register(static("web", 5000))
        await world.settled()
        assert busy.wanted() == []
        free = await node_with(world, "http=127.0.0.1:5000", "n1")
        await world.until(free.wanted, "a placement")


async def test_dynamic_ports_avoid_the_agent_and_are_held_until_the_task_exits():
    async with running() as world:
        node = await node_with(world, "http=0.0.0.0:20000,ingress=0.0.0.0:20002")
        narrow = msgspec.structs.replace(
            node.node.node_resources, min_dynamic_port=20000, max_dynamic_port=20002
        )
        await node.register(node_resources=narrow)
        await world.register(dynamic("busy", count=3))
        await world.settled()
        (alloc,) = node.wanted()
        assert alloc.allocated_resources.shared.ports[0].value == 20001
        await stop(world, "busy")
        with pytest.raises(ValidationError, match='used by an allocation of job "busy"'):
            await world.register(proxied("web", 20001))
        await node.obey()
        await world.register(proxied("web", 20001))
        # As if it had been planned before the proxy was registered.
        late = msgspec.structs.replace(alloc, id="late")
        assert port_claims.placement_conflict(world.state, [late]) != ""


async def test_a_job_that_was_registered_with_a_conflict_can_be_updated_and_placed(monkeypatch):
    async with running() as world:
        await world.register(proxied("web", 8080))
        with monkeypatch.context() as older_release:
            older_release.setattr(port_claims, "conflicts", proxies.problems)
            await world.register(static("old", 8080))
        await world.register(static("old", 8080, cpu=200))
        await world.register(proxied("web", 8080, Balance="least_connections"))
        node = await node_with(world)
        await world.until(lambda: any(a.job_id == "old" for a in node.wanted()), "a placement")


async def test_no_revert_or_rollback_takes_back_a_port_that_another_job_has_now():
    async with running() as world:
        await world.register(static("db", 5432))
        await world.call(jobs.STABILITY, calls.JobStability(job_id="db", version=0, stable=True))
        await world.register(static("db", 5433))
        await world.register(proxied("web", 5432))
        with pytest.raises(ValidationError, match="static port 5432 is a proxy port"):
            await world.call(jobs.REVERT, calls.JobRevert(job_id="db", version=0))
        created = world.state.job("default", "db").create_index
        failed = Deployment(
            id="d", namespace="default", job_id="db", job_version=1, job_create_index=created
        )
        result = rollback(world.state, failed, "Failed", lambda _namespace, _path: {})
        assert result.job is None
        assert "static port 5432" in result.description


@pytest.mark.parametrize(
    ("held", "job_spec"),
    [
        (static("secret", 7000), proxied("web", 7000)),
        (proxied("secret", 7000), static("web", 7000)),
        (proxied("secret", 7000), proxied("web", 7000)),
        (named("secret", "a.example.org"), named("web", "a.example.org")),
        (static("secret", 443), named("web")),
    ],
)
async def test_an_error_names_the_holder_only_to_those_who_may_read_it(held, job_spec):
    async with controlled(require_declared_ports=False, restrict_privileged_ports=False) as (
        world,
        access,
    ):
        await apply(world, "hidden", ROOT)
        await access.policy("tenant", 'namespace "default" { policy = "write" }')
        tenant = await access.token("tenant")

        async def submit(method, spec, token, namespace="default"):
            options = WriteOptions(token=token, namespace=namespace)
            await world.call(method, calls.JobWrite(job=spec, options=options))

        await submit(jobs.REGISTER, held, ROOT, "hidden")
        for method in (jobs.REGISTER, jobs.PLAN):
            with pytest.raises(ValidationError, match='job "secret" in namespace "hidden"'):
                await submit(method, job_spec, ROOT)
            with pytest.raises(ValidationError, match="a job in another namespace") as caught:
                await submit(method, job_spec, tenant)
            assert "secret" not in caught.value.message
            assert "hidden" not in caught.value.message


async def test_a_namespace_limits_the_ports_and_host_names_of_its_jobs():
    async with running(require_declared_ports=False, restrict_privileged_ports=False) as world:
        await apply(
            world,
            port_configuration=ClaimRules(allowed=["8000-8999"], denied=["8500"]),
            host_name_configuration=ClaimRules(allowed=["*.Team.example.org"]),
        )
        for spec in (static("a", 8000), proxied("b", 8999), named("c", "WWW.team.example.org")):
            await world.register(spec, namespace="team")
        await world.register(dynamic("d"), namespace="team")
        in_task = job("e")
        in_task["TaskGroups"][0]["Tasks"][0]["Resources"]["Networks"] = [
            {"ReservedPorts": [{"Label": "p", "Value": 22}]}
        ]
        for spec, reason in (
            (static("e", 7999), "static port 7999 .* allows only 8000-8999"),
            (proxied("e", 8500), "proxy port 8500 .* denies 8500"),
            (named("e", "team.example.org"), "host name .* allows only"),
            (in_task, "static port 22"),
        ):
            with pytest.raises(ValidationError, match=reason):
                await world.register(spec, namespace="team")


async def test_restricted_privileged_ports_are_for_the_default_namespace_and_those_that_list_them():
    async with running(require_declared_ports=False) as world:
        await apply(world)
        await world.register(static("a", 80))
        await world.register(static("b", 1024), namespace="team")
        await world.register(named("c"), namespace="team")
        with pytest.raises(ValidationError, match="restrict_privileged_ports"):
            await world.register(static("d", 1023), namespace="team")
        await apply(world, port_configuration=ClaimRules(allowed=["1023"]))
        await world.register(static("d", 1023), namespace="team")


async def test_malformed_rules_are_rejected():
    async with running() as world:
        for entry in ("", "0", "65536", "90-80", "80-", "http", "1-2-3"):
            with pytest.raises(ValidationError, match="invalid port_config entry"):
                await apply(world, port_configuration=ClaimRules(denied=[entry]))
        for entry in ("", "a b", "https://a.org", "a.org."):
            with pytest.raises(ValidationError, match="invalid host_name_config entry"):
                await apply(world, host_name_configuration=ClaimRules(denied=[entry]))


async def test_rules_are_replicated_to_other_regions():
    rules = ClaimRules(allowed=["80"])
    async with running() as world:
        rows = SharedRows(namespaces=[Namespace(name="team", port_configuration=rules)])
        shared = Shared(cluster_id="other", index=1, access_control=False, rows=rows)
        ((_, copy),) = compare(world.state, shared, "global", 0).put
        assert copy.port_configuration == rules
