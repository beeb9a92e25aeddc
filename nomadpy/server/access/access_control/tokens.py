"""ACL.Bootstrap, ACL.WhoAmI and the token endpoints, including one-time tokens.

Each attempt of a request generates different token IDs, so a retry finds the original token by
its index.
"""

import contextlib
import re
from collections.abc import Iterable
from pathlib import Path

import msgspec

from nomadpy.acl.missing_permission import refusal
from nomadpy.fsm import commands
from nomadpy.hcl.text_files import read_text
from nomadpy.models import calls
from nomadpy.models.access.acl import OneTimeToken, Token
from nomadpy.models.access.acl_requests import (
    ACLToken,
    BootstrapWrite,
    OneTimeTokenExchange,
    TokenWrite,
)
from nomadpy.models.envelope import Answer
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import acl, servers
from nomadpy.runtime import logs
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError, PermissionDeniedError
from nomadpy.server.access.access_control.guards import digest, registration
from nomadpy.server.access.access_control.token_validation import (
    ANONYMOUS_TOKEN,
    shown_one_time_token,
    shown_token,
    stored_token,
    token_stub,
)
from nomadpy.server.kernel.endpoint_base import Services, appears, commit, created_at, written
from nomadpy.server.kernel.long_work import RunBlocking
from nomadpy.server.kernel.reads.listing import Listing
from nomadpy.server.kernel.reads.query import Found, check_uuid, check_uuid_prefix, truth
from nomadpy.server.kernel.reads.response_cache import encode
from nomadpy.state.engine.ordered import Span
from nomadpy.state.engine.snapshot import Snapshot

log = logs.get(__name__)

ONE_TIME_NS = 600 * 1_000_000_000
"""How long a one-time token may be exchanged."""
NEW_CLUSTER_S = 5.0
"""How long bootstrap waits for a new cluster's first log entries."""
RESET_FILE = "acl-bootstrap-reset"

