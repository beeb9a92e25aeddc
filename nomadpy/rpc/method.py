"""The definition of an RPC method: its request and reply types, who can call it, and where it runs.

The methods are constants in rpc/methods/. Their wire names never change, because other versions call them during a rolling
upgrade.
"""

from typing import ClassVar, Literal

import msgspec

from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.rpc.authorization import Capability, Rule

Where = Literal["leader", "read", "any", "node"]
"""Where a method runs.

- leader: the leader. Other servers forward the call.
- read: the leader, or the receiving server if the request allows stale reads.
- any: the receiving server.
- node: the client that node_id or alloc_id identifies.
"""

ANYONE = frozenset({"server", "client", "cli"})
AGENTS = frozenset({"client", "server"})
SERVERS = frozenset({"server"})


class AnyMethod[Q: msgspec.Struct](msgspec.Struct, frozen=True, kw_only=True, eq=False):
    """The fields shared by calls and streams.

    - name: the wire name.
    - stream: whether chunks follow the request instead of a reply.
    - roles: the certificate roles that can call it. API methods allow every role, because every agent serves the API.
    - needs: the ACL capabilities, any one of which is enough.
    - authorize: the rule from rpc/authorization.py that says where the capability is needed. None derives it from `needs`.

    Methods that only agents can call need neither of the last two.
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


class Method[Q: msgspec.Struct, R: msgspec.Struct](
    AnyMethod[Q], frozen=True, kw_only=True, eq=False
):
    """A method with one reply. `slow` means that the leader waits for a client. `node_wait_s` overrides how long
    servers wait for that client.

    With `in_turns`, calls are throttled before decoding (turns.py), because thousands of clients can make them simultaneously.
    """

    stream: ClassVar[bool] = False

    reply: type[R]
    slow: bool = False
    in_turns: bool = False
    node_wait_s: float = 0.0


class StreamMethod[Q: msgspec.Struct](AnyMethod[Q], frozen=True, kw_only=True, eq=False):
    """A method whose request is followed by chunks in both directions; it has no reply."""

    stream: ClassVar[bool] = True


def read(
    name: str,
    *needs: Capability,
    where: Where = "read",
    authorize: Rule[calls.Read] | None = None,
) -> Method[calls.Read, Answer]:
    """Define an API read method."""
    return Method(
        name=name,
        request=calls.Read,
        reply=Answer,
        where=where,
        needs=needs,
        authorize=authorize,
    )


def write[Q: msgspec.Struct](
    name: str,
    request: type[Q],
    *needs: Capability,
    slow: bool = False,
    authorize: Rule[Q] | None = None,
    node_wait_s: float = 0.0,
) -> Method[Q, Answer]:
    """Define an API write method."""
    return Method(
        name=name,
        request=request,
        reply=Answer,
        where="leader",
        needs=needs,
        slow=slow,
        node_wait_s=node_wait_s,
        authorize=authorize,
    )


def on_node[Q: msgspec.Struct](
    name: str, request: type[Q], *needs: Capability, authorize: Rule[Q] | None = None
) -> Method[Q, Answer]:
    """Define an API method that a client serves."""
    return Method(
        name=name, request=request, reply=Answer, where="node", needs=needs, authorize=authorize
    )


def stream_on_node[Q: msgspec.Struct](
    name: str, request: type[Q], *needs: Capability, authorize: Rule[Q] | None = None
) -> StreamMethod[Q]:
    """Define an API stream that a client serves."""
    return StreamMethod(name=name, request=request, where="node", needs=needs, authorize=authorize)
