"""Metrics for how long the state machine takes to apply each entry type."""

import re
from collections.abc import Callable, Iterator
from typing import get_args

from nomadpy.fsm import commands
from nomadpy.fsm.apply import StateMachine
from nomadpy.fsm.codec import is_compressed
from nomadpy.fsm.commands import Command
from nomadpy.runtime.gc_tuning import without_cycles
from nomadpy.runtime.metrics import Registry
from nomadpy.state.schema import ALLOCS

_FSM: dict[type[Command], str] = {
    commands.JobRegister: "register_job",
    commands.JobDeregister: "deregister_job",
    commands.JobTag: "apply_job_version_tag",
    commands.JobScale: "scale_job",
    commands.JobBatchPurge: "batch_deregister_job",
    commands.NodeRegister: "register_node",
    commands.NodeStatus: "node_status_update",
    commands.NodeDrain: "node_drain_update",
    commands.NodeEligibility: "node_eligibility_update",
    commands.NodeDeregister: "deregister_node",
    commands.EvalUpsert: "update_eval",
    commands.EvalDelete: "delete_eval",
    commands.AllocClientUpdate: "alloc_client_update",
    commands.AllocTransition: "apply_alloc_update_desired_transition",
    commands.PackedPlans: "apply_packed_plan_results",
    commands.DeploymentUpdate: "apply_deployment_status_update",
    commands.DeploymentPromote: "apply_deployment_promotion",
    commands.SchedulerConfigSet: "apply_scheduler_config",
    commands.AutopilotConfigSet: "autopilot",
    commands.RootKeyUpsert: "apply_wrapped_root_key_upsert",
    commands.RootKeyDelete: "apply_wrapped_root_key_delete",
    commands.ClusterMetadataSet: "cluster_meta",
    commands.ReconcileSummaries: "reconcile_summaries",
    commands.Noop: "noop",
    commands.LogFormatSet: "apply_log_format",
    commands.HostVolumeUpsert: "apply_host_volume_register",
    commands.VolumeClaimDelete: "apply_task_group_host_volume_claim_delete",
    commands.ACLBootstrap: "apply_acl_token_bootstrap",
    commands.ACLRoleDelete: "apply_acl_role_delete_by_id",
    commands.QuotaUpsert: "apply_quota_spec_upsert",
    commands.QuotaDelete: "apply_quota_spec_delete",
    commands.ServiceReport: "apply_service_registration_upsert",
    commands.ServiceDelete: "apply_service_registration_delete_by_id",
    commands.NodeAuthoritySet: "apply_node_authority",
    commands.JobPolicyUpsert: "apply_sentinel_policy_upsert",
    commands.JobPolicyDelete: "apply_sentinel_policy_delete",
    commands.RegionServersSet: "apply_region_servers",
    commands.Replicate: "apply_replication",
}
"""The metric names that differ from the default, such as `apply_variable_set` for VariableSet."""
_WORD_BREAK = re.compile(r"(?<=[a-z])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])")
TIMERS = {
    command: "nomad.nomad.fsm."
    + _FSM.get(command, "apply_" + _WORD_BREAK.sub("_", command.__name__).lower())
    for command in get_args(Command)
}
LARGE_ENTRY_BYTES = 2_048
"""Compressed. Such an entry may change a hundred rows or more."""
MANY_ALLOCS = 1_000
"""A smaller state is quick to scan."""


class MeasuredStateMachine:
    """Wraps the state machine to time each apply, because the state machine has no clock."""

    def __init__(self, inner: StateMachine, metrics: Registry) -> None:
        self._inner = inner
        self._metrics = metrics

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
            metrics.observe(TIMERS[command], took_ms)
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
