"""What a node knows about its own and other allocations' addresses. Pure."""

import msgspec

from nomadpy.agent.network.alloc_networks import Record, addresses
from nomadpy.models.calls.network_policy import EndpointChanges
from nomadpy.models.network.policy import AllocEndpoint, ClosedPorts

MAX_HOLDABLE = 8192
"""A view remembers this many holdable addresses, including those that currently have no instance."""


class Port(msgspec.Struct, frozen=True, kw_only=True):
    """An allocation's connection to the bridge. interface: the host's end. mac: the allocation's end."""

    alloc_id: str
    address: str
    interface: str
    mac: str


def port_of(record: Record) -> Port:
    """Return the port that the bridge plugin created for a network."""
    interfaces = (record.result or {})["interfaces"]
    outer = next(
        link for link in interfaces if not link.get("sandbox") and link["name"] != record.bridge
    )
    inner = next(link for link in interfaces if link.get("sandbox"))
    return Port(
        alloc_id=record.container,
        address=addresses(record)[0],
        interface=outer["name"],
        mac=inner["mac"],
    )


class View(msgspec.Struct, frozen=True, kw_only=True):
    """The endpoints that the servers sent, by address. See EndpointChanges for the other fields."""

    index: int = 0
    mark: str = ""
    isolated: bool = True
    endpoints: dict[str, AllocEndpoint] = {}
    closed: list[ClosedPorts] = []
    closed_mark: str = ""
    holdable: list[str] = []

    def updated(self, changes: EndpointChanges) -> View:
        """Return the view after a reply from the servers."""
        endpoints = {} if changes.complete else dict(self.endpoints)
        for address in changes.removed:
            endpoints.pop(address, None)
        endpoints.update((endpoint.address, endpoint) for endpoint in changes.changed)
        unchanged = changes.closed_mark == self.closed_mark
        return View(
            index=changes.index,
            mark=changes.mark,
            isolated=changes.isolated,
            endpoints=endpoints,
            closed=self.closed if unchanged else changes.closed or [],
            closed_mark=changes.closed_mark,
            holdable=self._holdable_after(changes),
        )

    def _holdable_after(self, changes: EndpointChanges) -> list[str]:
        reported = {address for row in changes.changed for address in (*row.serves, *row.standby)}
        kept = [address for address in self.holdable if address not in reported]
        return [*kept, *changes.holdable][-MAX_HOLDABLE:]

    def endpoint_of(self, port: Port) -> AllocEndpoint | None:
        """Return a port's endpoint; None while the view has no owner for its address, or a previous one."""
        endpoint = self.endpoints.get(port.address)
        return endpoint if endpoint is not None and endpoint.alloc_id == port.alloc_id else None
