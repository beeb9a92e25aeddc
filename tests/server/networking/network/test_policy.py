"""Servers track endpoints and virtual addresses, send each node what it needs, and explain what policy blocks."""

import asyncio

import pytest

from nomadpy.agent.alloc_dir.name_files import resolv_conf, virtual_domain
from nomadpy.agent.dns.directory import Directory
from nomadpy.agent.policy.holds import to_hold
from nomadpy.feature_state.network.dns_names import names_of
from nomadpy.feature_state.network.proxied_services import table_of
from nomadpy.feature_state.network.virtual_addresses import virtual_address
from nomadpy.models import calls
from nomadpy.models.jobs.resources import DNSConfig
from nomadpy.models.network.overlay import Endpoint
from nomadpy.models.nodes.proxy import PEER_ATTRIBUTE
from nomadpy.rpc.methods import jobs, overlay
from nomadpy.rpc.methods.nodes import DECLARE_LOST
from nomadpy.runtime.errors import (
    ConflictError,
    NotFoundError,
    PermissionDeniedError,
    ValidationError,
)
from nomadpy.server.networking.network.reachability import check
from tests.support.server.network_world import BRIDGE, two_clients
from tests.support.server.server_world import job, running


async def test_a_node_gets_only_the_endpoints_that_it_needs_and_then_only_changes():
    async with two_clients() as (_, first, second):
        await first.start("web", "10.160.0.2")
        await first.fetch()
        waiting = asyncio.create_task(first.fetch(block=True))
        api = await second.start("api", "10.160.1.2", "other")
        await asyncio.sleep(1)
        assert not waiting.done()
        await second.submit("api", "other", NetworkPolicy={"AllowFrom": ["default/web"]})
        changes = await waiting
        assert (changes.complete, [endpoint.alloc_id for endpoint in changes.changed]) == (
            False,
            [api.id],
        )
        await second.node.report(api, status="complete")
        assert (await first.fetch(block=True)).removed == ["10.160.1.2"]
        assert list(first.view.endpoints) == ["10.160.0.2"]


async def test_a_node_binds_only_its_own_allocations_in_its_own_subnet():
    async with two_clients() as (_, first, second):
        web = await first.start("web", "10.160.0.2")
        with pytest.raises(NotFoundError):
            await second.bind(web, "10.160.1.2")
        for address in ("10.160.1.2", "10.160.0.2 }; flush ruleset"):
            with pytest.raises(ConflictError):
                await first.bind(web, address)


async def test_the_end_of_an_addresses_previous_owner_does_not_affect_the_next():
    async with two_clients() as (_, first, _second):
        old = await first.start("old", "10.160.0.2")
        new = await first.start("new", "10.160.0.2", "other")
        await first.node.report(old, status="complete")
        await first.fetch()
        assert first.view.endpoints["10.160.0.2"].alloc_id == new.id


@pytest.mark.parametrize("status", ["unknown", "lost"])
async def test_an_allocation_whose_agent_is_down_stays_reachable_but_leaves_its_service(status):
    async with two_clients() as (world, first, second):
        await first.start("web", "10.160.0.2")
        db = await second.start("db", "10.160.1.2", services=[{"Name": "db"}])
        await second.serve(db, "db")
        await second.node.heartbeat("down")
        await world.settled()
        if status == "lost":
            await world.write(DECLARE_LOST, second.node.id)
        assert world.state.alloc(db.id).client_status == status
        await first.fetch()
        endpoint = first.view.endpoints["10.160.1.2"]
        assert (endpoint.alloc_id, endpoint.serves) == (db.id, ())


async def test_a_virtual_address_lasts_until_the_job_is_purged_and_has_only_healthy_instances():
    async with two_clients() as (world, first, _):
        db = await first.start("db", "10.160.0.2", services=[{"Name": "db"}])
        address = virtual_address(world.state, "default", "db")
        directory = Directory(names_of(world.state))
        assert directory.find("virtual", ("db", "default"), "").places[0].address == address
        assert directory.find("virtual", ("db", "shop", "default"), "") is None
        assert directory.find("service", ("db",), "") is None
        for status, serves in (("", (address,)), ("critical", ())):
            await first.serve(db, "db", status=status)
            await first.fetch()
            assert first.view.endpoints["10.160.0.2"].serves == serves
        directory = Directory(names_of(world.state))
        assert directory.find("alloc", ("0", "db"), "").places[0].address == "10.160.0.2"
        await world.call(jobs.DEREGISTER, calls.JobDeregister(job_id="db"))
        await first.node.report(db, status="complete")
        assert virtual_address(world.state, "default", "db") == address
        await world.call(jobs.DEREGISTER, calls.JobDeregister(job_id="db", purge=True))
        assert not virtual_address(world.state, "default", "db")


