"""Requests about faults on services."""

from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import WriteOptions
from nomadpy.models.faults import ServiceFaultSpec, StoredFault


class ServiceFaultWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Starts or checks a fault."""

    spec: ServiceFaultSpec = ServiceFaultSpec()
    options: WriteOptions = WriteOptions()


class FaultDestination(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The ways in which a caller on one node can reach a job.

    endpoints: addresses and ports, where 0 is every port. proxy_ports: those on the caller's gateway. names: DNS labels.
    """

    endpoints: tuple[tuple[str, int], ...] = ()
    proxy_ports: tuple[int, ...] = ()
    services: tuple[str, ...] = ()
    names: tuple[str, ...] = ()


class ServiceFaultOrder(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Tells a node to keep a fault in effect for `remaining_s`. With 0, the node undoes it permanently. It is idempotent.

    is_repeated: the node has confirmed the fault before. members: for a split, how to reach each member of each group.
    """

    node_id: str = ""
    stored: StoredFault = StoredFault()
    remaining_s: float = 0.0
    is_repeated: bool = False
    destination: FaultDestination = FaultDestination()
    members: tuple[tuple[FaultDestination, ...], ...] = ()


class ServiceFaultProgress(Call, frozen=True, kw_only=True, omit_defaults=True):
    """What a fault has done on one node since it started."""

    allocations: tuple[str, ...] = ()
    count: int = 0
    errors: tuple[str, ...] = ()
