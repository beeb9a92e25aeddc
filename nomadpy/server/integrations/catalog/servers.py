"""List the servers for Consul's view. They are not in the replicated state, so changes are noticed when the list is read."""

from nomadpy.server.integrations.catalog.view import Server
from nomadpy.server.kernel.members import GOODBYE, Members


class ServerList:
    """`version` counts the changes that were noticed, and `changed_at` is the state's index at the last one."""

    def __init__(self, members: Members) -> None:
        self._members = members
        self._known: list[Server] = []
        self.version = 0
        self.changed_at = 0

    def at(self, index: int) -> list[Server]:
        """Return the servers that have not left. index: the state's current index."""
        servers = [
            Server(
                id=member.hello.id,
                name=member.hello.name,
                datacenter=member.hello.datacenter,
                http=member.hello.http,
                rpc=member.hello.rpc,
                alive=member.status == "alive",
                advertised=member.hello.auto_advertise,
            )
            for member in self._members.all()
            if member.status != GOODBYE
        ]
        if servers != self._known:
            self.changed_at = index if self._known else 0
            self._known = servers
            self.version += 1
        return servers
