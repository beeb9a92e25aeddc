"""KV.Get: read a key, a tree or key names, with blocking queries that watch only those keys."""

import asyncio
import hashlib
import io
from typing import Any

import msgspec

from nomadpy.feature_state.catalog import sharing
from nomadpy.feature_state.kv import entries, lookup
from nomadpy.feature_state.kv.schema import KV
from nomadpy.models import calls
from nomadpy.models.consul.kv import StoredEntry, stored_bytes
from nomadpy.models.envelope import Answer
from nomadpy.rpc.authorization import namespace_of
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import kv
from nomadpy.runtime.response_budget import LARGE_BYTES
from nomadpy.server.integrations.kv.database_keys import database_at
from nomadpy.server.integrations.kv.validation import check_key
from nomadpy.server.integrations.kv.values import Values
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.reads.list_pacing import Steps
from nomadpy.server.kernel.reads.listing import STEP, STEP_BYTES
from nomadpy.server.kernel.reads.query import Found, Scan
from nomadpy.server.kernel.reads.response_cache import Body, SharedBodies
from nomadpy.state import schema
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.watch import Key

_encode = msgspec.json.Encoder().encode
_ENTRY_OVERHEAD_BYTES = 90


class KVReads:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._queries = services.queries
        self._keyring = services.keyring
        self._bodies = SharedBodies()
        self._encoding = asyncio.Lock()
        services.router.register(kv.GET, self.get)

    async def get(self, context: CallContext, request: calls.Read) -> Answer:
        """See `kv.GET`."""
        namespace, key, flags = namespace_of(request), request.id, request.flags
        permissions = context.principal.rights
        is_prefix = "keys" in flags or "recurse" in flags
        check_key(key, is_prefix=is_prefix)
        capability = "list" if "keys" in flags else "read"

        def allowed(name: str) -> bool:
            return permissions.allows_key(namespace, name, capability)

        def namespaces(snapshot: Snapshot) -> list[str]:
            # A namespace that is shared with this one must not add keys to its databases.
            if "local" in flags or database_at(snapshot, namespace, key):
                return [namespace]
            return sharing.visible_namespaces(snapshot, namespace)

        def watched(snapshot: Snapshot) -> list[Key]:
            kind = "prefix" if is_prefix else "table"
            return [
                sharing.WATCH,
                *((kind, KV.name, (name, key)) for name in namespaces(snapshot)),
            ]

        def scan(snapshot: Snapshot) -> Scan:
            visible = namespaces(snapshot)
            if "keys" in flags:
                separator = flags.get("separator", "")
                index, names = yield from lookup.names(snapshot, visible, key, separator, allowed)
                return Found(index=index, value=names)
            index, matches = yield from lookup.tree(snapshot, visible, key, allowed)
            return Found(index=index, value=(snapshot, matches))

        def read(snapshot: Snapshot) -> Found | Scan:
            entries.require_namespace(snapshot, namespace)
            if is_prefix:
                return scan(snapshot)
            index, matches = lookup.one(snapshot, namespaces(snapshot), key)
            return Found(index=index, value=(snapshot, matches))

        render = None if "keys" in flags else self._decrypt
        return await self._queries.answer(request.options, watched, read, render=render)

    async def _decrypt(self, result: Any) -> bytes:
        """Build the response only once a query returns, and in steps if it is large."""
        snapshot, matches = result
        values = Values(self._keyring, snapshot)
        if len(matches) <= 1:
            return _encode([values.pair(entry) for entry in matches])
        summary = _Summary()
        await self._queries.pace.finish(summary.scan(matches))
        if summary.size <= LARGE_BYTES:
            return await self._encode_array(values, matches)

        async def encode_serially() -> Body:
            async with self._encoding:
                return Body(await self._encode_array(values, matches))

        # Callers who may see the same keys share the response, whatever their tokens and prefixes.
        versions = (snapshot.table_index(schema.RESTORED),)
        return (await self._bodies.get(summary.digest.digest(), versions, encode_serially)).body

    async def _encode_array(self, values: Values, matches: list[StoredEntry]) -> bytes:
        body = io.BytesIO()
        await self._queries.pace.finish(_write_array(body, values, matches))
        return body.getvalue()


class _Summary:
    """A result's approximate size in bytes, and a digest that identifies it."""

    def __init__(self) -> None:
        self.size = 0
        self.digest = hashlib.blake2b()

    def scan(self, found: list[StoredEntry]) -> Steps:
        for start in range(0, len(found), lookup.SCAN_STEP):
            batch = found[start : start + lookup.SCAN_STEP]
            self.size += sum(map(stored_bytes, batch)) + _ENTRY_OVERHEAD_BYTES * len(batch)
            versions = [(row.namespace, row.key, row.modify_index, row.session) for row in batch]
            self.digest.update(_encode(versions))
            yield None


def _write_array(body: io.BytesIO, values: Values, matches: list[StoredEntry]) -> Steps:
    size = 0
    for position, entry in enumerate(matches):
        body.write(b"," if position else b"[")
        body.write(_encode(values.pair(entry)))
        size += stored_bytes(entry)
        if size > STEP_BYTES or position % STEP == STEP - 1:
            size = 0
            yield None
    body.write(b"]")
