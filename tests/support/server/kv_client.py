"""Call the KV and session methods of a simulated cluster."""

import asyncio
import base64

import msgspec

from nomadpy.models import calls
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.consul.kv import KVOperation
from nomadpy.models.envelope import WriteOptions
from nomadpy.rpc.methods import kv, namespaces
from tests.support.server.server_world import body

SECOND = 1_000_000_000


class KVClient:
    """One caller, with its namespace and token."""

    def __init__(self, world, namespace="default", token="", at=None):
        self.world, self.at = world, at
        self.scope = {"namespace": namespace, "token": token}

    async def call(self, method, kind, request_id="", **fields):
        options = WriteOptions(request_id=request_id, **self.scope)
        return await self.world.call(method, kind(options=options, **fields), at=self.at)

    async def apply(self, verb, key, value=b"", **fields):
        operation = KVOperation(verb=verb, key=key, value=value, **fields)
        return body(await self.call(kv.APPLY, calls.KVWrite, operation=operation))

    async def put(self, key, value=b"x"):
        assert await self.apply("set", key, value)

    async def transact(self, *operations, request_id=""):
        """Each operation is a verb, a key and optionally a value."""
        fields = ("verb", "key", "value")
        sent = [
            KVOperation(**dict(zip(fields, operation, strict=False))) for operation in operations
        ]
        reply = await self.call(kv.TRANSACTION, calls.KVTransaction, request_id, operations=sent)
        return msgspec.json.decode(reply.body)

    async def read(self, key, *flags, separator="", **options):
        flags = dict.fromkeys(flags, "") | ({"separator": separator} if separator else {})
        return await self.world.read(kv.GET, key, flags=flags, at=self.at, **self.scope, **options)

    async def get(self, key):
        return (await self.values(key)).get(key)

    async def values(self, key, *flags):
        rows = body(await self.read(key, *flags))
        return {row["Key"]: base64.b64decode(row["Value"] or "") for row in rows}

    async def keys(self, prefix="", separator=""):
        return body(await self.read(prefix, "keys", separator=separator))

    async def watch(self, key, *flags):
        """Return the task of a query that is blocked on the current result."""
        index = (await self.read(key, *flags)).index
        task = asyncio.create_task(self.read(key, *flags, min_index=index))
        await asyncio.sleep(1)
        assert not task.done()
        return task

    async def session(self, node="n0", **fields):
        fields.setdefault("lock_delay_ns", 0)
        response = await self.call(kv.CREATE_SESSION, calls.SessionCreate, node=node, **fields)
        return body(response)["ID"]

    async def sessions(self):
        return [row["ID"] for row in await self.world.get(kv.LIST_SESSIONS, **self.scope)]

    async def renew(self, session):
        await self.call(kv.RENEW_SESSION, calls.Write, id=session)

    async def destroy(self, session):
        await self.call(kv.DESTROY_SESSION, calls.Write, id=session)

    async def namespace(self, name, **fields):
        """Create or replace a namespace, and return a client in it with the same token."""
        namespace = Namespace(name=name, **fields)
        await self.call(namespaces.UPSERT, calls.NamespaceWrite, namespace=namespace)
        return KVClient(self.world, name, self.scope["token"])
