"""The machine that an agent runs on. A copy of a host's disk has the same IDs and keys, so only this tells them apart."""

from typing import NamedTuple

from nomadpy.models.calls.base import Call
from nomadpy.models.nodes.node import Node

MACHINE_ATTRIBUTE = "unique.nomadpy.machine"


class Machine(NamedTuple):
    """address: the host:port of its API. hardware: a digest of the IDs that its hypervisor or firmware assigns.

    Messages carry its text form, which is "" for the agents of earlier versions.
    """

    address: str
    hardware: str

    def __str__(self) -> str:
        return f"{self.address}/{self.hardware}"

    @classmethod
    def parse(cls, text: str) -> Machine:
        """Read the text form."""
        address, _, hardware = text.partition("/")
        return cls(address, hardware)

    @property
    def host(self) -> str:
        """Its address without the port."""
        return self.address.rpartition(":")[0].strip("[]")


class IdentityClaim(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Hosts.Claim: check whether another machine runs the caller's server, or else its client.

    leading_for_s: for how long the caller has been running, if it leads a cluster. is_quarantined: it knows that it is a copy.
    """

    machine: str
    server_id: str = ""
    node_id: str = ""
    secret_id: str = ""
    leading_for_s: float = 0.0
    is_quarantined: bool = False


class ClaimReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """holder: the other machine, if it has just responded. is_restarting: it is silent, but its tasks are running."""

    holder: str = ""
    is_restarting: bool = False
    from_leader: bool = False


class MachineRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Client.Machine."""

    node_id: str


class MachineReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The machine of the client that responded."""

    machine: str = ""


class HostCopy(NamedTuple):
    """Two machines that have one identity."""

    name: str
    holder: Machine
    copy: Machine


def machine_of(node: Node) -> str:
    """Return the machine that registered a node."""
    return (node.attributes or {}).get(MACHINE_ATTRIBUTE, "")


def are_different(first: str, second: str) -> bool:
    """Whether both machines are known, and are not the same."""
    return bool(first and second) and first != second
