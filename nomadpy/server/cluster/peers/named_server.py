"""Look up a server by its operator-facing name."""

from typing import TYPE_CHECKING

from nomadpy.runtime.errors import InvalidRequestError, NoLeaderError

if TYPE_CHECKING:
    from nomadpy.server.kernel.core import Core
    from nomadpy.server.kernel.members import Members

LEADER = "leader"


def address_of(core: Core, members: Members, name: str) -> str:
    """Resolve an ID, name, member name or `leader` to an RPC address. "" means this server.

    Raises InvalidRequestError for an unknown server, or NoLeaderError.
    """
    settings = core.settings
    if name in ("", settings.id, settings.name, settings.member_name):
        return settings.rpc_address
    if name == LEADER:
        leader = core.raft.leader
        if leader is None:
            raise NoLeaderError
        return leader.address
    for member in members.all():
        hello = member.hello
        if name in (hello.id, hello.name, f"{hello.name}.{hello.region}"):
            return hello.rpc
    raise InvalidRequestError(
        f"unknown Nomad server {name}: use a name from /v1/agent/members, or {LEADER}"
    )
