"""Services, nodes and checks that are registered through Consul's API."""

import asyncio
import contextlib
import json
import random
from typing import Any

import pytest

from nomadpy.feature_state.catalog import external
from nomadpy.fsm import commands
from nomadpy.models.access.acl import JobACL
from nomadpy.models.calls import SignIdentitiesRequest
from nomadpy.rpc.methods import allocs, catalog, service_registrations
from nomadpy.runtime.errors import (
    InvalidRequestError,
    NotFoundError,
    PermissionDeniedError,
    TooLargeError,
)
from nomadpy.server.integrations.catalog import requests
from tests.support.server.acl_world import managed
from tests.support.server.catalog_world import ADDRESS, client, ports, put, statuses
from tests.support.server.server_world import World, job, running

TTL = {"Name": "db", "Port": 5432, "Check": {"TTL": "10s", "DeregisterCriticalServiceAfter": "2m"}}


async def renew(world: World, status: str = "passing") -> None:
    await put(world, catalog.UPDATE_CHECK, identity="service:db", status=status)


async def test_an_external_service_is_in_both_views() -> None:
    async with running() as world:
        await client(world)
        await put(world, catalog.REGISTER_SERVICE, TTL)
        (row,) = await world.get(service_registrations.GET_SERVICE, "db")
        assert (row["Address"], row["Port"], row["Status"]) == (ADDRESS, 5432, "failure")
        assert await ports(world, "db", passing="") == []
        await renew(world)
        assert await ports(world, "db", passing="") == [5432]
        assert list(await world.get(catalog.AGENT_CHECKS, flags={"node": "n0"}))[-1] == "service:db"
        await put(world, catalog.SERVICE_MAINTENANCE, identity="db", enable="true")
        await put(world, catalog.REGISTER_SERVICE, TTL, **{"replace-existing-checks": "true"})
        assert await statuses(world, "db") == {
            "_service_maintenance:db": "critical",
            "service:db": "passing",
        }
        await put(world, catalog.DEREGISTER_SERVICE, identity="db")
        assert await world.get(service_registrations.GET_SERVICE, "db") == []
        with pytest.raises(NotFoundError, match="Unknown check ID"):
            await renew(world)


async def test_renewals_write_nothing_and_a_silent_service_expires_and_is_removed() -> None:
    async with running() as world:
        await client(world)
        await put(world, catalog.REGISTER_SERVICE, TTL)
        await renew(world)
        index = world.state.table_index("service_details")
        for _ in range(5):
            await asyncio.sleep(9)
            await renew(world)
        assert world.state.table_index("service_details") == index
        await asyncio.sleep(11)
        assert await statuses(world, "db") == {"service:db": "critical"}
        await asyncio.sleep(110)
        assert await ports(world, "db") == [5432]
        await asyncio.sleep(11)
        assert await ports(world, "db") == []


async def test_services_without_an_address_follow_their_external_node() -> None:
    async with running() as world:
        body = {"Node": "rds", "Address": "10.1.1.1", "Service": {"Service": "db"}}
        await put(world, catalog.REGISTER, body)
        await put(world, catalog.REGISTER, {"Node": "rds", "Address": "10.2.2.2"})
        (row,) = await world.get(catalog.SERVICE, "db")
        assert (row["Address"], row["ServiceAddress"]) == ("10.2.2.2", "")
        (row,) = await world.get(service_registrations.GET_SERVICE, "db")
        assert row["Address"] == "10.2.2.2"
        await put(world, catalog.DEREGISTER, {"Node": "rds"})
        assert await world.get(catalog.NODE, "rds") is None
        assert await ports(world, "db") == []


@pytest.mark.parametrize(("datacenter", "warnings"), [("dc1", 0), ("typo", 1)])
async def test_a_node_in_an_unknown_datacenter_is_stored_with_one_warning(
    caplog, datacenter, warnings
):
    async with running() as world:
        body = {"Node": "rds", "Address": "10.1.1.1", "Datacenter": datacenter}
        for _ in range(2):
            await put(world, catalog.REGISTER, body)
        assert (await world.get(catalog.NODE, "rds"))["Node"]["Datacenter"] == datacenter
    assert caplog.text.count("datacenter without agents") == warnings


async def test_a_registration_cannot_move_a_client_node_and_ends_with_it() -> None:
    async with running() as world:
        node = await client(world)
        body = {"Node": "N0", "Address": "10.6.6.6", "Service": {"Service": "db"}}
        await put(world, catalog.REGISTER, body)
        assert (await world.get(catalog.SERVICE, "db"))[0]["Address"] == ADDRESS
        await world.leader.server.core.propose(commands.NodeDeregister(node_ids=[node.id]))
        assert await world.get(service_registrations.GET_SERVICE, "db") == []


