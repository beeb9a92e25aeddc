"""Enforce ACL rules on RPC calls.

An `Authority` resolves tokens. A server uses its state, and a client queries a server and caches the result.

A call is denied only after checking the newest state, so that every earlier acknowledged change counts. A read is
checked again when its result is ready, because it may have blocked for minutes. Streams are rechecked every few
seconds.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, Protocol

import msgspec

from nomadpy.acl.missing_permission import EXPIRED, UNKNOWN
from nomadpy.acl.permissions import Rights
from nomadpy.acl.principal import NOBODY, Principal
from nomadpy.pki.roles import Identity
from nomadpy.rpc.authorization import (
    Capability,
    Needs,
    Objects,
    Rule,
    open_to_all,
    require,
    rule_for,
    token_reader,
    with_real_id,
)
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.method import AnyMethod, Method
from nomadpy.runtime.errors import NomadError, PermissionDeniedError
from nomadpy.runtime.event_loop.task_owner import Tasks

LOOK_AGAIN_S = 2.0
"""How often the caller of a stream is checked."""


class Identified(NamedTuple):
    """A resolved token. `principal` is None if it is unknown or expired, and `newest` means that the result is up to date."""

    principal: Principal | None
    newest: bool
    expired: bool = False


class Authority(Protocol):
    """Resolves a token to its permissions."""

    @property
    def required(self) -> bool:
        """Whether access control is on."""
        ...

    def trusts(self, peer: Identity) -> bool:
        """Whether the peer has already authorized the call."""
        ...

    def known(self, token: str, *, live: bool) -> Principal | None:
        """Like `identify`, but returns None if the token is unknown or needs a remote lookup."""
        ...

    async def identify(self, token: str, *, newest: bool, live: bool) -> Identified:
        """Resolve a token. "" is an anonymous caller. Raises NomadError if the lookup fails.

        newest: reflect every write acknowledged before the call, however long that takes. live: the call is not served
        from the state, so a partitioned server must not authorize it with stale data.
        """
        ...


class Guard:
    """Guards one agent's calls."""

    def __init__(self, authority: Authority, objects: Callable[[], Objects]) -> None:
        """objects: returns the current objects that rules can look up."""
        self._authority = authority
        self._objects = objects

    def objects(self) -> Objects:
        """Return the current objects that rules can look up. Do not hold them while blocking: they pin a whole state in
        memory.
        """
        return self._objects()

    @property
    def required(self) -> bool:
        """Whether access control is on."""
        return self._authority.required

    def judges(self, peer: Identity) -> bool:
        """Whether calls from this peer must be authorized here."""
        return self._authority.required and not self._authority.trusts(peer)

    async def who(self, token: str) -> Principal | None:
        """Return a token's principal, or None if it is unknown or ACLs are disabled. Raises NomadError."""
        if not self._authority.required:
            return None
        identified = await self._authority.identify(token, newest=False, live=False)
        if identified.principal is None and not identified.newest:
            # It may have just been created on another server.
            identified = await self._authority.identify(token, newest=True, live=False)
        return identified.principal

    async def require(self, token: str, *needs: Capability, place: str = "") -> None:
        """Raise PermissionDeniedError unless the token has one of these capabilities. For operations without an RPC method."""
        if self._authority.required:
            await self.decide(
                token, lambda permissions, _objects: require(needs, permissions, place), live=True
            )

    def known(self, token: str, *, live: bool) -> Principal | None:
        """See `Authority`."""
        return self._authority.known(token, live=live)

    async def decide[T](
        self,
        token: str,
        rule: Callable[[Rights, Objects], T],
        *,
        live: bool,
        newest: bool = False,
    ) -> tuple[Principal, T]:
        """Return the caller and the rule's result. live, newest: see `Authority`. Raises PermissionDeniedError."""
        identified = await self._authority.identify(token, newest=newest, live=live)
        if identified.principal is not None:
            try:
                return identified.principal, rule(identified.principal.rights, self._objects())
            except PermissionDeniedError:
                if identified.newest or newest:
                    raise
        if not identified.newest:
            identified = await self._authority.identify(token, newest=True, live=live)
        if identified.principal is None:
            raise PermissionDeniedError(reason=EXPIRED if identified.expired else UNKNOWN)
        return identified.principal, rule(identified.principal.rights, self._objects())


