"""Check and sign each request that a node sends to the cluster's storage, and delete on its behalf.

A node never gets the storage key, or a signature that could destroy a backup. See nomadpy/backups/trash.py.
"""

import asyncio
import importlib
import re
from contextlib import AbstractAsyncContextManager

from nomadpy.backups.database_scope import DatabaseScope, replaces_object
from nomadpy.backups.node_bucket import NodeBucket, node_bucket
from nomadpy.backups.signed_requests import DIGEST, only, sign
from nomadpy.models.cluster.backup_calls import (
    Authorization,
    DatabaseRequest,
    RepositoryLocation,
    RepositoryLocations,
    RepositoryRequest,
)
from nomadpy.models.cluster.backups import Storage
from nomadpy.models.job_owner import owning_database
from nomadpy.rpc.dispatch import CallContext
from nomadpy.runtime.errors import InvalidRequestError, PermissionDeniedError
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.applications.backups import node_rights
from nomadpy.server.applications.backups.fence import BackupFence
from nomadpy.server.applications.backups.node_rights import Place, Right
from nomadpy.server.applications.backups.secrets import Secrets, load_secrets
from nomadpy.server.cluster.cluster_settings.store import SettingsStore
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.storage.backup_tickets import read_ticket
from nomadpy.server.storage.host_volumes.databases import settings_for
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.tables.restore_mode import are_backups_read_only

MAX_DELETED = 1000
"""S3's limit for a bulk deletion."""
_HEADERS = ("content-length", "content-md5", "range", DIGEST)


class NodeAccess:
    """RPC handlers. They run on the server that the node called, so the context has the node's own certificate."""

    def __init__(self, services: Services, fence: BackupFence) -> None:
        self._core = services.core
        self._queries = services.queries
        self._keyring = services.keyring
        self._store = SettingsStore(services.core, services.keyring)
        self._fence = fence
        self._is_loaded = False

    async def open_repository(
        self, context: CallContext, request: RepositoryRequest
    ) -> RepositoryLocations:
        """An earlier repository's password is revealed only if it exists, because the others derive from it."""
        storage, (current, *earlier) = await self._places(context, request)
        async with self._bucket(storage, request.node_id) as bucket:
            existing = [place for place in earlier if await bucket.has(place.directory + "config")]
        return RepositoryLocations(
            locations=[
                RepositoryLocation(
                    url=place.url, password=place.password, is_writable=place.right == Right.WRITE
                )
                for place in (current, *existing)
            ]
        )

    async def authorize_repository(
        self, context: CallContext, request: RepositoryRequest
    ) -> Authorization:
        """Authorize one of restic's requests."""
        storage, (current, *earlier) = await self._places(context, request)
        place = next((row for row in (current, *earlier) if row.url == request.location), None)
        if place is None:
            raise PermissionDeniedError("the backup destination has changed; try again")
        key = node_rights.checked_key(place, request)
        if request.method == "LIST":
            query = {"list-type": "2", "prefix": key}
            if request.continuation:
                query["continuation-token"] = request.continuation
            return Authorization(signed=sign(storage, "GET", "", query))
        if request.method == "DELETE" and request.kind != "locks":
            async with self._bucket(storage, request.node_id) as bucket:
                await bucket.discard([key])
            return Authorization()
        if (request.method, request.kind) == ("PUT", "config"):
            async with self._bucket(storage, request.node_id) as bucket:
                if place != current or await bucket.has(key):
                    raise PermissionDeniedError("a repository's config file cannot be replaced")
        return Authorization(signed=sign(storage, request.method, key, {}, _headers(request)))

    async def authorize_database(self, _: CallContext, request: DatabaseRequest) -> Authorization:
        """Authorize one of pgBackRest's requests. A stale read keeps WAL archiving going without a quorum."""
        state, secrets = await self._read(request, allow_stale=request.allow_stale)
        scope, storage = self._database_scope(state, secrets, request), secrets.storage
        if request.deleted:
            if len(request.deleted) > MAX_DELETED:
                raise InvalidRequestError(f"a request can delete up to {MAX_DELETED} objects")
            for key in request.deleted:
                scope.check("DELETE", key, {})
            async with self._bucket(storage, request.node_id) as bucket:
                await bucket.discard(request.deleted)
            return Authorization()
        method, key, query = request.method, request.key, request.query
        scope.check(method, key, query)
        if method == "DELETE" and not query:
            raise PermissionDeniedError("only servers delete backups")
        if replaces_object(method, query):
            async with self._bucket(storage, request.node_id) as bucket:
                await bucket.keep_copy(key)
        return Authorization(signed=sign(storage, method, key, query, _headers(request)))

    def _database_scope(
        self, state: Snapshot, secrets: Secrets, request: DatabaseRequest
    ) -> DatabaseScope:
        jobs = (
            alloc.job
            for alloc in state.allocs_by_node(request.node_id)
            if alloc.namespace == request.namespace
        )
        is_member = any(owning_database(job) == request.stanza for job in jobs)
        namespace = state.namespace(request.namespace)
        if not is_member or namespace is None:
            raise PermissionDeniedError("the node runs no member of that database")
        settings = settings_for(self._keyring, state, request.namespace, request.stanza) or {}
        is_restoring = (settings.get("id"), settings.get("state")) == (request.stanza, "creating")
        return DatabaseScope(
            secrets.database_repositories(namespace),
            request.stanza,
            source=settings.get("restore_source", "") if is_restoring else "",
            read_only=are_backups_read_only(state),
        )

    async def _places(
        self, context: CallContext, request: RepositoryRequest
    ) -> tuple[Storage, list[Place]]:
        state, secrets = await self._read(request, allow_stale=False)
        node_id, name = request.node_id, request.repository
        ticket = read_ticket(self._store, state, node_id, name, self._core.clock.now_ns())
        is_server = context.peer.role == "server"
        rows = node_rights.places(state, secrets, node_id, name, ticket, is_server=is_server)
        return secrets.storage, rows

    async def _read(
        self, request: RepositoryRequest | DatabaseRequest, *, allow_stale: bool
    ) -> tuple[Snapshot, Secrets]:
        await self._fence.wait_for_first_check()
        if not self._is_loaded:
            await asyncio.to_thread(importlib.import_module, "botocore.auth")
            self._is_loaded = True
        await (self._queries.caught_up() if allow_stale else self._queries.consistent())
        state = self._core.snapshot()
        known_node(state, request.node_id, request.secret_id)
        return state, load_secrets(self._store, state)

    def _bucket(self, storage: Storage, node_id: str) -> AbstractAsyncContextManager[NodeBucket]:
        return node_bucket(storage, node_id, self._core.clock.now_ns())


def _headers(request: RepositoryRequest | DatabaseRequest) -> dict[str, str]:
    """Any other header could make the storage copy an object, or change its ACL."""
    headers = only(request.headers, _HEADERS)
    is_valid = all(re.fullmatch(r"[!-~]{1,128}", value) for value in headers.values())
    if not is_valid or not re.fullmatch(
        r"([0-9a-f]{64}|UNSIGNED-PAYLOAD)?", headers.get(DIGEST, "")
    ):
        raise PermissionDeniedError("the request has an invalid header")
    return headers
