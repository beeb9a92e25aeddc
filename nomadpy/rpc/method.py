"""The type of an rpc method: its request and reply, who may call it, and where it runs.

The methods themselves are constants in rpc/methods/, one module for each subject. Their wire names stay as they are: in a
rolling upgrade, servers and agents of other releases call them.
"""

from __future__ import annotations

from typing import ClassVar, Generic, Literal, TypeVar

import msgspec

from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.rpc.authorization import Capability, Rule

Q = TypeVar("Q", bound=msgspec.Struct)
R = TypeVar("R", bound=msgspec.Struct)

Where = Literal["leader", "read", "any", "node"]
"""leader: the leader (any server forwards). read: the leader, or the asked server when the request allows stale.
any: the server that is asked. node: the client agent that node_id or alloc_id names."""

ANYONE = frozenset({"server", "client", "cli"})
AGENTS = frozenset({"client", "server"})
SERVERS = frozenset({"server"})


class AnyMethod(msgspec.Struct, Generic[Q], frozen=True, kw_only=True, eq=False):
    """What calls and streams have in common.

    name: as on the wire. stream: whether chunks follow the request; then there is no reply.
    roles: certificate roles that may call. Every role may call what the HTTP API offers, because every node serves that API;
    methods between agents and servers are limited to their roles.
    needs: what access control demands of the caller; one of several suffices. authorize: the rule that says where the
    caller must have it, from rpc/authorization.py; None takes the one that follows from `needs`. A method that is limited
    to agents or servers needs neither.
    """

    stream: ClassVar[bool]

    name: str
    request: type[Q]
    where: Where
    roles: frozenset[str] = ANYONE
    needs: tuple[Capability, ...] = ()
    authorize: Rule[Q] | None = None

    def __repr__(self) -> str:
        return self.name

    __str__ = __repr__


class Method(AnyMethod[Q], Generic[Q, R], frozen=True, kw_only=True, eq=False):
    """A method with one reply. slow: the leader waits for a node.

    in_turns: thousands of nodes may call it at once, so calls wait for their turn before they are decoded (turns.py).
    """

    stream: ClassVar[bool] = False

    reply: type[R]
    slow: bool = False
    in_turns: bool = False


class StreamMethod(AnyMethod[Q], Generic[Q], frozen=True, kw_only=True, eq=False):
    """A method whose request is followed by chunks in both directions; it has no reply."""

    stream: ClassVar[bool] = True


def read(
    name: str,
    *needs: Capability,
    where: Where = "read",
    authorize: Rule[calls.Read] | None = None,
) -> Method[calls.Read, Answer]:
    """A read of the HTTP API."""
    return Method(
        name=name,
        request=calls.Read,
        reply=Answer,
        where=where,
        needs=needs,
        authorize=authorize,
    )


def write(
    name: str,
    request: type[Q],
    *needs: Capability,
    slow: bool = False,
    authorize: Rule[Q] | None = None,
) -> Method[Q, Answer]:
    """A write of the HTTP API."""
    return Method(
        name=name,
        request=request,
        reply=Answer,
        where="leader",
        needs=needs,
        slow=slow,
        authorize=authorize,
    )


def on_node(
    name: str, request: type[Q], *needs: Capability, authorize: Rule[Q] | None = None
) -> Method[Q, Answer]:
    """A call of the HTTP API that one client agent answers."""
    return Method(
        name=name, request=request, reply=Answer, where="node", needs=needs, authorize=authorize
    )


def stream_on_node(
    name: str, request: type[Q], *needs: Capability, authorize: Rule[Q] | None = None
) -> StreamMethod[Q]:
    """A stream of the HTTP API that one client agent serves."""
    return StreamMethod(name=name, request=request, where="node", needs=needs, authorize=authorize)
