"""Federated regions: joining, forwarding, what another region may not do, and replication."""

import asyncio
import contextlib
from typing import Any

import pytest

from nomadpy.feature_state.auth_methods import (
    ACLAuthMethodUpsert,
    ACLBindingRuleUpsert,
    acl_auth_method,
    acl_binding_rule,
)
from nomadpy.feature_state.job_policies import JobPolicyUpsert, policies_by_prefix
from nomadpy.models.access.acl import Policy, Role, RolePolicy
from nomadpy.models.access.acl_requests import ACLToken, BootstrapRequest
from nomadpy.models.access.auth_method import AuthMethod, AuthMethodConfig, BindingRule
from nomadpy.models.access.job_policy import SentinelPolicy
from nomadpy.models.access.login import LoginRequest
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.cluster.regions import Forwarded
from nomadpy.models.envelope import QueryOptions, WriteOptions
from nomadpy.models.nodes.node import NodePool
from nomadpy.models.quotas.limits import resources
from nomadpy.models.quotas.quota import QuotaLimit, QuotaResources, QuotaSpec
from nomadpy.pki.roles import FEDERATED
from nomadpy.rpc.listener import RAFT
from nomadpy.rpc.method import ANYONE, Method
from nomadpy.rpc.methods import (
    METHODS,
    acl,
    jobs,
    logins,
    namespaces,
    node_pools,
    quotas,
    regions,
    status,
)
from nomadpy.rpc.pool import Pool
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import (
    DefiniteError,
    NomadError,
    PermissionDeniedError,
    UnsupportedError,
)
from tests.support.server.identities import Signer
from tests.support.simulation.region_world import ROOT, Region, federation, until

READER = Policy(name="reader", rules='namespace "default" { policy = "read" }')


def spaces(region: Region) -> dict[str, str]:
    return {
        namespace.name: namespace.description
        for namespace in region.state.namespaces()
        if namespace.name != "default"
    }


async def put(region: Region, name: str, description: str = "", **kwargs: Any) -> None:
    await region.call(
        namespaces.UPSERT, namespace=Namespace(name=name, description=description), **kwargs
    )


async def bootstrap(region: Region) -> None:
    await region.call(acl.BOOTSTRAP, request=BootstrapRequest(bootstrap_secret=ROOT))


def federation_error(region: Region, name: str) -> str:
    return region.server.federation.stats().get(name, "")


async def test_one_join_each_connects_all_regions_and_outlasts_a_power_cut() -> None:
    async with federation(3, servers=2) as (east, west, north):
        await asyncio.gather(east.restart(), west.restart(), north.restart())
        await asyncio.sleep(5)
        assert await north.call(status.REGIONS) == ["east", "north", "west"]
        members = (await west.call(status.MEMBERS))["Members"]
        assert [member["Status"] for member in members] == ["alive"] * 6
        assert sorted(await north.call(status.PEERS, to="west")) == [
            s.address for s in west.servers
        ]


async def test_server_join_config_can_name_another_region() -> None:
    async with federation(join=False, retry_join=["east-s0:4647", "west-s0:4647"]) as (east, _):
        assert await east.call(status.PEERS, to="west") == ["west-s0:4647"]


async def test_without_an_authoritative_region_a_write_stays_in_the_region_that_it_names() -> None:
    async with federation() as (east, west):
        await put(east, "far", to="west")
        assert (spaces(east), spaces(west)) == ({}, {"far": ""})
        with pytest.raises(
            DefiniteError, match=r'^No path to region "mars": .* east, west\. Check'
        ):
            await east.call(jobs.LIST, to="mars")


async def test_a_forwarded_query_blocks_until_a_change_or_until_the_link_is_cut() -> None:
    async with federation() as (east, west):

        def wait() -> asyncio.Task[Any]:
            options = QueryOptions(min_index=west.state.index)
            return asyncio.create_task(east.call(namespaces.LIST, to="west", options=options))

        waiting = wait()
        await asyncio.sleep(40)
        await put(west, "new")
        assert [row["Name"] for row in await waiting] == ["default", "new"]
        waiting = wait()
        east.cut_from(west)
        with pytest.raises(NomadError, match='region "west"'):
            await asyncio.wait_for(waiting, 15)
        with pytest.raises(DefiniteError, match="none of its servers are responding"):
            await put(east, "lost", to="west")
        east.network.heal()
        await asyncio.sleep(10)
        assert len(await east.call(namespaces.LIST, to="west")) == 2


