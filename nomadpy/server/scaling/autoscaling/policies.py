"""Scaling.*: expose job scaling policies to autoscalers."""

import msgspec

from nomadpy.models.autoscaling.scaling import (
    ScalingPolicy,
    ScalingPolicyListStub,
    ShownScalingPolicy,
)
from nomadpy.models.calls import Empty, Read, TrafficReport
from nomadpy.models.envelope import ALL_NAMESPACES, Answer
from nomadpy.models.jobs.job import Job
from nomadpy.rpc.authorization import may_list_scaling
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import scaling
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.reads.listing import Listing
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.kernel.reads.response_cache import encode
from nomadpy.server.kernel.reads.scaling_index import OwnedPolicy, ScalingIndex
from nomadpy.server.scaling.autoscaling.autoscaler import Autoscaler
from nomadpy.server.workloads.deployments.watcher import DeploymentWatcher
from nomadpy.state.engine.snapshot import Snapshot


class Scaling:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        self._duties = services.duties
        self._traffic = services.duties.of(DeploymentWatcher).traffic
        self._index = ScalingIndex(services.core.store)
        services.router.register(scaling.LIST_POLICIES, self.list)
        services.router.register(scaling.GET_POLICY, self.get)
        services.router.register(scaling.REPORT_TRAFFIC, self.report_traffic)

    async def list(self, context: CallContext, request: Read) -> Answer:
        """List policies. Flags: job, type (a prefix)."""
        namespace, permissions = request.options.namespace, context.principal.rights
        job_id, kind = request.flags.get("job", ""), request.flags.get("type", "")

        listed: set[str] = set()

        def matches(row: OwnedPolicy) -> bool:
            job, policy = row
            return (
                job_id in ("", job.id)
                and policy.type.startswith(kind)
                and namespace in (ALL_NAMESPACES, job.namespace)
                and policy.id not in listed
                and may_list_scaling(permissions, job.namespace)
            )

        def stub(row: OwnedPolicy) -> bytes:
            listed.add(row.policy.id)
            return encode(_stub(row.shown()))

        def read(_: Snapshot) -> Listing[OwnedPolicy]:
            rows = self._index.by_prefix(request.options.prefix).where(matches)
            return Listing(rows, request.options, token=lambda row: row.policy.id, row=stub)

        await self._index.prepare()
        return await self._queries.page(context, scaling.LIST_POLICIES, request, ("jobs",), read)

    async def get(self, context: CallContext, request: Read) -> Answer:
        """Read a policy by ID. The leader adds its latest evaluation."""
        permissions = context.principal.rights

        def read(snapshot: Snapshot) -> Found:
            for row in self._index.by_id(request.id):
                if may_list_scaling(permissions, row.job.namespace):
                    policy = row.shown()
                    return Found(index=policy.modify_index, value=self._api_policy(row.job, policy))
            return Found(index=snapshot.table_index("jobs"), missing="policy not found")

        await self._index.prepare()
        return await self._queries.answer(request.options, [("table", "jobs")], read)

    def _api_policy(self, job: Job, policy: ScalingPolicy) -> ScalingPolicy:
        autoscaler = self._duties.find(Autoscaler)
        group = (policy.target or {}).get("Group", "")
        latest = None if autoscaler is None else autoscaler.latest(job.namespace, job.id, group)
        if latest is None or policy.type != "horizontal":
            return policy
        return ShownScalingPolicy(**msgspec.structs.asdict(policy), last_evaluation=latest)

    async def report_traffic(self, _: CallContext, request: TrafficReport) -> Empty:
        """Store a proxy's measurements until its next report arrives or is overdue."""
        core = self._core
        node = known_node(core.snapshot(), request.node_id, request.secret_id)
        self._traffic.report(node.id, request.services, now_s=core.clock.monotonic())
        return Empty()


def _stub(policy: ScalingPolicy) -> ScalingPolicyListStub:
    return ScalingPolicyListStub(
        id=policy.id,
        enabled=policy.enabled,
        type=policy.type,
        target=policy.target,
        create_index=policy.create_index,
        modify_index=policy.modify_index,
    )
