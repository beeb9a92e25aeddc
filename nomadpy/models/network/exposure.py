"""What machines outside the cluster can reach, and the hosts' reports that the list is built from."""

import msgspec

from nomadpy.models.base import Wire
from nomadpy.models.calls.base import Call

EVERY_ADDRESS = "*"
DYNAMIC = "dynamic port"


class OpenPort(Wire, frozen=True, kw_only=True):
    """A port, or one ingress route on it.

    address: EVERY_ADDRESS, or one of the host's. protocol: tcp, udp or, for a mapped port, tcp+udp. reason: why it is open.
    protection: "" if the cluster adds none. warning: set if being open contradicts the job, with the next step.
    """

    node: str
    address: str
    port: int
    protocol: str
    namespace: str = ""
    job: str = ""
    reason: str = ""
    protection: str = ""
    warning: str = ""


class Exposure(Wire, frozen=True, kw_only=True):
    """The response of GET /v1/network/exposure.

    problems: why the list may be incomplete. public_nodes: the clients with a public IP address.
    """

    ports: list[OpenPort]
    problems: list[str]
    public_nodes: list[str]
    trusted_sources: list[str]


class HostSocket(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A listening socket.

    process, alloc_id: its owner, if known. use, protection: set for the agent's own ports. is_proxy: whether the service
    proxy or the ingress owns it. is_firewalled: whether the operator's firewall appears to block it.
    """

    protocol: str
    address: str
    port: int
    process: str = ""
    alloc_id: str = ""
    use: str = ""
    protection: str = ""
    is_proxy: bool = False
    is_firewalled: bool = False


class HostPortsRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Client.ListPorts and Server.ListPorts."""

    node_id: str = ""


class HostPorts(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A host's report.

    closed: the ports that its kernel closes, each with the networks that are exempt. maps_every_address: whether it maps
    `bridge` ports on all of its addresses.
    """

    sockets: list[HostSocket] = msgspec.field(default_factory=list)
    closed: dict[int, tuple[str, ...]] = msgspec.field(default_factory=dict)
    maps_every_address: bool = False
    has_public_address: bool = False
    problems: list[str] = msgspec.field(default_factory=list)