async def test_a_region_that_does_not_list_the_other_cannot_be_joined() -> None:
    async with federation(join=False) as (east, west):
        await east.restart(federated_regions=())
        for region, other in ((east, west), (west, east)):
            with pytest.raises(PermissionDeniedError, match="federated_regions"):
                await region.join(other)
            assert await other.call(status.REGIONS) == [other.region]


async def test_a_server_of_another_region_reaches_neither_raft_nor_internal_methods() -> None:
    async with federation() as (east, _):
        host = east.network.host("guest", region="west", federated=("east",))
        stream = await host.dial("east-s0:4647", role=FEDERATED)
        stream.write(RAFT)
        with pytest.raises(ConnectionError):
            await asyncio.wait_for(stream.read(1), 0.5)
        pool = Pool(host, None, east.entropy)
        connection = await pool.get("east-s0:4647", FEDERATED)
        for name, method in METHODS.items():
            inside = Forwarded(region="east", method=name, body=b"\x80")
            if isinstance(method, Method) and not name.startswith("Region."):
                with pytest.raises((PermissionDeniedError, UnsupportedError)):
                    await connection.call(method, inside)
            if method.roles != ANYONE or name == "Cluster.Join":
                with pytest.raises((PermissionDeniedError, UnsupportedError)):
                    await connection.call(regions.FORWARD, inside)
        with pytest.raises(DefiniteError, match="No path"):
            await connection.call(
                regions.FORWARD, Forwarded(region="west", method="Job.List", body=b"\x80")
            )
        await pool.close()


async def test_global_tokens_work_everywhere_and_local_ones_in_their_region() -> None:
    async with federation(replicate=True, acl_enabled=True) as (east, west):
        await bootstrap(west)
        with pytest.raises(DefiniteError, match="already done"):
            await bootstrap(west)
        await west.call(acl.UPSERT_POLICY, policy=READER)
        await west.call(acl.UPSERT_ROLE, role=Role(name="r", policies=[RolePolicy(name="reader")]))
        assert east.state.acl_role_by_name("r").id == west.state.acl_role_by_name("r").id
        for origin, other in ((east, west), (west, east)):
            local = await origin.call(acl.UPSERT_TOKEN, wanted=ACLToken(type="management"))
            await asyncio.sleep(2)
            assert await other.call(jobs.LIST, to=origin.region, token=local["SecretID"]) == []
            with pytest.raises(PermissionDeniedError):
                await origin.call(jobs.LIST, to=other.region, token=local["SecretID"])
        requested = ACLToken(type="client", policies=["reader"], is_global=True)
        with pytest.raises(PermissionDeniedError):
            await west.call(acl.UPSERT_TOKEN, wanted=requested, token=local["SecretID"])
        response = await west.call(acl.UPSERT_TOKEN, wanted=requested)
        east.cut_from(west)
        await east.call(acl.DELETE_TOKEN, id=response["AccessorID"])
        await asyncio.sleep(20)
        assert await west.call(jobs.LIST, token=response["SecretID"]) == []
        east.network.heal()
        await asyncio.sleep(15)
        with pytest.raises(PermissionDeniedError):
            await west.call(jobs.LIST, token=response["SecretID"])


