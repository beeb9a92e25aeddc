"""Resolve ACL tokens for requests that the client handles without a server.

Requests forwarded by a server are already authorized. For requests to the client's own API, the client has a server
resolve the token. The result is cached for a few seconds, or longer while no server is reachable.
"""

import msgspec

from nomadpy.acl.permission_cache import SharedRights
from nomadpy.acl.permissions import EVERYTHING
from nomadpy.acl.principal import OPEN, Principal
from nomadpy.agent.state.local_state import LocalState
from nomadpy.models.calls import AccessReply, AccessRequest
from nomadpy.pki.roles import Identity
from nomadpy.rpc.acl_guard import Identified
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import access
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import (
    ConnectionLostError,
    DeadlineError,
    NomadError,
    PermissionDeniedError,
)

log = logs.get(__name__)

FRESH_S = 2.0
"""How long a resolved token is cached while servers are reachable."""
MAX_KNOWN = 10_000
ASK_TIMEOUT_S = 5.0


class _CachedToken(msgspec.Struct, frozen=True):
    principal: Principal
    asked_s: float


class TokenCheck:
    """The client's implementation of Authority (rpc/acl_guard.py)."""

    def __init__(
        self, caller: Caller, state: LocalState, clock: Clock, *, enabled: bool, ttl_s: float
    ) -> None:
        """enabled: from the agent's own configuration. ttl_s: how long cached permissions last without a server."""
        self._caller = caller
        self._state = state
        self._clock = clock
        self._enabled = enabled
        self._ttl_s = ttl_s
        self._acl_enabled: bool | None = None
        self._permissions = SharedRights()
        self._known: dict[str, _CachedToken] = {}

    async def load(self) -> None:
        """Load the ACL status stored by the previous agent process."""
        self._acl_enabled = await self._state.access_control()

    async def set_enabled(self, on: bool) -> None:
        """Record whether the cluster has ACLs enabled. Raises OSError if that cannot be stored."""
        if on == self._acl_enabled:
            return
        await self._state.put_access_control(on)
        self._acl_enabled = on
        log.info("ACL status received from servers", needed=on)

    @property
    def required(self) -> bool:
        """Whether ACLs are enforced. True while the status is unknown."""
        return self._enabled or self._acl_enabled is not False

    def trusts(self, peer: Identity) -> bool:
        """Trust servers, which authorize requests before forwarding them."""
        return peer.role == "server"

    def known(self, token: str, *, live: bool) -> Principal | None:  # noqa: ARG002 - all calls here are live
        """See Authority."""
        known = self._known.get(token)
        if known is None or self._clock.monotonic() - known.asked_s >= FRESH_S:
            return None
        return self._unless_expired(known)

    async def identify(self, token: str, *, newest: bool, live: bool) -> Identified:  # noqa: ARG002 - all calls here are live
        """See Authority. Raises PermissionDeniedError when no server has been reached for too long."""
        known = self._known.get(token)
        now_s = self._clock.monotonic()
        if known is not None and not newest and now_s - known.asked_s < FRESH_S:
            return _build_result(self._unless_expired(known), newest=False)
        if known is not None and now_s - known.asked_s >= self._ttl_s:
            known = None
        try:
            reply = await self._resolve(token, retry=known is None)
        except NomadError as error:
            if known is None:
                self._known.pop(token, None)
                log.warning("failed to resolve ACL token", error=error.message)
                raise PermissionDeniedError(
                    "Permission denied: no server is reachable to verify this token; retry when the "
                    "client reconnects"
                ) from error
            return _build_result(self._unless_expired(known), newest=True)
        return Identified(
            self._cache_reply(token, reply, now_s), newest=True, expired=reply.expired
        )

    async def _resolve(self, token: str, *, retry: bool) -> AccessReply:
        """Ask a server. With `retry`, ask the next one if the first does not respond."""
        request = AccessRequest(token=token)
        try:
            return await self._caller.call(access.IDENTIFY, request, timeout_s=ASK_TIMEOUT_S)
        except ConnectionLostError, DeadlineError:
            if not retry:
                raise
        return await self._caller.call(access.IDENTIFY, request, timeout_s=ASK_TIMEOUT_S)

    def _cache_reply(self, token: str, reply: AccessReply, now_s: float) -> Principal | None:
        self._known.pop(token, None)
        if not reply.found:
            return None
        if reply.open:
            principal = OPEN
        else:
            principal = Principal(
                kind=reply.kind,
                rights=EVERYTHING if reply.management else self._permissions.of(reply.rules),
                accessor_id=reply.accessor_id,
                name=reply.name,
                expires_ns=reply.expires_ns,
            )
        if len(self._known) >= MAX_KNOWN:
            self._known.clear()
        self._known[token] = _CachedToken(principal, now_s)
        return principal

    def _unless_expired(self, known: _CachedToken) -> Principal | None:
        expires_ns = known.principal.expires_ns
        return None if 0 < expires_ns <= self._clock.now_ns() else known.principal


def _build_result(principal: Principal | None, *, newest: bool) -> Identified:
    """Build the result for a token that a server has resolved."""
    return Identified(principal, newest, expired=principal is None)
