"""All reads of the state; the same for a snapshot and for an open transaction.

Lists are in key order unless the docstring says otherwise; a missing row is None.
"""

import math
from collections.abc import Callable, Iterable, Iterator

import msgspec

from nomadpy.models.access.acl import OneTimeToken, Policy, Role, Token
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.access.variable import StoredVariable
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.history import HistoryKey, Phase
from nomadpy.models.autoscaling.scaling import ScalingEvent, ScalingPolicy
from nomadpy.models.cluster.joining import JoinToken
from nomadpy.models.cluster.operator import (
    AutopilotConfiguration,
    PreemptionConfig,
    SchedulerConfiguration,
)
from nomadpy.models.csi.attachment import Attachment, AttachmentKey
from nomadpy.models.csi.volume import StoredVolume
from nomadpy.models.frameworks.framework import (
    Framework,
    FrameworkRole,
)
from nomadpy.models.job_owner import pool_job_id
from nomadpy.models.jobs.job import (
    Job,
    JobSubmission,
    JobSummary,
    proxied_services_of,
    scaling_policies_of,
)
from nomadpy.models.jobs.queued_child import QueuedChild
from nomadpy.models.jobs.run import StoredRun
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.nodes.host_volume import HostVolume, TaskGroupHostVolumeClaim
from nomadpy.models.nodes.node import ALL_POOL, Node, NodePool
from nomadpy.models.quotas import usage
from nomadpy.models.quotas.quota import QuotaSpec
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.precedence import Rank
from nomadpy.state import archived_runs, run_locator, schema
from nomadpy.state.claim_index import ANY_PROXY_PORT, ClaimKey
from nomadpy.state.engine.modules import Schema
from nomadpy.state.engine.ordered import Span
from nomadpy.state.engine.table import (
    Rows,
    TableSpec,
    ordered,
    prefixed,
    select,
    selected,
    under,
    values,
)
from nomadpy.state.schema import ClusterMetadata, JobKey, QueueKey

DEFAULT_SCHEDULER_CONFIG = SchedulerConfiguration(
    scheduler_algorithm="binpack",
    preemption_config=PreemptionConfig(system_scheduler_enabled=True),
)
"""The default until a leader writes the cluster's configuration. Its indexes are 0."""

DEFAULT_AUTOPILOT = AutopilotConfiguration(
    cleanup_dead_servers=True,
    last_contact_threshold="200ms",
    max_trailing_logs=250,
    server_stabilization_time="10s",
)


