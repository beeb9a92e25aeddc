"""Decide which connections to reset. Pure."""

from collections.abc import Iterable

from nomadpy.agent.resets.connections import Connection
from nomadpy.agent.resets.sockets import Address
from nomadpy.models.calls.departures import ANY_PORT, Departure, Destination
from nomadpy.models.network.addresses import is_host_local

CURRENT_S = 30.0
"""After this long, an instance that responds may have recovered, or its address may have a new owner."""


class ConnectionIndex:
    """Connections by where they lead."""

    def __init__(self, connections: Iterable[Connection]) -> None:
        self._by_address: dict[Address, list[Connection]] = {}
        self._by_alloc: dict[str, list[Connection]] = {}
        for connection in connections:
            instance = connection.instance
            for key in {instance, connection.sock.peer, (instance[0], ANY_PORT)}:
                self._by_address.setdefault(key, []).append(connection)
            self._by_alloc.setdefault(connection.alloc_id, []).append(connection)

    def to(self, destinations: Iterable[Destination]) -> list[Connection]:
        """Return the connections to any of these destinations."""
        matches = (self._by_address.get((row.address, row.port), ()) for row in destinations)
        return list({connection: None for rows in matches for connection in rows})

    def stranded_by(self, departure: Departure, node_id: str) -> list[Connection]:
        """Return the connections that the node `node_id` must reset.

        Addresses are reused, so a connection that has received anything since is kept, unless the instance may be what sent it.
        """
        is_here = departure.node_id == node_id
        connections = self.to(row for row in departure.destinations if is_here or not row.is_local)
        if service := departure.service:
            # Other tasks may use the instance's own address or another service on purpose, as replicas do.
            connections = [
                row
                for row in connections
                if row.alloc_id in ("", service.alloc_id)
                or row.sock.peer[0] == service.virtual_address
            ]
            # The mesh connects from inside the instance's network.
            connections += [
                row
                for row in self._by_alloc.get(service.alloc_id, ())
                if row.instance[1] == service.port and is_host_local(row.instance[0])
            ]
        if departure.may_respond and departure.age_s < CURRENT_S:
            return connections
        return [row for row in connections if row.sock.quiet_s >= departure.age_s]
