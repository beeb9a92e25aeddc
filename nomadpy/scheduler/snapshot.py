"""The read-only state interface that the scheduler depends on."""

import math
from collections.abc import Iterable, Iterator
from typing import Protocol

from nomadpy.models.access.namespace import Namespace
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.history import HistoryKey, Phase
from nomadpy.models.cluster.operator import SchedulerConfiguration
from nomadpy.models.csi.attachment import Attachment
from nomadpy.models.csi.volume import StoredVolume
from nomadpy.models.frameworks.framework import Framework, FrameworkRole
from nomadpy.models.jobs.job import Job, JobSummary
from nomadpy.models.jobs.queued_child import QueuedChild
from nomadpy.models.jobs.run import StoredRun
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.nodes.host_volume import HostVolume, TaskGroupHostVolumeClaim
from nomadpy.models.nodes.node import Node, NodePool
from nomadpy.models.quotas.quota import QuotaSpec
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.precedence import Rank


class Snapshot(Protocol):
    """An immutable view of the state. Lookups return None for missing objects, and iteration order is stable."""

    @property
    def index(self) -> int:
        """The snapshot's log index."""
        ...

    def log_format(self) -> int:
        """The format of the log."""
        ...

    def table_index(self, *tables: str) -> int:
        """The highest index at which any of these tables was written."""
        ...

    def job(self, namespace: str, job_id: str) -> Job | None:
        """The newest version of a job."""
        ...

    def job_version(self, namespace: str, job_id: str, version: int) -> Job | None:
        """A retained version of a job."""
        ...

    def proxied_ports(self) -> frozenset[int]:
        """The service ports that every node listens on."""
        ...

    def job_versions(self, namespace: str, job_id: str) -> Iterable[Job]:
        """A job's retained versions, newest first."""
        ...

    def jobs_by_parent(self, namespace: str, parent_id: str) -> Iterable[Job]:
        """A job's dispatched and periodic children."""
        ...

    def job_summary(self, namespace: str, job_id: str) -> JobSummary | None:
        """The counts of a job's allocations."""
        ...

    def waiting_evals(self, scope: str) -> Iterable[Evaluation]:
        """The evaluations that wait for capacity, in order."""
        ...

    def waiting_queues(self, namespace: str, rank: Rank, first: str, limit: int) -> list[str]:
        """The names of up to `limit` queues with waiting evaluations, starting at `first` and wrapping around."""
        ...

    def waiting_in(self, namespace: str, rank: Rank, queue: str) -> Iterable[Evaluation]:
        """The batch evaluations that wait for capacity in one queue: retries first, and then by age."""
        ...

    def alloc_history(
        self,
        key: HistoryKey,
        phase: Phase,
        node_id: str = "",
        *,
        after: int = 0,
        before: float = math.inf,
        oldest_first: bool = False,
    ) -> Iterator[Allocation]:
        """A batch group's ended allocations in one phase across all runs, newest first, and optionally on one node.

        after, before: exclusive bounds for the index at which they were placed.
        """
        ...

    def live_allocs_of(self, namespace: str, owner: str) -> Iterable[Allocation]:
        """The allocations of a batch job and its runs that have not ended."""
        ...

    def live_allocs_named(self, namespace: str, job_id: str) -> Iterable[Allocation]:
        """The live allocations of a job, its runs and its warm workers."""
        ...

    def jobs_constraining(self, namespace: str, job_id: str) -> Iterable[Job]:
        """The jobs whose `with_job` or `without_job` constraints name a job, and the job itself if it has any."""
        ...

    def count_live_allocs_of(self, namespace: str, owner: str) -> int:
        """How many allocations of a batch job and its runs have not ended."""
        ...

    def live_batch_allocs(self) -> Iterable[Allocation]:
        """The allocations of batch jobs that are not terminal."""
        ...

    def run_of(self, job: Job) -> StoredRun | None:
        """The newest run of one version of a batch job."""
        ...

    def runs_at_worker(self, alloc_id: str) -> int:
        """How many runs a warm worker has."""
        ...

    def queued_child(self, namespace: str, job_id: str) -> QueuedChild | None:
        """A child job's entry in its parent's queue, or None if the parent has no queue."""
        ...

    def services_by_job(self, namespace: str, job_id: str) -> Iterable[ServiceRegistration]:
        """A job's service registrations."""
        ...

    def node(self, node_id: str) -> Node | None:
        """One node."""
        ...

    def nodes(self) -> Iterable[Node]:
        """All nodes, by id."""
        ...

    def nodes_by_pool(self, name: str) -> Iterable[Node]:
        """The nodes of one pool."""
        ...

    def node_pool(self, name: str) -> NodePool | None:
        """One node pool."""
        ...

    def alloc(self, alloc_id: str) -> Allocation | None:
        """One allocation."""
        ...

    def allocs_by_job(self, namespace: str, job_id: str) -> Iterable[Allocation]:
        """All of a job's allocations, across versions."""
        ...

    def evals_by_job(self, namespace: str, job_id: str) -> Iterable[Evaluation]:
        """All evaluations of a job."""
        ...

    def allocs_by_node(self, node_id: str) -> Iterable[Allocation]:
        """All allocations of a node, terminal ones included."""
        ...

    def latest_deployment(self, namespace: str, job_id: str) -> Deployment | None:
        """The newest deployment of a job."""
        ...

    def deployments_by_job(self, namespace: str, job_id: str) -> Iterable[Deployment]:
        """The deployments of a job, newest first."""
        ...

    def host_volume(self, namespace: str, volume_id: str) -> HostVolume | None:
        """One dynamic host volume."""
        ...

    def volume_claims_by_job(
        self, namespace: str, job_id: str
    ) -> Iterable[TaskGroupHostVolumeClaim]:
        """The volumes that a job's groups hold."""
        ...

    def volume_claims_by_volume(self, volume_id: str) -> Iterable[TaskGroupHostVolumeClaim]:
        """The claims on a volume."""
        ...

    def csi_volume(self, namespace: str, volume_id: str) -> StoredVolume | None:
        """One CSI volume."""
        ...

    def csi_attachments(self, namespace: str, volume_id: str) -> Iterable[Attachment]:
        """A CSI volume's attachments."""
        ...

    def csi_plugin_jobs(self) -> Iterable[Job]:
        """The jobs that have a `csi_plugin` block."""
        ...

    def csi_controller_nodes(self) -> Iterable[Node]:
        """The nodes that report a CSI controller plugin."""
        ...

    def quota_of(self, namespace: str) -> QuotaSpec | None:
        """The quota that a namespace has."""
        ...

    def namespace(self, name: str) -> Namespace | None:
        """A namespace by name."""
        ...

    def namespaces_of_quota(self, name: str) -> Iterable[Namespace]:
        """The namespaces that share a quota."""
        ...

    def use_of_quota(self, name: str) -> dict[str, int]:
        """The combined usage of a quota's namespaces, keyed by the names in models/quotas/usage.py."""
        ...

    def framework(self, namespace: str, framework_id: str) -> Framework | None:
        """One framework."""
        ...

    def framework_role(self, name: str) -> FrameworkRole | None:
        """One role."""
        ...

    def reserving_roles(self) -> Iterable[FrameworkRole]:
        """The roles that have reservations."""
        ...

    def scheduler_config(self) -> SchedulerConfiguration:
        """The cluster's scheduler settings."""
        ...
