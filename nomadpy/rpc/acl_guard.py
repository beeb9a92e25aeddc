"""Enforce ACL rules on RPC calls.

An `Authority` resolves tokens. A server uses its state, and a client asks a server and caches the result.

A call is denied only after checking the newest state, so that every earlier acknowledged change counts. A read is checked again
when its result is ready, because it may have blocked for minutes. Streams are rechecked every few seconds.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, Protocol, TypeVar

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

C = TypeVar("C", bound=msgspec.Struct)
"""The context of a call (rpc/dispatch.py)."""
R = TypeVar("R")
T = TypeVar("T")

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
        """Whether whoever is at the other end of the connection has checked the call already."""
        ...

    def known(self, token: str, *, live: bool) -> Principal | None:
        """The same as `identify` for a token that needs no look elsewhere; None when it does, or is unknown."""
        ...

    async def identify(self, token: str, *, newest: bool, live: bool) -> Identified:
        """Who shows this token; "" is a caller without one.

        newest: count what was acknowledged anywhere before the call, however long that takes to learn.
        live: the call is not answered from the state, so a server that is cut off must not judge it by an old one.
        Raises NomadError when that cannot be learned.
        """
        ...


class Guard:
    """Guards one agent's calls."""

    def __init__(self, authority: Authority, objects: Callable[[], Objects]) -> None:
        """objects: what rules look up, as it is now."""
        self._authority = authority
        self._objects = objects

    def objects(self) -> Objects:
        """What rules look up, as it is now. Not to be kept while a call waits: it holds a whole state in memory."""
        return self._objects()

    @property
    def required(self) -> bool:
        """Whether access control is on."""
        return self._authority.required

    def judges(self, peer: Identity) -> bool:
        """Whether calls over this connection are to be checked here."""
        return self._authority.required and not self._authority.trusts(peer)

    async def who(self, token: str) -> Principal | None:
        """Whose a token is; None for an unknown one, and where there is no access control. Raises NomadError."""
        if not self._authority.required:
            return None
        found = await self._authority.identify(token, newest=False, live=False)
        if found.principal is None and not found.newest:
            # It may have been made a moment ago, at another server.
            found = await self._authority.identify(token, newest=True, live=False)
        return found.principal

    async def require(self, token: str, *needs: Capability, place: str = "") -> None:
        """Raise PermissionDeniedError unless the token has one of these capabilities. For what needs no rpc method."""
        if self._authority.required:
            await self.decide(
                token, lambda rights, _objects: require(needs, rights, place), live=True
            )

    def known(self, token: str, *, live: bool) -> Principal | None:
        """See Authority."""
        return self._authority.known(token, live=live)

    async def decide(
        self,
        token: str,
        rule: Callable[[Rights, Objects], T],
        *,
        live: bool,
        newest: bool = False,
    ) -> tuple[Principal, T]:
        """Who calls, and what the rule returns. live, newest: see Authority. Raises PermissionDeniedError."""
        found = await self._authority.identify(token, newest=newest, live=live)
        if found.principal is not None:
            try:
                return found.principal, rule(found.principal.rights, self._objects())
            except PermissionDeniedError:
                if found.newest or newest:
                    raise
        if not found.newest:
            found = await self._authority.identify(token, newest=True, live=live)
        if found.principal is None:
            raise PermissionDeniedError(reason=EXPIRED if found.expired else UNKNOWN)
        return found.principal, rule(found.principal.rights, self._objects())


class Entrance:
    """The checks for one method."""

    def __init__(self, method: AnyMethod[Any]) -> None:
        self._needs: Needs = method.needs
        self._rule: Rule[Any] = method.authorize or rule_for(method.needs)
        self._token_of = token_reader(method.request)
        self._reads = isinstance(method, Method) and method.where in ("read", "any")
        self._live = method.stream or method.where == "node"
        self._name = method.name
        # Of the last call: most come from the node's own API, in one context.
        self._last: tuple[Any, Principal, Any] = (None, NOBODY, None)

    async def call(
        self,
        guard: Guard,
        handler: Callable[[C, Any], Awaitable[R]],
        context: C,
        request: Any,
    ) -> R:
        """The handler's reply, if the caller may have it."""
        refused, index = False, guard.objects().index
        admitted = self._admit_at_once(guard, request)
        principal, seen = admitted or await self._admit(guard, request)
        while True:
            try:
                reply = await handler(self._of(context, principal), seen)
            except PermissionDeniedError:
                if refused or not self._reads:
                    raise
                # The handler decided that, by rights that may have grown since.
                refused = True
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

    async def stream(
        self,
        guard: Guard,
        handler: Callable[[C, Any, Stream], Awaitable[None]],
        context: C,
        request: Any,
        stream: Stream,
    ) -> None:
        """Serve a stream for as long as its caller may have it."""
        principal, seen = await self._admit(guard, request)
        refusals: list[NomadError] = []
        watching = Tasks()

        async def watch(limit: asyncio.Timeout) -> None:
            while not refusals:
                await asyncio.sleep(LOOK_AGAIN_S)
                try:
                    await self._admit(guard, request)
                except NomadError as error:
                    refusals.append(error)
            limit.reschedule(asyncio.get_running_loop().time())

        try:
            async with asyncio.timeout(None) as limit:
                watching.start(watch(limit), name=f"guard {self._name}")
                await handler(self._of(context, principal), seen, stream)
        except TimeoutError:
            if limit.expired():
                raise refusals[0] from None
            raise
        except NomadError as error:
            _name_real_id(error, request, seen)
            raise
        finally:
            await watching.close()

    def _admit_at_once(self, guard: Guard, request: Any) -> tuple[Principal, Any] | None:
        """The same as `_admit` for the usual call, whose token is known and suffices; None for others."""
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
        """Who calls, and the request as the handler gets it. Raises PermissionDeniedError."""
        if self._rule is open_to_all:
            return NOBODY, request
        needs, rule = self._needs, self._rule
        return await guard.decide(
            self._token_of(request),
            lambda rights, objects: rule(needs, rights, request, objects),
            live=self._live,
            newest=newest,
        )

    def _of(self, context: C, principal: Principal) -> C:
        before, who, admitted = self._last
        if before is not context or who is not principal:
            admitted = msgspec.structs.replace(context, principal=principal, needs=self._needs)
            self._last = context, principal, admitted
        return admitted  # type: ignore[no-any-return]


def _name_real_id(error: NomadError, request: msgspec.Struct, seen: msgspec.Struct) -> None:
    if seen is not request:
        error.message = with_real_id(error.message, request, seen)
        error.args = (error.message,)