async def test_a_token_changes_only_the_names_that_its_policy_lists() -> None:
    async with managed() as operator:
        world = operator.world
        await client(world)
        rules = 'namespace "default" {\n service "app-*" { policy = "write" }\n}'
        await operator.policy("app", rules)
        token = (await operator.token("app"))["SecretID"]
        await put(world, catalog.REGISTER_SERVICE, TTL, token=operator.secret)
        rds = {"Node": "rds", "Address": "10.1.1.1", "Service": {"Service": "pg"}}
        await put(world, catalog.REGISTER, rds, token=operator.secret)
        await put(world, catalog.REGISTER_SERVICE, {"Name": "app-1"}, token=token)
        await put(world, catalog.REGISTER, {**rds, "Service": {"Service": "app-1"}}, token=token)
        own = {"Node": "own", "Address": "10.1.1.2", "Service": {"Service": "app-2"}}
        await put(world, catalog.REGISTER, own, token=token)
        stolen = {"Name": "app-1", "Check": {"CheckID": "service:db", "TTL": "5s"}}
        moved = {**rds, "Address": "10.6.6.6", "Service": {"Service": "app-1"}}
        denied: list[tuple[Any, Any, dict[str, str]]] = [
            (catalog.REGISTER_SERVICE, {"Name": "db", "ID": "db2"}, {}),
            (catalog.REGISTER_SERVICE, {"Name": "app-1", "ID": "db"}, {}),
            (catalog.REGISTER_SERVICE, stolen, {}),
            (catalog.REGISTER_SERVICE, {"Name": "app-1"}, {"namespace": "other"}),
            (catalog.REGISTER_CHECK, {"Name": "whole node", "TTL": "5s"}, {}),
            (catalog.REGISTER_CHECK, {"Name": "c", "TTL": "5s", "ServiceID": "db"}, {}),
            (catalog.REGISTER, moved, {}),
            (catalog.REGISTER, {"Node": "own", "Address": "10.6.6.6"}, {}),
            (catalog.DEREGISTER, {"Node": "rds"}, {}),
            (catalog.DEREGISTER_SERVICE, None, {"identity": "db"}),
            (catalog.DEREGISTER_CHECK, None, {"identity": "service:db"}),
            (catalog.UPDATE_CHECK, {"Status": "passing"}, {"identity": "service:db"}),
            (catalog.SERVICE_MAINTENANCE, None, {"identity": "db", "enable": "true"}),
            (catalog.NODE_MAINTENANCE, None, {"enable": "true"}),
        ]
        for method, body, kwargs in denied:
            for secret in (token, ""):
                with pytest.raises(PermissionDeniedError):
                    await put(world, method, body, token=secret, **kwargs)
        with pytest.raises(PermissionDeniedError):
            await world.get(catalog.SERVICES, token=token)


async def test_errors_reveal_no_services_or_checks_to_another_namespace() -> None:
    async with managed() as operator:
        world = operator.world
        await client(world)
        await operator.policy("other", 'namespace "other" {\n service "*" { policy = "write" }\n}')
        token = (await operator.token("other"))["SecretID"]

        async def errors() -> list[str]:
            requests: list[tuple[Any, Any, dict[str, str]]] = [
                (catalog.UPDATE_CHECK, {"Status": "passing"}, {"identity": "service:one"}),
                (catalog.DEREGISTER_CHECK, None, {"identity": "service:one"}),
                (catalog.DEREGISTER_SERVICE, None, {"identity": "one"}),
                (catalog.SERVICE_MAINTENANCE, None, {"identity": "one", "enable": "true"}),
                (catalog.REGISTER_CHECK, {"Name": "c", "TTL": "5s", "ServiceID": "one"}, {}),
                (catalog.DEREGISTER, {"Node": "n0", "ServiceID": "one"}, {}),
            ]
            messages = []
            for method, body, kwargs in requests:
                with pytest.raises(PermissionDeniedError) as denied:
                    await put(world, method, body, token=token, **kwargs)
                messages.append(str(denied.value))
            return messages

        before = await errors()
        await put(world, catalog.REGISTER_SERVICE, {**TTL, "ID": "one"}, token=operator.secret)
        assert await errors() == before


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"Check": {"Args": ["true"], "Interval": "1s"}}, r"script checks \(Args\) cannot"),
        ({"Check": {"http": "http://db.test/", "interval": "1s"}}, "whose host is an IP address"),
        ({"Check": {"HTTP": "file://127.0.0.1:1/x", "Interval": "1s"}}, "http:// or https://"),
        ({"Check": {"TCP": "127.0.0.1:1"}}, "Interval must be"),
        ({"Check": {"TCP": "127.0.0.1:1", "Interval": "1s"}}, "only clients run"),
        ({"Checks": [{"GRPC": "db.test:1"}]}, "GRPC checks cannot"),
        ({"Check": {"TTL": "1ns"}}, "TTL must be at least 0.001s"),
        ({"Check": {"TTL": "5s", "CheckID": "serfHealth"}}, "is reserved"),
        ({"Kind": "connect-proxy"}, '"Kind" is not supported'),
        ({"Connect": {"Native": True}}, '"Connect" is not supported'),
        ({"Connect": {"SidecarService": {}}}, '"Connect" is not supported'),
        ({"Name": "Nomad"}, "reserved for agents"),
        ({"Port": 70000}, "Invalid port"),
        ({"Address": "::"}, "Invalid address"),
    ],
)
async def test_unsupported_registrations_are_rejected_by_name(fields: Any, message: str) -> None:
    async with running() as world:
        with pytest.raises(InvalidRequestError, match=message):
            await put(world, catalog.REGISTER_SERVICE, {"Name": "db", **fields})


