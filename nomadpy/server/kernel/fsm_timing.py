"""Metrics for how long the state machine takes to apply each entry type."""

import re
from collections.abc import Callable, Iterator

from nomadpy.fsm.apply import StateMachine
from nomadpy.fsm.codec import commands_of, is_compressed
from nomadpy.fsm.commands import Command
from nomadpy.runtime.gc_tuning import without_cycles
from nomadpy.runtime.metrics import Registry
from nomadpy.state.schema import ALLOCS

_FSM = {
    "JobRegister": "register_job",
    "JobDeregister": "deregister_job",
    "JobTag": "apply_job_version_tag",
    "JobScale": "scale_job",
    "JobBatchPurge": "batch_deregister_job",
    "NodeRegister": "register_node",
    "NodeStatus": "node_status_update",
    "NodeDrain": "node_drain_update",
    "NodeEligibility": "node_eligibility_update",
    "NodeDeregister": "deregister_node",
    "EvalUpsert": "update_eval",
    "EvalDelete": "delete_eval",
    "AllocClientUpdate": "alloc_client_update",
    "AllocTransition": "apply_alloc_update_desired_transition",
    "PackedPlans": "apply_packed_plan_results",
    "DeploymentUpdate": "apply_deployment_status_update",
    "DeploymentPromote": "apply_deployment_promotion",
    "SchedulerConfigSet": "apply_scheduler_config",
    "AutopilotConfigSet": "autopilot",
    "RootKeyUpsert": "apply_wrapped_root_key_upsert",
    "RootKeyDelete": "apply_wrapped_root_key_delete",
    "ClusterMetadataSet": "cluster_meta",
    "ReconcileSummaries": "reconcile_summaries",
    "Noop": "noop",
    "LogFormatSet": "apply_log_format",
    "HostVolumeUpsert": "apply_host_volume_register",
    "VolumeClaimDelete": "apply_task_group_host_volume_claim_delete",
    "ACLBootstrap": "apply_acl_token_bootstrap",
    "ACLRoleDelete": "apply_acl_role_delete_by_id",
    "QuotaUpsert": "apply_quota_spec_upsert",
    "QuotaDelete": "apply_quota_spec_delete",
    "ServiceReport": "apply_service_registration_upsert",
    "ServiceDelete": "apply_service_registration_delete_by_id",
    "NodeAuthoritySet": "apply_node_authority",
    "JobPolicyUpsert": "apply_sentinel_policy_upsert",
    "JobPolicyDelete": "apply_sentinel_policy_delete",
    "RegionServersSet": "apply_region_servers",
    "Replicate": "apply_replication",
}
"""The metric names that differ from the default, such as `apply_variable_set` for VariableSet."""
_WORD_BREAK = re.compile(r"(?<=[a-z])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])")
LARGE_ENTRY_BYTES = 2_048
"""Compressed. Such an entry may change a hundred rows or more."""
MANY_ALLOCS = 1_000
"""A smaller state is quick to scan."""


def timer_of(command: type[Command]) -> str:
    """Return the name of a command's metric."""
    name = command.__name__
    return "nomad.nomad.fsm." + _FSM.get(name, "apply_" + _WORD_BREAK.sub("_", name).lower())


class MeasuredStateMachine:
    """Wraps the state machine to time each apply, because the state machine has no clock."""

    def __init__(self, inner: StateMachine, metrics: Registry) -> None:
        self._inner = inner
        self._metrics = metrics
        self._timers = {kind: timer_of(kind) for kind in commands_of(inner.store.schema)}

    def apply(self, index: int, data: bytes) -> object:
        """See StateMachine."""
        metrics = self._metrics
        started_s = metrics.monotonic()
        self._inner.last_command = None
        large = (
            is_compressed(data)
            and len(data) >= LARGE_ENTRY_BYTES
            and len(self._inner.store.snapshot().rows(ALLOCS)) >= MANY_ALLOCS
        )
        if large:
            with without_cycles():
                result = self._inner.apply(index, data)
        else:
            result = self._inner.apply(index, data)
        took_ms = (metrics.monotonic() - started_s) * 1000
        metrics.observe("nomad.raft.fsm.apply", took_ms)
        command = self._inner.last_command
        if command is not None:
            metrics.observe(self._timers[command], took_ms)
        return result

    def snapshot(self) -> Callable[[], Iterator[bytes]]:
        """See StateMachine."""
        return self._inner.snapshot()

    def restore(self, chunks: Iterator[bytes]) -> None:
        """See StateMachine."""
        self.prepare_restore(chunks)()

    def prepare_restore(self, chunks: Iterator[bytes]) -> Callable[[], None]:
        """See PreparesRestore."""
        metrics = self._metrics
        started_s = metrics.monotonic()
        with without_cycles():
            replace = self._inner.prepare_restore(chunks)

        def restore() -> None:
            replace()
            metrics.observe("nomad.raft.fsm.restore", (metrics.monotonic() - started_s) * 1000)

        return restore
