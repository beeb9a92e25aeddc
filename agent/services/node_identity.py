"""Hold the node's signed identity token, and renew it before it expires."""

import asyncio
from collections.abc import Callable
from typing import Any

import jwt

from nomadpy.models.calls import NodeIdentityRequest
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import nodes
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import doubled
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import DefiniteError, NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most

log = logs.get(__name__)

RETRY_S = 10.0
FIRST_RETRY_S = 0.5
"""A node can register with a new cluster before the identity signing key exists."""
_MAX_WAIT_S = 12 * 3600.0
"""In case the server's clock is ahead."""
_CALL_TIMEOUT_S = 15.0


class NodeIdentityToken:
    """Requested after the node registers, and renewed halfway through its lifetime."""

    def __init__(
        self,
        caller: Caller,
        clock: Clock,
        proof: Callable[[], tuple[str, str]],
        registered: asyncio.Event,
    ) -> None:
        """proof: the node's ID and secret. registered: set once the node is registered."""
        self._caller = caller
        self._clock = clock
        self._proof = proof
        self._registered = registered
        self._renew = asyncio.Event()
        self._token = ""
        self._retry_s = FIRST_RETRY_S

    def claims(self) -> dict[str, Any]:
        """Return the identity's claims. Raises DefiniteError until one has been issued."""
        if not self._token:
            raise DefiniteError(
                "this node has no identity yet; the servers issue one shortly after it registers"
            )
        claims: dict[str, Any] = jwt.decode(self._token, options={"verify_signature": False})
        return claims

    def renew(self) -> None:
        """Request a new identity immediately."""
        self._renew.set()

    async def run(self) -> None:
        """Renew the identity until canceled."""
        await self._registered.wait()
        while True:
            self._renew.clear()
            wait_s = await self._fetch()
            await wait_at_most(self._renew, wait_s)

    async def _fetch(self) -> float:
        """Get an identity; return seconds until the next one is due."""
        node_id, secret_id = self._proof()
        request = NodeIdentityRequest(node_id=node_id, secret_id=secret_id)
        try:
            reply = await self._caller.call(nodes.SIGN_IDENTITY, request, timeout_s=_CALL_TIMEOUT_S)
        except NomadError as error:
            log.debug("node identity is not available yet", error=error.message)
            wait_s, self._retry_s = self._retry_s, doubled(self._retry_s, RETRY_S)
            return wait_s
        self._token, self._retry_s = reply.jwt, FIRST_RETRY_S
        return min(max(RETRY_S, (reply.expires_ns - self._clock.now_ns()) / 2e9), _MAX_WAIT_S)