async def test_a_namespace_has_a_limited_number_of_services(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(external, "MAX_SERVICES", 1)
    async with running() as world:
        await client(world)
        for _ in range(2):
            await put(world, catalog.REGISTER_SERVICE, {"Name": "a"})
        with pytest.raises(InvalidRequestError, match="the limit is 1 external services"):
            await put(world, catalog.REGISTER_SERVICE, {"Name": "b"})


def test_any_json_is_parsed_or_rejected() -> None:
    rng = random.Random(1)
    keys = """Name Service Node Address Port Tags Meta Check Checks TTL Weights Passing TaggedAddresses Status
    Definition ID NodeMeta""".split()
    leaves = [None, True, -1, 80, 1e300, 2**63, "", "web", "10s", "passing", "\0", "9" * 400 + "h"]

    def value(depth: int) -> Any:
        kind = rng.randrange(4 if depth else 2)
        if kind < 2:
            return rng.choice(leaves)
        return fields(depth - 1) if kind == 2 else [value(depth - 1)]

    def fields(depth: int) -> dict[str, Any]:
        return {key: value(depth) for key in rng.sample(keys, rng.randrange(3))}

    for _ in range(3000):
        for parse, valid in (
            (requests.service_registration, {"Name": "web"}),
            (requests.check_registration, {"Name": "c", "TTL": "5s"}),
            (requests.catalog_registration, {"Node": "n", "Address": "h"}),
        ):
            with contextlib.suppress(InvalidRequestError, TooLargeError):
                parse(json.dumps({**valid, **fields(3)}).encode(), "default", "n0")


async def test_a_task_registers_only_the_names_that_its_job_declares() -> None:
    async with managed() as operator:
        world = operator.world
        node = await client(world)
        await operator.policy("anonymous", 'namespace "default" { policy = "write" }')
        await world.register(job(count=1, group={"Services": [{"Name": "pg"}]}))
        await world.settled()
        request = SignIdentitiesRequest(
            node_id=node.id, secret_id=node.node.secret_id, alloc_id=node.wanted()[0].id, task=""
        )
        token = (await world.call(allocs.SIGN_IDENTITIES, request)).identities[0].jwt
        await put(world, catalog.REGISTER_SERVICE, TTL, token=operator.secret)
        await put(world, catalog.REGISTER_SERVICE, {"Name": "pg", "ID": "pg/0"}, token=token)
        await put(world, catalog.DEREGISTER_SERVICE, identity="pg/0", token=token)
        for body, namespace in (
            ({"Name": "other"}, "default"),
            ({"Name": "pg", "ID": "db"}, "default"),
            ({"Name": "pg"}, "other"),
        ):
            with pytest.raises(PermissionDeniedError):
                await put(world, catalog.REGISTER_SERVICE, body, namespace=namespace, token=token)
        rules = 'namespace "default" {\n service "*" { policy = "deny" }\n}'
        await operator.policy("deny", rules, job_acl=JobACL(namespace="default", job_id="web"))
        with pytest.raises(PermissionDeniedError):
            await put(world, catalog.REGISTER_SERVICE, {"Name": "pg"}, token=token)
