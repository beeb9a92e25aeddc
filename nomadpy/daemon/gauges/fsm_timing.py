"""Metrics for how long the state machine takes to apply each entry type."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator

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
    commands.JobStability: "apply_job_stability",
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
    commands.PlanResults: "apply_plan_results",
    commands.PackedPlans: "apply_packed_plan_results",
    commands.DeploymentUpdate: "apply_deployment_status_update",
    commands.DeploymentAllocHealth: "apply_deployment_alloc_health",
    commands.DeploymentPromote: "apply_deployment_promotion",
    commands.DeploymentDelete: "apply_deployment_delete",
    commands.NodePoolUpsert: "apply_node_pool_upsert",
    commands.NodePoolDelete: "apply_node_pool_delete",
    commands.SchedulerConfigSet: "apply_scheduler_config",
    commands.AutopilotConfigSet: "autopilot",
    commands.RootKeyUpsert: "apply_wrapped_root_key_upsert",
    commands.RootKeyDelete: "apply_wrapped_root_key_delete",
    commands.ClusterMetadataSet: "cluster_meta",
    commands.ReconcileSummaries: "reconcile_summaries",
    commands.Noop: "noop",
    commands.VariableSet: "apply_variable_set",
    commands.VariableDelete: "apply_variable_delete",
    commands.VariableLock: "apply_variable_lock",
    commands.VariableUnlock: "apply_variable_unlock",
    commands.VariableReseal: "apply_variable_reseal",
    commands.RestorePart: "apply_restore_part",
    commands.Restore: "apply_restore",
    commands.Checkpoint: "apply_checkpoint",
    commands.LogFormatSet: "apply_log_format",
    commands.HostVolumeUpsert: "apply_host_volume_register",
    commands.HostVolumeDelete: "apply_host_volume_delete",
    commands.VolumeClaimDelete: "apply_task_group_host_volume_claim_delete",
    commands.ACLBootstrap: "apply_acl_token_bootstrap",
    commands.ACLPolicyUpsert: "apply_acl_policy_upsert",
    commands.ACLPolicyDelete: "apply_acl_policy_delete",
    commands.ACLTokenUpsert: "apply_acl_token_upsert",
    commands.ACLTokenDelete: "apply_acl_token_delete",
    commands.ACLRoleUpsert: "apply_acl_role_upsert",
    commands.ACLRoleDelete: "apply_acl_role_delete_by_id",
    commands.OneTimeTokenUpsert: "apply_one_time_token_upsert",
    commands.OneTimeTokenDelete: "apply_one_time_token_delete",
    commands.ACLAuthMethodUpsert: "apply_acl_auth_method_upsert",
    commands.ACLAuthMethodDelete: "apply_acl_auth_method_delete",
    commands.ACLBindingRuleUpsert: "apply_acl_binding_rule_upsert",
    commands.ACLBindingRuleDelete: "apply_acl_binding_rule_delete",
    commands.NamespaceUpsert: "apply_namespace_upsert",
    commands.NamespaceDelete: "apply_namespace_delete",
    commands.QuotaUpsert: "apply_quota_spec_upsert",
    commands.QuotaDelete: "apply_quota_spec_delete",
    commands.PeriodicSkip: "apply_periodic_skip",
    commands.ServiceReport: "apply_service_registration_upsert",
    commands.ServiceDelete: "apply_service_registration_delete_by_id",
    commands.NodeAuthoritySet: "apply_node_authority",
    commands.JoinTokenUpsert: "apply_join_token_upsert",
    commands.JoinTokenDelete: "apply_join_token_delete",
    commands.JoinTokenUse: "apply_join_token_use",
    commands.AgentCertificatesUpsert: "apply_agent_certificates_upsert",
    commands.AgentCertificatesDelete: "apply_agent_certificates_delete",
    commands.CertificatesRevoke: "apply_certificates_revoke",
    commands.CARotationStart: "apply_ca_rotation_start",
    commands.CARotationStep: "apply_ca_rotation_step",
    commands.JobHealthUpdate: "apply_job_health_update",
    commands.HealthNotificationsDelivered: "apply_health_notifications_delivered",
    commands.FrameworkUpsert: "apply_framework_upsert",
    commands.FrameworkDelete: "apply_framework_delete",
    commands.FrameworkRoleUpsert: "apply_framework_role_upsert",
    commands.FrameworkRoleDelete: "apply_framework_role_delete",
    commands.FrameworkKill: "apply_framework_kill",
    commands.FrameworkAcknowledge: "apply_framework_acknowledge",
    commands.ExecutorLaunch: "apply_executor_launch",
    commands.ExecutorReport: "apply_executor_report",
    commands.JobPolicyUpsert: "apply_sentinel_policy_upsert",
    commands.JobPolicyDelete: "apply_sentinel_policy_delete",
    commands.RegionServersSet: "apply_region_servers",
    commands.Replicate: "apply_replication",
    commands.RecommendationUpsert: "apply_recommendation_upsert",
    commands.RecommendationDelete: "apply_recommendation_delete",
    commands.UsageRecord: "apply_usage_record",
    commands.PoolScalingSet: "apply_pool_scaling_set",
}
TIMERS = {command: f"nomad.nomad.fsm.{name}" for command, name in _FSM.items()}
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
        with without_cycles() if large else contextlib.nullcontext():
            result = self._inner.apply(index, data)
        took_ms = (metrics.monotonic() - started_s) * 1000
        metrics.observe("nomad.raft.fsm.apply", took_ms)
        command = self._inner.last_command
        if command is not None:
            # An unnamed metric must not stop the log from being applied.
            metrics.observe(TIMERS.get(command, "nomad.nomad.fsm.other"), took_ms)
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
