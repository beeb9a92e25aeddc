"""Helpers for tests of Consul's view of the catalog."""

import json
from typing import Any

from nomadpy.models import calls
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.envelope import WriteOptions
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import catalog, namespaces
from tests.support.server.server_world import FakeNode, World

ADDRESS = "10.0.0.7"


async def client(world: World, name: str = "n0") -> FakeNode:
    node = await world.node(name)
    attributes = {**(node.node.attributes or {}), "unique.network.ip-address": ADDRESS}
    await node.register(attributes={**attributes, "nomad.service_discovery": "true"})
    return node


async def put(
    world: World,
    method: Method[Any, Any],
    body: Any = None,
    identity: str = "",
    *,
    namespace: str = "default",
    token: str = "",
    node: str = "n0",
    **flags: str,
) -> None:
    request = calls.CatalogWrite(
        node=node,
        id=identity,
        body=b"" if body is None else json.dumps(body).encode(),
        flags=flags,
        options=WriteOptions(namespace=namespace, token=token),
    )
    await world.call(method, request)


async def share(world: World, name: str, *readers: str) -> None:
    namespace = Namespace(name=name, shared_with=list(readers))
    await world.call(namespaces.UPSERT, calls.NamespaceWrite(namespace=namespace))


async def ports(world: World, name: str, *, namespace: str = "default", **flags: str) -> list[int]:
    """The ports of a service's instances."""
    rows = await world.get(catalog.HEALTH_SERVICE, name, namespace=namespace, flags=flags)
    return [row["Service"]["Port"] for row in rows]


async def statuses(world: World, name: str) -> dict[str, str]:
    rows = await world.get(catalog.HEALTH_CHECKS, name)
    return {row["CheckID"]: row["Status"] for row in rows}
