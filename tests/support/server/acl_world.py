"""A server with access control, and callers with tokens."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import msgspec

from nomadpy.daemon.setup.server_process import ServerProcess
from nomadpy.models.access.acl import Policy, Role, RolePolicy
from nomadpy.models.access.acl_requests import (
    ACLToken,
    BootstrapWrite,
    PolicyWrite,
    RoleWrite,
    TokenWrite,
)
from nomadpy.models.calls import Read, Write
from nomadpy.models.envelope import QueryOptions, WriteOptions
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import acl
from tests.support.server.server_world import World, body, running

READ = 'namespace "default" { policy = "read" }'
UUID = "11111111-2222-4333-8444-555555555555"


class Operator:
    """Calls with one token, at the leader or another server."""

    def __init__(self, world: World, secret: str = "", *, at: ServerProcess | None = None) -> None:
        self.world = world
        self.secret = secret
        self.at = at

    async def get(self, method: Method[Any, Any], name: str = "", **flags: str) -> Any:
        options = QueryOptions(token=self.secret)
        request = Read(id=name, options=options, flags=flags)
        return body(await self.world.call(method, request, at=self.at))

    async def write_by_id(self, method: Method[Any, Any], name: str = "") -> Any:
        return await self.write(method, Write(id=name))

    async def write(self, method: Method[Any, Any], request: Any, *, request_id: str = "") -> Any:
        options = WriteOptions(token=self.secret, request_id=request_id)
        request = msgspec.structs.replace(request, options=options)
        return body(await self.world.call(method, request, at=self.at))

    async def policy(self, name: str, rules: str = READ, **kwargs: Any) -> Any:
        policy = Policy(name=name, rules=rules, **kwargs)
        return await self.write(acl.UPSERT_POLICY, PolicyWrite(policy=policy))

    async def token(self, *policies: str, **kwargs: Any) -> Any:
        requested = ACLToken(**{"type": "client", "policies": list(policies), **kwargs})
        return await self.write(acl.UPSERT_TOKEN, TokenWrite(wanted=requested))

    async def role(self, name: str, *policies: str, **kwargs: Any) -> Any:
        links = [RolePolicy(name=policy) for policy in policies]
        role = Role(name=name, policies=links, **kwargs)
        return await self.write(acl.UPSERT_ROLE, RoleWrite(role=role))


@asynccontextmanager
async def managed(**settings: Any) -> AsyncIterator[Operator]:
    """A server with access control, and its first management token."""
    async with running(acl_enabled=True, **settings) as world:
        token = await Operator(world).write(acl.BOOTSTRAP, BootstrapWrite())
        yield Operator(world, token["SecretID"])