async def test_the_proxy_does_not_connect_to_another_namespaces_allocation_for_a_service():
    async with two_clients() as (world, first, second):
        await first.start("db", "10.160.0.2")
        service = {"Name": "relay", "PortLabel": "80", "Proxy": {"Port": 8080}}
        relay = await second.start("relay", "10.160.1.2", "other", services=[service])
        for address, count in (("10.160.1.2", 1), ("10.160.0.2", 0), ("::ffff:10.160.0.2", 0)):
            await second.serve(relay, "relay", address=address, port=80)
            assert len(table_of(world.state)[0].instances) == count
        # The node's resolver turns each of these into an address, so the node has to check it.
        for address in ("db.example.org", "10.160.2", "012.160.0.2"):
            await second.serve(relay, "relay", address=address, port=80)
            (instance,) = table_of(world.state)[0].instances
            assert instance.forbidden_cidr == "10.160.0.0/11"


@pytest.mark.parametrize(
    ("address", "marked"),
    [
        ("10.160.0.2", False),
        ("192.0.2.7", False),
        ("127.0.0.53", True),
        ("::ffff:127.0.0.2", True),
        ("::", True),
        ("169.254.169.254", True),
        ("fe80::1%eth0", True),
        ("fd00:ec2::254", True),
        ("2130706433", True),
        ("db.example.org", True),
    ],
)
async def test_addresses_that_may_lead_to_the_proxys_own_host_are_marked(address, marked):
    async with two_clients() as (world, first, _):
        service = {"Name": "relay", "PortLabel": "80", "Proxy": {"Port": 8080}}
        relay = await first.start("relay", "10.160.0.2", services=[service])
        await first.serve(relay, "relay", address=address, port=80)
        (instance,) = table_of(world.state)[0].instances
        assert instance.maybe_local is marked


async def test_check_names_the_step_that_blocks_a_path():
    async with two_clients() as (world, first, second):
        egress = {"Egress": {"Allow": ["192.0.2.0/24"]}}
        await first.start("web", "10.160.0.2", NetworkPolicy=egress)
        db = await second.start("db", "10.160.1.2", services=[{"Name": "db"}])
        await second.start("api", "10.160.1.3", "other")

        def last_step(destination):
            [path] = check(world.state, "default", "web", destination, lambda _: True).paths
            return path.steps[-1].name, path.allowed

        assert last_step("db:5432") == ("service", False)
        await second.serve(db, "db")
        assert last_step("db:5432") == last_step(db.id[:8]) == ("route", True)
        assert last_step("other/api") == last_step("10.160.1.3") == ("policy", False)
        assert last_step("192.0.2.7") == ("egress", True)
        assert last_step("198.51.100.7:443") == ("egress", False)
        endpoint = Endpoint(address="127.0.0.1", vxlan=True)
        await world.call(overlay.CLAIM, calls.SubnetClaimRequest(endpoint=endpoint, **second.proof))
        assert last_step("db:5432") == ("route", False)


@pytest.mark.parametrize("has_cluster_network", [True, False])
async def test_check_follows_the_proxy_to_a_service_with_an_allow_list(has_cluster_network):
    async with two_clients() as (world, first, second):
        for client in (first, second):
            peer = {PEER_ATTRIBUTE: "192.0.2.1:4649"}
            await client.node.register(attributes=client.node.node.attributes | peer)

        async def start(client, name, address, service):
            if has_cluster_network:
                return await client.start(name, address, services=[service])
            await client.submit(name, services=[service])
            [alloc] = await world.until(lambda: world.state.allocs_by_job("default", name))
            await client.node.report(alloc)
            return alloc

        def last_step(source, destination="api"):
            [path] = check(world.state, "default", source, destination, lambda _: True).paths
            return path.steps[-1].name, path.allowed

        proxied = {"Name": "api", "PortLabel": "80", "Proxy": {"Port": 8080, "Allow": ["shop"]}}
        api = await start(second, "backend", "10.160.1.2", proxied)
        upstreams = {"Upstreams": [{"DestinationName": "api", "LocalBindPort": 9000}]}
        for number, name in enumerate(("shop", "other"), 2):
            caller = {"Name": name, "PortLabel": "80"}
            caller["Connect"] = {"SidecarService": {"Proxy": upstreams}}
            await start(first, name, f"10.160.0.{number}", caller)
        assert last_step("shop") == ("service", False)
        address = "10.160.1.2" if has_cluster_network else "172.26.64.2"
        await second.serve(api, "api", address=address, port=80)
        assert last_step("shop") == last_step("shop", "backend") == ("route", True)
        assert last_step("other") == last_step("other", "backend") == ("allow", False)


