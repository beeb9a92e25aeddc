"""All workloads by name."""

from jepsen_style.workload.addresses import Addresses
from jepsen_style.workload.capacity import Capacity
from jepsen_style.workload.csi import CSI
from jepsen_style.workload.deployments import Deploy
from jepsen_style.workload.leaks import Leaks
from jepsen_style.workload.ledger import FencedLedger
from jepsen_style.workload.patroni import AsynchronousLedger, ReplicatedLedger
from jepsen_style.workload.placement import Placement
from jepsen_style.workload.soak import Soak
from jepsen_style.workload.stack import StackLedger
from jepsen_style.workload.subnets import Subnets
from jepsen_style.workload.survive import Survive
from jepsen_style.workload.warm_runs import WarmRuns
from nomadpy.faults.workloads.base import Workload
from nomadpy.faults.workloads.registry import API_WORKLOADS

WORKLOADS: dict[str, type[Workload]] = {
    **API_WORKLOADS,
    **{
        w.name: w
        for w in (
            Placement,
            Capacity,
            Survive,
            Deploy,
            Leaks,
            Subnets,
            Addresses,
            CSI,
            WarmRuns,
            FencedLedger,
            ReplicatedLedger,
            AsynchronousLedger,
            StackLedger,
            Soak,
        )
    },
}
