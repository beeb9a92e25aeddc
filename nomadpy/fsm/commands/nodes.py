"""Commands for nodes, node pools, host volumes and services."""

from nomadpy.fsm.commands.base import Command
from nomadpy.models.cluster.restarts import AnnouncedRestart
from nomadpy.models.jobs.service import ReportedService
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.node import DrainStrategy, Node, NodeEvent, NodePool
from nomadpy.models.scheduling.evaluation import Evaluation


class NodeRegister(Command, frozen=True, kw_only=True, omit_defaults=True, tag=6):
    """Register or update a node. The first registration binds its secret ID."""

    node: Node


class NodeStatus(Command, frozen=True, kw_only=True, omit_defaults=True, tag=7):
    """Set a node's status to initializing, ready, down or disconnected."""

    node_id: str
    status: str
    event: NodeEvent | None = None
    evaluations: list[Evaluation] = []


class NodeDrain(Command, frozen=True, kw_only=True, omit_defaults=True, tag=8):
    """Start a drain, or end it if `drain` is None. `last_drain_status` is draining, complete or canceled."""

    node_id: str
    drain: DrainStrategy | None = None
    mark_eligible: bool = False
    meta: dict[str, str] | None = None
    event: NodeEvent | None = None
    evaluations: list[Evaluation] = []
    last_drain_status: str = ""
    accessor_id: str = ""


class NodeEligibility(Command, frozen=True, kw_only=True, omit_defaults=True, tag=9):
    """Mark a node eligible or ineligible."""

    node_id: str
    eligibility: str
    event: NodeEvent | None = None
    evaluations: list[Evaluation] = []


class NodeDeregister(Command, frozen=True, kw_only=True, omit_defaults=True, tag=10):
    """Remove nodes."""

    node_ids: list[str]
    evaluations: list[Evaluation] = []


class NodePoolUpsert(Command, frozen=True, kw_only=True, omit_defaults=True, tag=18):
    """Create or update node pools."""

    pools: list[NodePool]


class NodePoolDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=19):
    """Delete node pools atomically. `region` appears in the error if one is in use."""

    names: list[str]
    region: str = "global"


class HostVolumeUpsert(Command, frozen=True, kw_only=True, omit_defaults=True, tag=39):
    """Create or update host volumes. One with a CreateIndex must already exist. Value: their IDs."""

    volumes: list[HostVolume]


class HostVolumeDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=40):
    """Atomically delete unused host volumes and their claims."""

    namespace: str
    ids: list[str]


class VolumeClaimDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=41):
    """Delete a group's claim on a sticky volume, so that it can be placed anywhere."""

    claim_id: str


class ServiceReport(Command, frozen=True, kw_only=True, omit_defaults=True, tag=61):
    """Replace the service registrations of some of a node's allocations, or of all of them with `whole`.

    Terminal allocations get no registrations.
    """

    node_id: str
    services: dict[str, list[ReportedService]]
    whole: bool = False


class ServiceDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=62):
    """Delete a service registration."""

    namespace: str
    id: str


class NodeSuspicion(Command, frozen=True, kw_only=True, omit_defaults=True, tag=113):
    """Mark nodes as suspect, or as responding again, by node ID."""

    suspect: dict[str, bool]


class RestartAnnounce(Command, frozen=True, kw_only=True, omit_defaults=True, tag=154):
    """Store an announced restart, or replace the one with its ID."""

    restart: AnnouncedRestart


class RestartDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=155):
    """End an announced restart, if it exists."""

    id: str
