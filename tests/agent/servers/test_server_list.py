"""Server selection, failover and which requests are retried."""

from typing import Any

import msgspec
import pytest

from nomadpy.agent.servers.server_list import FailoverCaller, ServerList
from nomadpy.models.calls import Empty, ServerAddress
from nomadpy.rpc.method import Method, StreamMethod
from nomadpy.rpc.methods import nodes, status
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import (
    ConnectionLostError,
    NoLeaderError,
    NomadError,
    NotFoundError,
    UnreachableError,
)


class FakeServer:
    """A server that answers with its address, or fails."""

    def __init__(self, address: str, contacted: list[str], error: NomadError | None) -> None:
        self.address, self.contacted, self.error = address, contacted, error

    async def call(
        self, method: Method[Any, Any], request: msgspec.Struct, *, timeout_s: float | None = None
    ) -> Any:
        self.contacted.append(self.address)
        if self.error is not None:
            raise self.error
        return self.address

    def open(self, method: StreamMethod[Any], request: msgspec.Struct) -> Any:
        raise NotImplementedError


def caller(errors: dict[str, NomadError], servers: ServerList) -> tuple[FailoverCaller, list[str]]:
    contacted: list[str] = []
    return FailoverCaller(servers, lambda a: FakeServer(a, contacted, errors.get(a))), contacted


def servers(*addresses: str) -> ServerList:
    return ServerList(addresses, SeededEntropy(2))


def test_agents_spread_over_the_configured_servers() -> None:
    addresses = [f"s{n}:4647" for n in range(5)]
    firsts = {ServerList(addresses, SeededEntropy(seed)).ordered()[0] for seed in range(40)}
    assert firsts == set(addresses)


def test_known_servers_keep_their_order_and_listeners_are_notified() -> None:
    known = servers("a", "b")
    notifications: list[list[str]] = []
    known.subscribe(notifications.append)
    known.failed(known.ordered()[0])
    before = known.ordered()
    known.update([ServerAddress(name=n, rpc=n) for n in ("a", "b")])
    assert known.ordered() == before
    assert notifications == []
    known.update([ServerAddress(name=n, rpc=n) for n in ("b", "c")])
    assert known.ordered() == ["b", "c"]
    known.update([])
    assert known.ordered() == ["b", "c"]
    assert notifications == [["b", "c"]]


def test_configured_servers_are_restored_when_a_discovered_one_fails() -> None:
    known = servers("a")
    known.update([ServerAddress(name="x", rpc="x")])
    known.failed("x")
    assert known.ordered() == ["x", "a"]


async def test_a_definite_failure_is_retried_on_the_next_server() -> None:
    known = servers("a", "b", "c")
    first, second, third = known.ordered()
    server_caller, contacted = caller(
        {first: UnreachableError("down"), second: NoLeaderError()}, known
    )
    assert await server_caller.call(status.LEADER, Empty()) == third
    assert contacted == [first, second, third]
    # The server that responded is now tried first.
    assert await server_caller.call(status.LEADER, Empty()) == third
    assert len(contacted) == 4


async def test_a_request_that_may_have_been_applied_is_not_retried() -> None:
    known = servers("a", "b")
    first, second = known.ordered()
    server_caller, contacted = caller({first: ConnectionLostError("cut")}, known)
    with pytest.raises(ConnectionLostError):
        await server_caller.call(nodes.REGISTER, Empty())
    assert contacted == [first]
    assert await server_caller.call(nodes.REGISTER, Empty()) == second


async def test_an_error_response_is_not_retried() -> None:
    known = servers("a", "b")
    first = known.ordered()[0]
    server_caller, contacted = caller({first: NotFoundError("node not found")}, known)
    with pytest.raises(NotFoundError):
        await server_caller.call(nodes.HEARTBEAT, Empty())
    assert contacted == [first]


async def test_the_last_error_is_raised_if_all_servers_fail() -> None:
    known = servers("a", "b")
    server_caller, _ = caller(
        {"a": UnreachableError("a down"), "b": UnreachableError("b down")}, known
    )
    with pytest.raises(UnreachableError):
        await server_caller.call(status.LEADER, Empty())
    with pytest.raises(UnreachableError, match="no known servers"):
        await caller({}, servers())[0].call(status.LEADER, Empty())


def test_backoff_is_capped_and_resets_after_a_success() -> None:
    backoff = Backoff(SeededEntropy(1), first_s=1.0, most_s=8.0)
    pauses = [backoff.next_s() for _ in range(10)]
    assert 0.5 <= pauses[0] <= 1.0
    assert all(4.0 <= p <= 8.0 for p in pauses[4:])
    backoff.reset()
    assert backoff.next_s() <= 1.0
