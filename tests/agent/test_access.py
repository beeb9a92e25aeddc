"""An agent resolves API tokens through a server, and uses its cache while no server responds."""

import asyncio
from typing import Any

import pytest

from nomadpy.agent.access import FRESH_S, TokenCheck
from nomadpy.agent.state.local_state import MemoryState
from nomadpy.models.calls import AccessReply, AccessRequest
from nomadpy.runtime.errors import DeadlineError, PermissionDeniedError, UnreachableError
from nomadpy.simulator.loop import SimClock

READER = AccessReply(found=True, rules=['namespace "default" { policy = "read" }'])
TTL_S = 30.0


class Servers:
    """Resolves tokens unless `down` is set."""

    def __init__(self, **tokens: AccessReply) -> None:
        self.tokens = tokens
        self.down = False
        self.timeouts = 0
        self.call_count = 0

    async def call(self, _method: Any, request: AccessRequest, *, timeout_s: float) -> AccessReply:
        self.call_count += 1
        if self.timeouts:
            self.timeouts -= 1
            raise DeadlineError("no response")
        if self.down:
            raise UnreachableError("nobody there")
        return self.tokens.get(request.token, AccessReply())

    def open(self, *_: Any) -> Any:
        raise AssertionError("no streams are opened")


def check(servers: Servers, **kwargs: Any) -> TokenCheck:
    clock = SimClock(asyncio.get_running_loop())
    state = kwargs.pop("state", MemoryState())
    return TokenCheck(servers, state, clock, ttl_s=TTL_S, **{"enabled": True, **kwargs})


async def reads(tokens: TokenCheck, token: str, *, newest: bool = False) -> bool:
    principal = await tokens.identify(token, newest=newest, live=True)
    return principal.principal is not None and principal.principal.rights.allows(
        "namespace:read-job", "default"
    )


async def test_a_revoked_token_stops_working_within_seconds() -> None:
    servers = Servers(reader=READER)
    tokens = check(servers)
    assert await reads(tokens, "reader")
    assert not await reads(tokens, "garbage")
    servers.tokens.clear()
    assert await reads(tokens, "reader")
    assert servers.call_count == 2
    await asyncio.sleep(FRESH_S)
    assert not await reads(tokens, "reader")


async def test_a_denial_bypasses_the_cache() -> None:
    servers = Servers(reader=AccessReply(found=True, rules=['node { policy = "read" }']))
    tokens = check(servers)
    assert not await reads(tokens, "reader")
    servers.tokens["reader"] = READER
    assert await reads(tokens, "reader", newest=True)


async def test_only_recently_cached_tokens_work_without_servers() -> None:
    servers = Servers(reader=READER)
    tokens = check(servers)
    assert await reads(tokens, "reader")
    servers.down = True
    with pytest.raises(PermissionDeniedError, match="no server is reachable"):
        await reads(tokens, "other")
    await asyncio.sleep(TTL_S - 1)
    assert await reads(tokens, "reader")
    await asyncio.sleep(1)
    with pytest.raises(PermissionDeniedError):
        await reads(tokens, "reader")


async def test_one_unresponsive_server_does_not_deny_a_token() -> None:
    servers = Servers(reader=READER)
    tokens = check(servers)
    servers.timeouts = 1
    assert await reads(tokens, "reader")
    assert servers.call_count == 2
    # A cached token does not wait for a second server.
    await asyncio.sleep(FRESH_S)
    servers.timeouts = 3
    assert await reads(tokens, "reader")
    assert servers.call_count == 3
    with pytest.raises(PermissionDeniedError, match="no server is reachable"):
        await reads(tokens, "other")


async def test_tokens_expire_without_servers() -> None:
    servers = Servers()
    tokens = check(servers)
    now_ns = SimClock(asyncio.get_running_loop()).now_ns()
    servers.tokens["root"] = AccessReply(
        found=True, management=True, expires_ns=now_ns + 1_000_000_000
    )
    assert await reads(tokens, "root")
    servers.down = True
    await asyncio.sleep(1.5)
    assert not await reads(tokens, "root")
    assert (await tokens.identify("root", newest=False, live=True)).expired


async def test_an_agent_distinguishes_expired_and_unknown_tokens() -> None:
    tokens = check(Servers(old=AccessReply(expired=True)))
    for token, expired in (("old", True), ("garbage", False)):
        principal = await tokens.identify(token, newest=False, live=True)
        assert (principal.principal, principal.expired) == (None, expired)


async def test_tokens_are_required_until_a_server_reports_acls_disabled() -> None:
    state = MemoryState()
    tokens = check(Servers(), enabled=False, state=state)
    assert tokens.required
    await tokens.load()
    assert not tokens.required
    await tokens.set_enabled(True)
    assert tokens.required
    # The setting survives a restart without servers.
    restarted = check(Servers(), enabled=False, state=state)
    await restarted.load()
    assert restarted.required
    await restarted.set_enabled(False)
    assert not restarted.required