async def test_login_token_locality_follows_the_auth_method() -> None:
    signer = Signer()
    config = AuthMethodConfig(
        jwt_validation_pub_keys=[signer.pem], signing_algs=["ES256"], bound_audiences=["nomad"]
    )
    async with federation(replicate=True, acl_enabled=True) as (east, west):
        await bootstrap(west)
        signed = signer.sign({"aud": "nomad", "exp": west.server.core.clock.now_ns() // 10**9 + 60})
        for name in ("local", "global"):
            method = AuthMethod(
                name=name, type="JWT", token_locality=name, max_token_ttl=10**12, config=config
            )
            await west.call(logins.UPSERT_METHOD, method=method)
            await west.call(
                logins.UPSERT_RULE, rule=BindingRule(auth_method=name, bind_type="management")
            )
            request = LoginRequest(auth_method_name=name, login_token=signed)
            response = await west.call(logins.LOGIN, request=request, token="")
            assert await west.call(jobs.LIST, token=response["SecretID"]) == []
            assert bool(east.state.acl_token(response["AccessorID"])) == (name == "global")


async def test_every_kind_replicates_once_and_quota_limits_are_per_region() -> None:
    async with federation(3, replicate=True) as (east, west, north):
        for command in (
            ACLAuthMethodUpsert(methods=[AuthMethod(name="sso")]),
            ACLBindingRuleUpsert(rules=[BindingRule(id="b", auth_method="sso")]),
            JobPolicyUpsert(policy=SentinelPolicy(name="all", policy="true")),
        ):
            await east.server.core.propose(command)
        limits = [
            QuotaLimit(region=name, region_limit=QuotaResources(cpu=cpu))
            for name, cpu in (("west", 200), ("east", 100))
        ]
        await west.call(quotas.UPSERT, quota=QuotaSpec(name="q", limits=limits))
        await west.call(node_pools.UPSERT, pool=NodePool(name="gpu"))
        await asyncio.sleep(2)
        state = north.state
        assert all(
            [acl_auth_method(state, "sso"), acl_binding_rule(state, "b"), state.node_pool("gpu")]
        )
        assert [policy.name for policy in policies_by_prefix(state)] == ["all"]
        assert [resources(r.state.quota("q")).cpu or 0 for r in (east, west, north)] == [
            100,
            200,
            0,
        ]
        await asyncio.sleep(35)
        assert north.state.index == state.index


async def test_joining_keeps_what_a_region_had_and_reports_conflicts() -> None:
    async with federation() as (east, west):
        for region in (east, west):
            await put(region, region.region)
            await put(region, "both", region.region)
        await west.restart(replicates_from="east")
        await until(lambda: federation_error(west, "conflicts") == "namespaces/both")
        assert spaces(west) == {"east": "", "west": "", "both": "west"}
        await west.call(namespaces.DELETE, id="both")
        await until(
            lambda: spaces(west).get("both") == "east" and not federation_error(west, "conflicts")
        )


async def test_a_deleted_namespace_stays_in_a_region_until_its_jobs_are_gone() -> None:
    async with federation(replicate=True) as (east, west):
        await put(west, "used")
        job = {"ID": "j", "TaskGroups": [{"Name": "g", "Tasks": [{"Name": "t", "Driver": "exec"}]}]}
        options = WriteOptions(namespace="used")
        await west.call(jobs.REGISTER, job=job, options=options)
        await east.call(namespaces.DELETE, id="used")
        await until(lambda: federation_error(west, "deleted_but_in_use") == "namespaces/used")
        await west.call(jobs.DEREGISTER, job_id="j", options=options)
        await until(lambda: not spaces(west))


async def test_missing_token_or_emptied_authoritative_region_deletes_no_replicas() -> None:
    async with federation(replicate=True, acl_enabled=True) as (east, west):
        await bootstrap(west)
        await put(west, "old")
        await west.restart(replication_token="")
        await until(lambda: "replication_token" in federation_error(west, "replication_error"))
        await east.servers[0].lose_disk()
        await east.restart()
        await bootstrap(east)
        await put(east, "new")
        await west.restart(replication_token=ROOT)
        await until(lambda: spaces(west) == {"old": "", "new": ""})
        assert len(list(west.state.acl_tokens())) == 1


async def test_regions_that_name_each_other_as_authoritative_reject_writes() -> None:
    async with federation(replicate=True) as (east, west):
        await east.restart(replicates_from="west")
        await asyncio.sleep(15)
        with pytest.raises(DefiniteError, match="the same authoritative_region"):
            await put(west, "loop")


@pytest.mark.parametrize(
    "seed", [3, *(pytest.param(n, marks=pytest.mark.long) for n in (1, 2, *range(4, 21)))]
)
async def test_regions_converge_after_partitions_and_leader_changes(seed: int) -> None:
    """Seed 3 stops a leader while it dials the authoritative region."""
    rng = SeededEntropy(f"regions {seed}")
    async with federation(seed=seed, servers=3, replicate=True) as both:
        east, west = both
        kept, deleted = set(), set()
        for step in range(20):
            fault = rng.choice(["cut", "heal", "heal", "leader", "none"])
            if fault == "cut":
                east.cut_from(west)
            elif fault == "heal":
                east.network.heal()
            elif fault == "leader":
                await rng.choice(both).change_leader()
            with contextlib.suppress(NomadError):
                await put(rng.choice(both), f"n{step}")
                kept.add(f"n{step}")
                if step % 3 == 2:
                    kept.remove(name := min(kept))
                    await rng.choice(both).call(namespaces.DELETE, id=name)
                    deleted.add(name)
        east.network.heal()
        await until(lambda: spaces(east) == spaces(west))
        assert set() < kept <= set(spaces(west))
        assert not deleted & set(spaces(west))
