"""The modules that commit, fence, authorize, delete data or keep a quorum, each with its quick tests below tests/."""

_RAFT = (
    "raft/test_rules.py raft/test_replication.py raft/test_disk_rollback.py "
    "raft/test_message_schedules.py raft/test_node.py raft/test_recovery.py"
)
_JOURNAL = "raft/storage/test_journal.py raft/storage/test_journal_bounds.py raft/test_rules.py"
_MEMBERSHIP = f"{_RAFT} raft/test_membership_history.py raft/test_configuration_rules.py"
_LEASES = "server/workloads/fencing/test_leases.py server/workloads/fencing/test_lease_decisions.py"
_RIGHTS = (
    "acl/test_policies.py acl/test_recorded_decisions.py acl/test_scopes.py "
    "server/integrations/kv/test_kv_access.py server/workloads/runs/test_run_access.py"
)
_RULES = "rpc/test_authorization.py rpc/test_required_permissions.py"
_RETENTION = "backups/test_tiered_retention.py backups/test_retention_bounds.py agent/volumes/test_backup_expiry.py"
_HOST_QUORUM = (
    "provisioning/test_plans.py provisioning/test_reboot_drain.py provisioning/test_quorum_rule.py"
)
_AUTOPILOT = "server/cluster/peers/test_quorum.py server/cluster/peers/test_promotion.py server/cluster/peers/test_autopilot_decisions.py"

TARGETS = {
    # Commit
    "nomadpy/raft/core.py": _RAFT,
    "nomadpy/raft/replication.py": _RAFT,
    "nomadpy/raft/disk_rollback.py": _RAFT,
    "nomadpy/raft/storage/journal.py": _JOURNAL,
    # Fence
    "agent/fencing/lease.py": "agent/fencing/test_lease_deadline.py agent/fencing/test_lease_rules.py",
    "nomadpy/server/workloads/fencing/keeper.py": _LEASES,
    "nomadpy/server/workloads/fencing/rules.py": _LEASES,
    # Authorize
    "nomadpy/acl/compiled.py": _RIGHTS,
    "nomadpy/acl/workload.py": f"{_RIGHTS} server/access/identity/test_workload_access.py",
    "nomadpy/rpc/authorization.py": f"{_RULES} server/access/access_control/test_access_control.py",
    "nomadpy/rpc/kv_authorization.py": f"{_RULES} server/integrations/kv/test_kv_access.py",
    # Delete data
    "agent/volumes/backups/retention.py": _RETENTION,
    "nomadpy/backups/retention.py": _RETENTION,
    "nomadpy/server/applications/previews/expiry.py": "server/applications/previews/test_preview_expiry.py server/applications/previews/test_preview_deletion.py",
    "nomadpy/stacks/operations/removal.py": "stacks/test_removal.py stacks/test_removal_decisions.py",
    # Keep a quorum
    "nomadpy/provisioning/remote/quorum.py": _HOST_QUORUM,
    "nomadpy/raft/membership_history.py": _MEMBERSHIP,
    "nomadpy/server/cluster/peers/autopilot.py": _AUTOPILOT,
}


def files_testing(module):
    return [f"tests/{name}" for name in TARGETS[module].split()]