class Reads:
    """Queries on the state. Subclasses provide the rows and table indexes."""

    __slots__ = ()

    schema: Schema

    def rows[K, V](self, spec: TableSpec[K, V]) -> Rows[K, V]:
        """One table."""
        raise NotImplementedError

    def table_index(self, *tables: str) -> int:
        """The highest index at which any of these tables was written. Raises KeyError for an unknown table."""
        raise NotImplementedError

    # -- jobs -----------------------------------------------------------------------------------

    def job(self, namespace: str, job_id: str) -> Job | None:
        """The job at its current version."""
        return self.rows(schema.JOBS).get((namespace, job_id))

    def jobs(self, namespace: str | None = None) -> Span[Job]:
        """All jobs, or those of one namespace."""
        rows = self.rows(schema.JOBS)
        return values(rows) if namespace is None else under(rows, namespace)

    def jobs_by_prefix(self, namespace: str | None, prefix: str) -> Span[Job]:
        """Jobs whose ID starts with `prefix`, in all namespaces if `namespace` is None."""
        if namespace is not None:
            return under(self.rows(schema.JOBS), namespace, prefix)
        return self.jobs().where(lambda job: job.id.startswith(prefix)) if prefix else self.jobs()

    def jobs_by_change(self) -> Span[Job]:
        """All jobs, least recently modified first."""
        return ordered(self.rows(schema.JOBS), schema.JOBS, "changed")

    def jobs_by_pool(self, pool: str) -> list[Job]:
        """Jobs of one node pool."""
        return select(self.rows(schema.JOBS), "pool", pool)

    def jobs_by_parent(self, namespace: str, parent_id: str) -> list[Job]:
        """A job's dispatched and periodic children."""
        return select(self.rows(schema.JOBS), "parent", (namespace, parent_id))

    def system_jobs(self) -> list[Job]:
        """Jobs of the types system and sysbatch."""
        return select(self.rows(schema.JOBS), "every_node", True)

    def jobs_with_dependencies(self) -> list[Job]:
        """Jobs that declare dependencies."""
        return select(self.rows(schema.JOBS), "depends", True)

    def scaling_policies(self) -> Iterator[tuple[Job, ScalingPolicy]]:
        """Every policy, and the job that has it. A policy's indexes are those of its job."""
        for job in select(self.rows(schema.JOBS), "scaled", True):
            for policy in scaling_policies_of(job):
                yield (
                    job,
                    msgspec.structs.replace(
                        policy, create_index=job.create_index, modify_index=job.job_modify_index
                    ),
                )

    def proxied_jobs(self) -> list[Job]:
        """The jobs that have services with a `proxy` block, without stopped ones."""
        return select(self.rows(schema.JOBS), "proxied", True)

    def other_claimants(self, job: Job, claims: Iterable[ClaimKey]) -> list[Job]:
        """The jobs other than this one that hold any of these claims."""
        rows = self.rows(schema.JOBS)
        job_keys = {key for claim in set(claims) for key in rows.members("claims", claim)}
        job_keys.discard((job.namespace, job.id))
        return [claimant for key in sorted(job_keys) if (claimant := rows.get(key)) is not None]

    def tagged_jobs(self) -> list[Job]:
        """The jobs that have services with tags for Traefik or Fabio, without stopped ones."""
        return select(self.rows(schema.JOBS), "tagged", True)

    def proxied_ports(self) -> frozenset[int]:
        """The service ports that every node listens on."""
        return frozenset(
            service.proxy.port
            for job in select(self.rows(schema.JOBS), "claims", ANY_PROXY_PORT)
            for service in proxied_services_of(job)
            if service.proxy is not None and service.proxy.port
        )

    def job_versions(self, namespace: str, job_id: str) -> list[Job]:
        """The retained versions, newest first."""
        return select(self.rows(schema.JOB_VERSIONS), "job", (namespace, job_id))[::-1]

    def job_version(self, namespace: str, job_id: str, version: int) -> Job | None:
        """One retained version."""
        return self.rows(schema.JOB_VERSIONS).get((namespace, job_id, version))

    def job_summary(self, namespace: str, job_id: str) -> JobSummary | None:
        """The counts of the job's allocations by group and client status."""
        return self.rows(schema.JOB_SUMMARIES).get((namespace, job_id))

    def job_submission(self, namespace: str, job_id: str, version: int) -> JobSubmission | None:
        """The source that a job version was submitted with."""
        return self.rows(schema.JOB_SUBMISSIONS).get((namespace, job_id, version))

    def scaling_events(self, namespace: str, job_id: str) -> dict[str, list[ScalingEvent]]:
        """Events by group, newest first. Callers must not modify them."""
        return self.rows(schema.SCALING_EVENTS).get((namespace, job_id)) or {}

    def last_launch(self, namespace: str, job_id: str) -> int:
        """When a periodic job was last launched or registered, in Unix nanoseconds. 0 for other jobs."""
        return self.rows(schema.PERIODIC_LAUNCHES).get((namespace, job_id)) or 0

    def runs_at_worker(self, alloc_id: str) -> int:
        """How many runs a warm worker has."""
        return self.rows(schema.RUNS).count("worker", alloc_id)

    def queued_child(self, namespace: str, job_id: str) -> QueuedChild | None:
        """A child job's entry in its parent's queue, or None if there is no queue or the child has finished."""
        return self.rows(schema.QUEUED_CHILDREN).get((namespace, job_id))

    def queued_children(self, namespace: str, parent_id: str) -> list[QueuedChild]:
        """A parent's queued and running children."""
        return select(self.rows(schema.QUEUED_CHILDREN), "parent", (namespace, parent_id))

    def count_queued_children(self, namespace: str, parent_id: str) -> int:
        """The number of a parent's queued and running children."""
        return self.rows(schema.QUEUED_CHILDREN).count("parent", (namespace, parent_id))

    def waiting_children(self, queue: QueueKey) -> Span[QueuedChild]:
        """The children waiting in a queue, in order."""
        rows = self.rows(schema.QUEUED_CHILDREN)
        in_queue_order = ordered(rows, schema.QUEUED_CHILDREN, "turn")
        return in_queue_order.between((*queue, False), (*queue, True))

    def waiting_evals(self, scope: str) -> Span[Evaluation]:
        """The evaluations that wait for capacity, in order. See models/scheduling/precedence.py."""
        waiting = ordered(self.rows(schema.EVALS), schema.EVALS, "waiting")
        return waiting.between((scope,), (scope + "\0",))

    def waiting_queues(self, namespace: str, rank: Rank, first: str, limit: int) -> list[str]:
        """The names of up to `limit` queues with waiting evaluations, starting at `first` and wrapping around."""
        places = self.rows(schema.EVALS).places("queue")
        names: list[str] = []
        starts = ["", first] if places else []
        while starts and len(names) < limit:
            place = next(places.rising((namespace, rank, starts.pop())), None)
            if place is not None and place[:2] == (namespace, rank) and place[2] not in names:
                names.append(place[2])
                starts.append(place[2] + "\0")
        return names

    def waiting_in(self, namespace: str, rank: Rank, queue: str) -> Span[Evaluation]:
        """The batch evaluations that wait for capacity in one queue: retries first, and then by age."""
        waiting = ordered(self.rows(schema.EVALS), schema.EVALS, "queue")
        return waiting.between((namespace, rank, queue), (namespace, rank, queue + "\0"))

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
        order = "node_history" if node_id else "history"
        prefix = (node_id, phase, *key) if node_id else (phase, *key)
        allocs = ordered(self.rows(schema.ALLOCS), schema.ALLOCS, order)
        return allocs.between((*prefix, after + 1), (*prefix, before)).rows(
            falling=not oldest_first
        )

    def histories_with_failures(self) -> Iterator[HistoryKey]:
        """The batch groups that have a failed allocation."""
        places = self.rows(schema.ALLOCS).places("history")
        start: tuple[object, ...] = (Phase.FAILED,)
        while (place := next(places.rising(start), None)) and place[0] == Phase.FAILED:
            yield place[1:4]
            start = (*place[:4], math.inf)

    def live_allocs_of(self, namespace: str, owner: str) -> list[Allocation]:
        """The allocations of a batch job and its runs that have not ended."""
        return select(self.rows(schema.ALLOCS), "live_owner", (namespace, owner))

    def live_allocs_named(self, namespace: str, job_id: str) -> list[Allocation]:
        """The live allocations of a job, its runs and its warm workers."""
        allocs = self.rows(schema.ALLOCS)
        return [
            *select(allocs, "live_job", (namespace, job_id)),
            *select(allocs, "live_job", (namespace, pool_job_id(job_id))),
            *(alloc for alloc in self.live_allocs_of(namespace, job_id) if alloc.job_id != job_id),
        ]

    def jobs_constraining(self, namespace: str, job_id: str) -> list[Job]:
        """The jobs whose `with_job` or `without_job` constraints name a job, and the job itself if it has any."""
        return select(self.rows(schema.JOBS), "constrains", (namespace, job_id))

    def count_live_allocs_of(self, namespace: str, owner: str) -> int:
        """How many allocations of a batch job and its runs have not ended."""
        return self.rows(schema.ALLOCS).count("live_owner", (namespace, owner))

    def live_batch_allocs(self) -> list[Allocation]:
        """The allocations of batch jobs that are not terminal."""
        jobs = self.rows(schema.JOBS).members("running_batch", True)
        return [
            alloc for job in jobs for alloc in select(self.rows(schema.ALLOCS), "live_job", job)
        ]

    def run(self, run_id: str) -> StoredRun | None:
        """One run, which may be archived."""
        row = self.rows(schema.RUNS).get(run_id)
        return row or archived_runs.find(self, run_locator.id_name(run_id))

    def newest_run(self, namespace: str, job_id: str) -> StoredRun | None:
        """The newest run of a dispatched, launched or plain batch job, which may have been garbage collected."""
        return self._newest_run((namespace, job_id), lambda _: True)

    def run_of(self, job: Job) -> StoredRun | None:
        """The newest run of one version of a job. A stopped version has the run that came before it."""

        def is_of_version(row: StoredRun) -> bool:
            if row.job_create_index != job.create_index:
                return False
            return row.job_version <= job.version if job.stop else row.job_version == job.version

        return self._newest_run((job.namespace, job.id), is_of_version)

    def _newest_run(self, job: JobKey, accept: Callable[[StoredRun], bool]) -> StoredRun | None:
        rows = select(self.rows(schema.RUNS), "run_job", job)
        return archived_runs.newest(self, run_locator.run_job_name(*job), rows, accept)

    # -- nodes ----------------------------------------------------------------------------------

    def node(self, node_id: str) -> Node | None:
        """One node, its secret included."""
        return self.rows(schema.NODES).get(node_id)

    def nodes(self) -> Span[Node]:
        """All nodes."""
        return values(self.rows(schema.NODES))

    def node_count(self) -> int:
        """How many nodes there are."""
        return len(self.rows(schema.NODES))

    def nodes_by_prefix(self, prefix: str) -> Span[Node]:
        """Nodes whose id begins with `prefix`."""
        return prefixed(self.rows(schema.NODES), prefix)

    def node_by_secret(self, secret_id: str) -> Node | None:
        """The node that has a secret."""
        matches = select(self.rows(schema.NODES), "secret", secret_id) if secret_id else []
        return matches[0] if matches else None

    def nodes_by_pool(self, name: str) -> list[Node]:
        """The nodes of one pool; `all` has every node."""
        if name == ALL_POOL:
            return list(self.nodes())
        return select(self.rows(schema.NODES), "pool", name)

    def node_pool(self, name: str) -> NodePool | None:
        """One node pool."""
        return self.rows(schema.NODE_POOLS).get(name)

    def node_pools(self) -> Span[NodePool]:
        """All node pools, the built-in ones included."""
        return values(self.rows(schema.NODE_POOLS))

    # -- allocations ----------------------------------------------------------------------------

    def alloc(self, alloc_id: str) -> Allocation | None:
        """One allocation."""
        return self.rows(schema.ALLOCS).get(alloc_id)

    def allocs(self) -> Span[Allocation]:
        """All allocations."""
        return values(self.rows(schema.ALLOCS))

    def allocs_by_age(self) -> Span[Allocation]:
        """All allocations, oldest first."""
        return ordered(self.rows(schema.ALLOCS), schema.ALLOCS, "created")

    def allocs_by_prefix(self, prefix: str) -> Span[Allocation]:
        """Allocations whose id begins with `prefix`."""
        return prefixed(self.rows(schema.ALLOCS), prefix)

    def allocs_by_job(self, namespace: str, job_id: str) -> list[Allocation]:
        """A job's allocations across all versions, including terminal ones."""
        return select(self.rows(schema.ALLOCS), "job", (namespace, job_id))

    def allocs_of_job(self, namespace: str, job_id: str) -> Span[Allocation]:
        """Like `allocs_by_job`, but lazy, because a job can have very many allocations."""
        return selected(self.rows(schema.ALLOCS), "job", (namespace, job_id))

    def allocs_by_node(self, node_id: str) -> list[Allocation]:
        """Allocations of a node, terminal ones included."""
        return select(self.rows(schema.ALLOCS), "node", node_id)

    def allocs_by_eval(self, eval_id: str) -> list[Allocation]:
        """Allocations that an evaluation placed."""
        return select(self.rows(schema.ALLOCS), "eval", eval_id)

    def allocs_by_deployment(self, deployment_id: str) -> list[Allocation]:
        """Allocations of a deployment."""
        return select(self.rows(schema.ALLOCS), "deployment", deployment_id)

    # -- evaluations and deployments ------------------------------------------------------------

    def eval(self, eval_id: str) -> Evaluation | None:
        """One evaluation."""
        return self.rows(schema.EVALS).get(eval_id)

    def evals(self) -> Span[Evaluation]:
        """All evaluations."""
        return values(self.rows(schema.EVALS))

    def evals_by_age(self) -> Span[Evaluation]:
        """All evaluations, oldest first."""
        return ordered(self.rows(schema.EVALS), schema.EVALS, "created")

    def evals_by_prefix(self, prefix: str) -> Span[Evaluation]:
        """Evaluations whose id begins with `prefix`."""
        return prefixed(self.rows(schema.EVALS), prefix)

    def evals_by_job(self, namespace: str, job_id: str) -> list[Evaluation]:
        """Evaluations of a job."""
        return select(self.rows(schema.EVALS), "job", (namespace, job_id))

    def deployment(self, deployment_id: str) -> Deployment | None:
        """One deployment."""
        return self.rows(schema.DEPLOYMENTS).get(deployment_id)

    def deployments(self) -> Span[Deployment]:
        """All deployments."""
        return values(self.rows(schema.DEPLOYMENTS))

    def deployments_by_age(self) -> Span[Deployment]:
        """All deployments, oldest first."""
        return ordered(self.rows(schema.DEPLOYMENTS), schema.DEPLOYMENTS, "created")

    def deployments_by_prefix(self, prefix: str) -> Span[Deployment]:
        """Deployments whose id begins with `prefix`."""
        return prefixed(self.rows(schema.DEPLOYMENTS), prefix)

    def deployments_by_job(self, namespace: str, job_id: str) -> list[Deployment]:
        """Deployments of a job, newest first."""
        deployments = select(self.rows(schema.DEPLOYMENTS), "job", (namespace, job_id))
        return sorted(deployments, key=lambda d: (d.create_index, d.id), reverse=True)

    def latest_deployment(self, namespace: str, job_id: str) -> Deployment | None:
        """The newest deployment of a job."""
        deployments = select(self.rows(schema.DEPLOYMENTS), "job", (namespace, job_id))
        return max(deployments, key=lambda d: (d.create_index, d.id), default=None)

    # -- variables ------------------------------------------------------------------------------

    def variable(self, namespace: str, path: str) -> StoredVariable | None:
        """One variable, its items encrypted."""
        return self.rows(schema.VARIABLES).get((namespace, path))

    def variables(self, namespace: str | None = None, prefix: str = "") -> Span[StoredVariable]:
        """Variables whose path begins with `prefix`, of one namespace or all."""
        rows = self.rows(schema.VARIABLES)
        if namespace is not None:
            return under(rows, namespace, prefix)
        return values(rows).where(lambda v: v.path.startswith(prefix)) if prefix else values(rows)

    def encrypted_with(self, key_id: str) -> int:
        """Return the number of rows that a root key encrypts."""
        encrypted = (spec for spec in self.schema.tables.values() if "root_key" in spec.indexes)
        return sum(self.rows(spec).count("root_key", key_id) for spec in encrypted)

    def locked_variables(self) -> list[StoredVariable]:
        """Variables that carry a lock, held or in its delay."""
        return select(self.rows(schema.VARIABLES), "locked", True)

    # -- host volumes ---------------------------------------------------------------------------

    def host_volume(self, namespace: str, volume_id: str) -> HostVolume | None:
        """One dynamic host volume."""
        return self.rows(schema.HOST_VOLUMES).get((namespace, volume_id))

    def host_volumes(self, namespace: str | None = None, prefix: str = "") -> Span[HostVolume]:
        """Dynamic host volumes whose id begins with `prefix`, of one namespace or all."""
        rows = self.rows(schema.HOST_VOLUMES)
        if namespace is not None:
            return under(rows, namespace, prefix)
        return values(rows).where(lambda v: v.id.startswith(prefix)) if prefix else values(rows)

    def host_volumes_by_node(self, node_id: str) -> list[HostVolume]:
        """The dynamic host volumes of one node."""
        return select(self.rows(schema.HOST_VOLUMES), "node", node_id)

    def csi_volume(self, namespace: str, volume_id: str) -> StoredVolume | None:
        """One CSI volume."""
        return self.rows(schema.CSI_VOLUMES).get((namespace, volume_id))

    def csi_volumes(self, namespace: str | None = None, prefix: str = "") -> Span[StoredVolume]:
        """CSI volumes whose ID begins with `prefix`, of one namespace or all."""
        rows = self.rows(schema.CSI_VOLUMES)
        if namespace is not None:
            return under(rows, namespace, prefix)
        return values(rows).where(lambda v: v.id.startswith(prefix)) if prefix else values(rows)

    def csi_volumes_by_plugin(self, plugin_id: str) -> list[StoredVolume]:
        """A plugin's volumes in all namespaces."""
        return select(self.rows(schema.CSI_VOLUMES), "plugin", plugin_id)

    def csi_volume_by_external_id(self, plugin_id: str, external_id: str) -> StoredVolume | None:
        """The volume, in any namespace, that the storage provider knows by this ID."""
        matches = select(self.rows(schema.CSI_VOLUMES), "external", (plugin_id, external_id))
        return matches[0] if matches else None

    def csi_attachment(self, key: AttachmentKey) -> Attachment | None:
        """The attachment of one CSI volume to one node."""
        return self.rows(schema.CSI_ATTACHMENTS).get(key)

    def csi_attachments(self, namespace: str, volume_id: str) -> list[Attachment]:
        """A CSI volume's attachments, by node ID."""
        return select(self.rows(schema.CSI_ATTACHMENTS), "volume", (namespace, volume_id))

    def csi_attachments_by_node(self, node_id: str) -> list[Attachment]:
        """A node's CSI attachments."""
        return select(self.rows(schema.CSI_ATTACHMENTS), "node", node_id)

    def csi_controller_nodes(self) -> list[Node]:
        """The nodes that report a CSI controller plugin."""
        return select(self.rows(schema.NODES), "csi_controller", True)

    def csi_plugin_nodes(self) -> list[Node]:
        """The nodes that report a CSI node plugin."""
        return select(self.rows(schema.NODES), "csi_node", True)

    def csi_plugin_jobs(self) -> list[Job]:
        """The jobs that have a `csi_plugin` block."""
        return select(self.rows(schema.JOBS), "csi_plugin", True)

    def volume_claims(self) -> Span[TaskGroupHostVolumeClaim]:
        """All claims on sticky host volumes."""
        return values(self.rows(schema.VOLUME_CLAIMS))

    def volume_claim(self, claim_id: str) -> TaskGroupHostVolumeClaim | None:
        """One claim."""
        return self.rows(schema.VOLUME_CLAIMS).get(claim_id)

    def volume_claims_by_job(self, namespace: str, job_id: str) -> list[TaskGroupHostVolumeClaim]:
        """The claims of a job's groups."""
        return select(self.rows(schema.VOLUME_CLAIMS), "job", (namespace, job_id))

    def volume_claims_by_volume(self, volume_id: str) -> list[TaskGroupHostVolumeClaim]:
        """The claims on a volume."""
        return select(self.rows(schema.VOLUME_CLAIMS), "volume", volume_id)

    # -- services -------------------------------------------------------------------------------

    def service(self, namespace: str, service_id: str) -> ServiceRegistration | None:
        """One registration."""
        return self.rows(schema.SERVICES).get((namespace, service_id))

    def services(self, namespace: str | None = None) -> Span[ServiceRegistration]:
        """The registrations of one namespace, or all."""
        rows = self.rows(schema.SERVICES)
        return values(rows) if namespace is None else under(rows, namespace)

    def services_by_name(self, namespace: str, name: str) -> Span[ServiceRegistration]:
        """One service's registrations."""
        return selected(self.rows(schema.SERVICES), "name", (namespace, name))

    def services_by_alloc(self, alloc_id: str) -> list[ServiceRegistration]:
        """The registrations of an allocation."""
        return select(self.rows(schema.SERVICES), "alloc", alloc_id)

    def services_by_job(self, namespace: str, job_id: str) -> list[ServiceRegistration]:
        """The registrations of a job's allocations."""
        return select(self.rows(schema.SERVICES), "job", (namespace, job_id))

    def services_by_node(self, node_id: str) -> list[ServiceRegistration]:
        """The registrations of a node's allocations."""
        return select(self.rows(schema.SERVICES), "node", node_id)

    # -- access control -------------------------------------------------------------------------

    def acl_policy(self, name: str) -> Policy | None:
        """One policy."""
        return self.rows(schema.ACL_POLICIES).get(name)

    def acl_policies(self) -> Span[Policy]:
        """All policies."""
        return values(self.rows(schema.ACL_POLICIES))

    def acl_policies_by_job(self, namespace: str, job_id: str) -> list[Policy]:
        """The workload policies bound to a job, or to the whole namespace if `job_id` is ""."""
        return select(self.rows(schema.ACL_POLICIES), "job", (namespace, job_id))

    def acl_token(self, accessor_id: str) -> Token | None:
        """One token, expired ones included."""
        return self.rows(schema.ACL_TOKENS).get(accessor_id)

    def acl_token_by_secret(self, secret_id: str) -> Token | None:
        """The token that a request carries, expired ones included."""
        matches = select(self.rows(schema.ACL_TOKENS), "secret", secret_id) if secret_id else []
        return matches[0] if matches else None

    def acl_tokens(self) -> Span[Token]:
        """All tokens, by accessor."""
        return values(self.rows(schema.ACL_TOKENS))

    def acl_tokens_by_age(self) -> Span[Token]:
        """All tokens, the oldest first."""
        return ordered(self.rows(schema.ACL_TOKENS), schema.ACL_TOKENS, "created")

    def acl_tokens_by_prefix(self, prefix: str) -> Span[Token]:
        """The tokens whose accessor ID starts with `prefix`."""
        return prefixed(self.rows(schema.ACL_TOKENS), prefix)

    def acl_tokens_that_expire(self) -> list[Token]:
        """The tokens that have an expiration time."""
        return select(self.rows(schema.ACL_TOKENS), "expires", True)

    def acl_role(self, role_id: str) -> Role | None:
        """One role."""
        return self.rows(schema.ACL_ROLES).get(role_id)

    def acl_role_by_name(self, name: str) -> Role | None:
        """The role of this name."""
        matches = select(self.rows(schema.ACL_ROLES), "name", name)
        return matches[0] if matches else None

    def acl_roles(self) -> Span[Role]:
        """All roles, by id."""
        return values(self.rows(schema.ACL_ROLES))

    def one_time_tokens(self) -> Span[OneTimeToken]:
        """Tokens that wait to be exchanged, or have expired."""
        return values(self.rows(schema.ONE_TIME_TOKENS))

    # -- frameworks -----------------------------------------------------------------------------

    def framework(self, namespace: str, framework_id: str) -> Framework | None:
        """One framework."""
        return self.rows(schema.FRAMEWORKS).get((namespace, framework_id))

    def frameworks(self, namespace: str | None = None) -> Span[Framework]:
        """The frameworks of one namespace, or all."""
        rows = self.rows(schema.FRAMEWORKS)
        return values(rows) if namespace is None else under(rows, namespace)

    def framework_role(self, name: str) -> FrameworkRole | None:
        """One role."""
        return self.rows(schema.FRAMEWORK_ROLES).get(name)

    def framework_roles(self) -> Span[FrameworkRole]:
        """All roles that an operator has written."""
        return values(self.rows(schema.FRAMEWORK_ROLES))

    def reserving_roles(self) -> list[FrameworkRole]:
        """The roles that have reservations."""
        return select(self.rows(schema.FRAMEWORK_ROLES), "reserves", True)

    # -- the cluster ----------------------------------------------------------------------------

    def namespace(self, name: str) -> Namespace | None:
        """One namespace."""
        return self.rows(schema.NAMESPACES).get(name)

    def namespaces(self) -> Span[Namespace]:
        """All namespaces."""
        return values(self.rows(schema.NAMESPACES))

    def use_of(self, namespace: str) -> dict[str, int]:
        """A namespace's quota usage, keyed by the names in models/quotas/usage.py."""
        external = self.rows(schema.SERVICE_DETAILS).count("external", namespace)
        return usage.merged(
            (
                self.rows(schema.ALLOCS).total(namespace),
                self.rows(schema.VARIABLES).total(namespace),
                *[usage_of(self, namespace) for usage_of in self.schema.hooks.quota_usage],
                self.rows(schema.HOST_VOLUMES).total(namespace),
                self.rows(schema.CSI_VOLUMES).total(namespace),
                {usage.EXTERNAL_SERVICES: external},
            )
        )

    def quota(self, name: str) -> QuotaSpec | None:
        """One quota."""
        return self.rows(schema.QUOTAS).get(name)

    def quotas(self) -> Span[QuotaSpec]:
        """All quotas."""
        return values(self.rows(schema.QUOTAS))

    def quota_of(self, namespace: str) -> QuotaSpec | None:
        """The quota that a namespace has."""
        row = self.namespace(namespace)
        return self.quota(row.quota) if row is not None and row.quota else None

    def namespaces_of_quota(self, name: str) -> list[Namespace]:
        """The namespaces that share a quota."""
        return select(self.rows(schema.NAMESPACES), "quota", name)

    def use_of_quota(self, name: str) -> dict[str, int]:
        """The combined usage of a quota's namespaces, keyed by the names in models/quotas/usage.py."""
        return usage.merged(
            self.use_of(namespace.name) for namespace in self.namespaces_of_quota(name)
        )

    def scheduler_config(self) -> SchedulerConfiguration:
        """The scheduler settings; the defaults with indexes 0 before any were written."""
        return self.rows(schema.SCHEDULER_CONFIG).get(schema.ONLY) or DEFAULT_SCHEDULER_CONFIG

    def autopilot_config(self) -> AutopilotConfiguration:
        """The autopilot settings; the defaults with indexes 0 before any were written."""
        return self.rows(schema.AUTOPILOT).get(schema.ONLY) or DEFAULT_AUTOPILOT

    def root_keys(self) -> list[RootKey]:
        """All root keys, secrets included."""
        return list(values(self.rows(schema.ROOT_KEYS)))

    def root_key(self, key_id: str) -> RootKey | None:
        """One root key."""
        return self.rows(schema.ROOT_KEYS).get(key_id)

    def active_root_key(self) -> RootKey | None:
        """The root key used for signing, or None before the first is created."""
        rows = self.rows(schema.ROOT_KEYS)
        active = rows.members("active", True)
        return rows.get(active[0]) if active else None

    def node_authority(self) -> RootKey | None:
        """The cluster CA, wrapped like a root key, or None if operators issue certificates themselves."""
        return self.rows(schema.NODE_AUTHORITY).get(schema.ONLY)

    def join_token(self, token_id: str) -> JoinToken | None:
        """One join token."""
        return self.rows(schema.JOIN_TOKENS).get(token_id)

    def join_tokens(self) -> Span[JoinToken]:
        """All join tokens, expired ones too."""
        return values(self.rows(schema.JOIN_TOKENS))

    def cluster_metadata(self) -> ClusterMetadata | None:
        """The cluster's identity, or None until the first leader sets it."""
        return self.rows(schema.CLUSTER).get(schema.ONLY)

    def log_format(self) -> int:
        """The format of the log; see fsm/formats.py."""
        metadata = self.cluster_metadata()
        return 1 if metadata is None else metadata.log_format