_UUID = re.compile(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")


class Tokens:
    """RPC handlers."""

    def __init__(self, services: Services, run_blocking: RunBlocking) -> None:
        """run_blocking: runs a function off the event loop."""
        self._core = services.core
        self._queries = services.queries
        self._run_blocking = run_blocking
        register = registration(services)
        register(acl.BOOTSTRAP, self.bootstrap)
        register(acl.LIST_TOKENS, self.list)
        register(acl.GET_TOKEN, self.get)
        register(acl.SELF, self.self_)
        register(acl.UPSERT_TOKEN, self.upsert)
        register(servers.CREATE_ADMIN_TOKEN, self.create_admin)
        register(acl.DELETE_TOKEN, self.delete)
        register(acl.UPSERT_ONE_TIME_TOKEN, self.upsert_one_time)
        register(acl.EXCHANGE_ONE_TIME_TOKEN, self.exchange_one_time)

    # -- reads ----------------------------------------------------------------------------------------------

    async def list(self, context: CallContext, request: calls.Read) -> Answer:
        """List tokens without their secrets, oldest first, or by accessor ID if there is a prefix."""
        prefix, only_global = request.options.prefix, truth(request.flags, "global")
        if prefix:
            check_uuid_prefix(prefix, "acl token")

        def read(snapshot: Snapshot) -> Listing[Token]:
            tokens: Span[Token] = (
                snapshot.acl_tokens_by_prefix(prefix) if prefix else snapshot.acl_tokens_by_age()
            )
            return Listing(
                tokens.where(lambda token: token.is_global) if only_global else tokens,
                request.options,
                token=lambda t: t.accessor_id if prefix else (t.create_index, t.accessor_id),
                row=lambda token: encode(token_stub(snapshot, token)),
                shown=lambda token: token_stub(snapshot, token),
            )

        # Rows include role names.
        tables = ("acl_tokens", "acl_roles")
        return await self._queries.page(context, acl.LIST_TOKENS, request, tables, read)

    async def get(self, context: CallContext, request: calls.Read) -> Answer:
        """Read a token by accessor ID. Requires a management token or the token itself."""
        principal = context.principal
        if not principal.rights.management and request.id != principal.accessor_id:
            raise refusal(("management",))
        check_uuid(request.id, "acl token")

        def read(snapshot: Snapshot) -> Found:
            token = snapshot.acl_token(request.id)
            if token is None:
                index = snapshot.table_index("acl_tokens")
                return Found(index=index, missing="ACL token not found")
            return Found(index=token.modify_index, value=shown_token(snapshot, token))

        return await self._queries.answer(
            request.options, [("table", "acl_tokens", request.id)], read
        )

    async def self_(self, context: CallContext, request: calls.Read) -> Answer:
        """The caller's own token. It never waits for a change."""
        principal = context.principal

        def read(snapshot: Snapshot) -> Found:
            if principal.kind == "anonymous":
                return Found(index=snapshot.table_index("acl_tokens"), value=ANONYMOUS_TOKEN)
            token = snapshot.acl_token(principal.accessor_id)
            if token is None and principal.kind == "token":
                # It was deleted a moment ago.
                raise PermissionDeniedError
            if token is None:
                index = snapshot.table_index("acl_tokens")
                return Found(index=index, missing="ACL token not found")
            return Found(index=token.modify_index, value=shown_token(snapshot, token))

        options = msgspec.structs.replace(request.options, min_index=0)
        return await self._queries.answer(options, [("table", "acl_tokens")], read)

    # -- writes ---------------------------------------------------------------------------------------------

    async def bootstrap(self, _: CallContext, request: BootstrapWrite) -> Answer:
        """Create the first management token. Bootstrapping again requires a reset file on the
        leader.
        """
        secret_id = request.request.bootstrap_secret
        if secret_id and not _UUID.fullmatch(secret_id):
            raise InvalidRequestError("invalid acl token")
        name, entropy = "Bootstrap Token", self._core.entropy
        token = Token(
            accessor_id=entropy.uuid(),
            secret_id=secret_id or entropy.uuid(),
            type="management",
            name=name,
            is_global=True,
            create_time=self._core.clock.now_ns(),
            hash=digest([name, "management", [], True, []]),
        )
        reset = await self._run_blocking(_reset_index, self._core.settings.data_dir)
        with contextlib.suppress(TimeoutError):
            # Otherwise the state machine rejects it with a reason.
            await appears(self._core, "cluster", Snapshot.cluster_metadata, timeout_s=NEW_CLUSTER_S)
        applied = await self._core.propose(
            commands.ACLBootstrap(token=token, reset=reset), request_id=request.options.request_id
        )
        log.info("ACL system bootstrapped", accessor_id=token.accessor_id, again=bool(reset))
        return self._written(token.accessor_id, applied.index)

    async def upsert(self, _: CallContext, request: TokenWrite) -> Answer:
        """Create a token, or update the one with this accessor. A new client token can supply its
        own IDs.
        """
        core, requested = self._core, request.wanted
        accessor_id, secret_id = requested.accessor_id, requested.secret_id
        if not accessor_id:
            accessor_id, secret_id = core.entropy.uuid(), core.entropy.uuid()
        elif core.snapshot().acl_token(accessor_id) is None:
            _check_uploaded(requested)
        return await self._store(request, accessor_id, secret_id)

    async def create_admin(self, _: CallContext, request: TokenWrite) -> Answer:
        """Create a token with the IDs that another server chose when it audited the request."""
        return await self._store(request, request.wanted.accessor_id, request.wanted.secret_id)

    async def _store(self, request: TokenWrite, accessor_id: str, secret_id: str) -> Answer:
        core, requested = self._core, request.wanted
        token = stored_token(
            requested,
            core.snapshot(),
            core.settings,
            accessor_id=accessor_id,
            secret_id=secret_id,
            now_ns=core.clock.now_ns(),
        )
        command = commands.ACLTokenUpsert(tokens=[token])
        applied = await commit(core, command, request.options, ("acl_tokens", accessor_id))
        return self._written(accessor_id, applied.index)

    async def delete(self, _: CallContext, request: calls.Write) -> Answer:
        """Delete a token, revoking its access immediately."""
        command = commands.ACLTokenDelete(accessor_ids=[request.id])
        return await commit(self._core, command, request.options, ("acl_tokens", request.id))

    async def upsert_one_time(self, context: CallContext, request: calls.Write) -> Answer:
        """Create a secret that can be exchanged once for the caller's token."""
        if context.principal.token is None:
            raise PermissionDeniedError()
        core = self._core
        token = OneTimeToken(
            one_time_secret_id=core.entropy.uuid(),
            accessor_id=context.principal.accessor_id,
            expires_ns=core.clock.now_ns() + ONE_TIME_NS,
        )
        applied = await core.propose(
            commands.OneTimeTokenUpsert(token=token), request_id=request.options.request_id
        )
        created = _created_at(core.snapshot().one_time_tokens(), applied.index)
        api_token = shown_one_time_token(created)
        return written({"OneTimeToken": api_token, "Index": applied.index}, applied.index)

    async def exchange_one_time(self, _: CallContext, request: OneTimeTokenExchange) -> Answer:
        """Exchange a one-time secret for its token."""
        core, secret_id = self._core, request.request.one_time_secret_id
        if not secret_id:
            raise PermissionDeniedError()
        try:
            applied = await core.propose(
                commands.OneTimeTokenDelete(secret_id=secret_id),
                request_id=request.options.request_id,
            )
        except NotFoundError as cause:
            raise PermissionDeniedError() from cause
        snapshot = core.snapshot()
        token = snapshot.acl_token(str(applied.value))
        if token is None or 0 < token.expires_ns <= core.clock.now_ns():
            raise PermissionDeniedError()
        return written(
            {"Token": shown_token(snapshot, token), "Index": applied.index}, applied.index
        )

    def _written(self, accessor_id: str, index: int) -> Answer:
        """Return the token as an entry wrote it. `accessor_id` is from this attempt."""
        snapshot = self._core.snapshot()
        token = snapshot.acl_token(accessor_id) or _created_at(
            created_at(snapshot.acl_tokens_by_age(), index), index
        )
        return written(shown_token(snapshot, token), index)


def _created_at[TokenT: (Token, OneTimeToken)](tokens: Iterable[TokenT], index: int) -> TokenT:
    """Return the token that an entry created. Raises NotFoundError if it has been deleted."""
    created = next((token for token in tokens if token.create_index == index), None)
    if created is None:
        raise NotFoundError("ACL token not found")
    return created


def _check_uploaded(requested: ACLToken) -> None:
    """Raise InvalidRequestError unless an uploaded token has every field needed to recreate it with
    its original IDs.
    """
    ids = (requested.accessor_id, requested.secret_id)
    if requested.type != "client" or not all(map(_UUID.fullmatch, ids)):
        raise InvalidRequestError(f"cannot find token {requested.accessor_id[:36]}")


def _reset_index(data_dir: str) -> int:
    """Return the index in the bootstrap reset file, or 0 if there is no file."""
    if not data_dir:
        return 0
    path = Path(data_dir, RESET_FILE)
    try:
        with path.open("rb") as file:
            return int(read_text(file.read(64)))
    except FileNotFoundError:
        return 0
    except (OSError, ValueError) as error:
        log.error("cannot use the bootstrap reset file", path=str(path), error=str(error))
        return 0