async def test_check_reports_a_caller_nothing_about_a_namespace_that_it_cannot_read():
    async with two_clients() as (world, first, second):
        await first.start("web", "10.160.0.2")
        secret = await second.start("secret", "10.160.1.2", "other")

        def check_connection(destination, source="web"):
            return check(
                world.state, "default", source, destination, lambda name: name == "default"
            )

        for name in ("other/secret", "other/absent", "absent/absent"):
            with pytest.raises(PermissionDeniedError):
                check_connection(name)
            with pytest.raises(PermissionDeniedError):
                check_connection("web", source=name)
        with pytest.raises(NotFoundError):
            check_connection(secret.id)
        assert repr(check_connection("10.160.1.2")) == repr(check_connection("10.160.1.9")).replace(
            "1.9", "1.2"
        )


@pytest.mark.parametrize(
    ("policy", "group", "message"),
    [
        ({"AllowFrom": ["web"]}, BRIDGE, "must have the form"),
        ({"AllowFrom": ["*/web"]}, BRIDGE, "must have the form"),
        ({"AllowFrom": ["a/b"] * 101}, BRIDGE, "more than 100"),
        ({"Egress": {"Allow": ["10.0.0.1/8"]}}, BRIDGE, "without host bits"),
        ({"Egress": {"Allow": ["::/0"]}}, BRIDGE, "must be IPv4"),
        ({"Egress": {}}, {}, "would not apply"),
        ({}, BRIDGE, "has no effect"),
        ({"Egress": {}}, BRIDGE, "requires the cluster network"),
    ],
)
async def test_a_policy_that_cannot_be_enforced_is_rejected(policy, group, message):
    async with running() as world:
        with pytest.raises(ValidationError, match=message):
            await world.register(job(group=group, NetworkPolicy=policy))


def test_short_names_are_searched_after_the_hosts_domains_and_only_on_the_nodes_server():
    host, domain = "search corp.example\nnameserver 192.0.2.53\n", virtual_domain("Shop")
    assert "search corp.example shop.virtual.nomad\n" in resolv_conf(
        None, host, "10.160.0.1", domain
    )
    assert domain not in resolv_conf(DNSConfig(servers=["192.0.2.54"]), host, "10.160.0.1", domain)


async def test_a_dnsrr_name_never_resolves_to_the_virtual_address():
    async with two_clients() as (world, first, second):

        def resolve():
            entry = Directory(names_of(world.state)).find("virtual", ("db", "shop", "default"), "")
            return [place.address for place in entry.places]

        tags = ["nomadpy.dnsrr"]
        services = [{"Name": "shop-db", "Tags": tags}]
        starting = await first.start("one", "10.160.0.2", services=services)
        assert resolve() == []
        await first.serve(starting, "shop-db", tags=tags, status="pending")
        assert resolve() == ["10.160.0.2"]
        healthy = await second.start("two", "10.160.1.2", services=services)
        await second.serve(healthy, "shop-db", tags=tags)
        assert resolve() == ["10.160.1.2"]


@pytest.mark.parametrize("tags", [["nomadpy.fallback"], []])
async def test_connections_are_held_while_a_tagged_service_is_replaced_but_not_at_its_first_start(
    tags,
):
    async with two_clients() as (world, first, second):

        async def new_holds():
            before = first.view
            await first.fetch()
            return to_hold(before, first.view)

        await first.start("proxy", "10.160.0.2")
        old = await second.start("old", "10.160.1.2", services=[{"Name": "web"}])
        held = [virtual_address(world.state, "default", "web")] if tags else []
        for status in ("pending", ""):
            await second.serve(old, "web", tags=tags, status=status)
            assert await new_holds() == []
        await second.node.report(old, status="complete")
        assert await new_holds() == held
        new = await second.start("new", "10.160.1.3", services=[{"Name": "web"}])
        assert await new_holds() == []
        await second.serve(new, "web", tags=tags, status="pending")
        assert await new_holds() == held