class Entrance:
    """The checks for one method."""

    def __init__(self, method: AnyMethod[Any]) -> None:
        self._needs: Needs = method.needs
        self._rule: Rule[Any] = method.authorize or rule_for(method.needs)
        self._token_of = token_reader(method.request)
        self._reads = isinstance(method, Method) and method.where in ("read", "any")
        self._live = method.stream or method.where == "node"
        self._name = method.name
        # Cached from the last call, because most calls come from the agent's own API and share a context.
        self._last: tuple[Any, Principal, Any] = (None, NOBODY, None)

    async def call[C: msgspec.Struct, R](
        self,
        guard: Guard,
        handler: Callable[[C, Any], Awaitable[R]],
        context: C,
        request: Any,
    ) -> R:
        """Return the handler's reply if the caller is authorized."""
        rejected, index = False, guard.objects().index
        admitted = self._admit_fast(guard, request)
        principal, seen = admitted or await self._admit(guard, request)
        while True:
            try:
                reply = await handler(self._context_for(context, principal), seen)
            except PermissionDeniedError:
                if rejected or not self._reads:
                    raise
                # The handler denied the call, but the caller may have gained permissions since.
                rejected = True
                principal, seen = await self._admit(guard, request, newest=True)
                continue
            except NomadError as error:
                _name_real_id(error, request, seen)
                raise
            now_index = guard.objects().index
            if not self._reads or (now_index == index and not principal.expires_ns):
                return reply
            index = now_index
            now, seen_now = await self._admit(guard, request)
            if now.rights is principal.rights and (seen_now is seen or seen_now == seen):
                return reply
            # Permissions changed or a new object appeared while the reply was being built, so build it again.
            principal, seen = now, seen_now

    async def stream[C: msgspec.Struct](
        self,
        guard: Guard,
        handler: Callable[[C, Any, Stream], Awaitable[None]],
        context: C,
        request: Any,
        stream: Stream,
    ) -> None:
        """Serve a stream for as long as its caller is authorized."""
        principal, seen = await self._admit(guard, request)
        rejections: list[NomadError] = []
        watching = Tasks()

        async def watch(limit: asyncio.Timeout) -> None:
            while not rejections:
                await asyncio.sleep(LOOK_AGAIN_S)
                try:
                    await self._admit(guard, request)
                except NomadError as error:
                    rejections.append(error)
            limit.reschedule(asyncio.get_running_loop().time())

        try:
            async with asyncio.timeout(None) as limit:
                watching.start(watch(limit), name=f"guard {self._name}")
                await handler(self._context_for(context, principal), seen, stream)
        except TimeoutError:
            if limit.expired():
                raise rejections[0] from None
            raise
        except NomadError as error:
            _name_real_id(error, request, seen)
            raise
        finally:
            await watching.close()

    def _admit_fast(self, guard: Guard, request: Any) -> tuple[Principal, Any] | None:
        """The fast path of `_admit`, for a known token with sufficient permissions. Returns None otherwise."""
        if self._rule is open_to_all:
            return NOBODY, request
        principal = guard.known(self._token_of(request), live=self._live)
        if principal is None:
            return None
        try:
            return principal, self._rule(self._needs, principal.rights, request, guard.objects())
        except PermissionDeniedError:
            return None

    async def _admit(
        self, guard: Guard, request: Any, *, newest: bool = False
    ) -> tuple[Principal, Any]:
        """Return the caller and the request to pass to the handler. Raises PermissionDeniedError."""
        if self._rule is open_to_all:
            return NOBODY, request
        needs, rule = self._needs, self._rule
        return await guard.decide(
            self._token_of(request),
            lambda permissions, objects: rule(needs, permissions, request, objects),
            live=self._live,
            newest=newest,
        )

    def _context_for[C: msgspec.Struct](self, context: C, principal: Principal) -> C:
        last_context, last_principal, admitted = self._last
        if last_context is not context or last_principal is not principal:
            admitted = msgspec.structs.replace(context, principal=principal, needs=self._needs)
            self._last = context, principal, admitted
        return admitted  # type: ignore[no-any-return]


def _name_real_id(error: NomadError, request: msgspec.Struct, seen: msgspec.Struct) -> None:
    if seen is not request:
        error.message = with_real_id(error.message, request, seen)
        error.args = (error.message,)
