"""Keep newer tables out of the state of a cluster that can still be downgraded to log format 9 to 15.

An older server keeps every table index that it finds in a snapshot, and includes them in its state checksum. After a
downgrade, a server that loaded such a snapshot would appear to differ from one that replayed the log. So newer tables stay
at their first index until the upgrade is finalized, and snapshots omit them.
"""

from nomadpy.state.engine.snapshot import Snapshot

TABLES_OF_FORMAT_9 = frozenset(
    """acl_auth_methods acl_binding_rules acl_policies acl_roles acl_tokens allocs autopilot cluster copies deployments
    evals framework_roles framework_tasks frameworks host_volumes job_policies job_submissions job_summaries job_versions
    jobs join_tokens namespaces node_authority node_pools nodes one_time_tokens periodic_launches pool_scaling
    queued_children quotas recommendations region_servers restored root_keys scaling_events scaling_policies
    scheduler_config services task_group_host_volume_claims task_usage variables""".split()
)
_TABLES_OF_FORMAT_10 = TABLES_OF_FORMAT_9.union(
    """agent_certificates alloc_endpoints catalog_nodes cluster_network csi_attachments csi_volumes
    health_notifications health_webhook images job_health kv kv_tombstones lock_delays name_claims node_subnets
    revocations service_details sessions shares trust virtual_addresses web_certificates""".split()
)
_TABLES_OF_FORMAT_11 = _TABLES_OF_FORMAT_10.union(
    "alert_channels alert_notices alert_silences alerts alloc_leases cluster_settings".split()
)
_TABLES_OF_FORMAT_12 = _TABLES_OF_FORMAT_11.union(("backup_records", "volume_replicas"))
_TABLES_OF_FORMAT_13 = _TABLES_OF_FORMAT_12.union(("service_faults",))
_TABLES_OF_FORMAT_14 = _TABLES_OF_FORMAT_13.union(
    ("alloc_results", "releases", "run_blobs", "run_clock", "run_notices", "runs")
)
_TABLES_OF_FORMAT_15 = _TABLES_OF_FORMAT_14.union(
    "join_history run_archive_usage run_early_deletions run_locator run_segments workers".split()
)
_TABLES_BY_FORMAT = {
    9: TABLES_OF_FORMAT_9,
    10: _TABLES_OF_FORMAT_10,
    11: _TABLES_OF_FORMAT_11,
    12: _TABLES_OF_FORMAT_12,
    13: _TABLES_OF_FORMAT_13,
    14: _TABLES_OF_FORMAT_14,
    15: _TABLES_OF_FORMAT_15,
}


def indexes_to_store(snapshot: Snapshot) -> dict[str, int]:
    """Return the table indexes without those of unused newer tables, which a reader fills in."""
    return {
        name: index
        for name, index in snapshot.table_indexes.items()
        if name in TABLES_OF_FORMAT_9 or index != snapshot.schema.first_indexes.get(name)
    }


def held_indexes(snapshot: Snapshot) -> dict[str, int]:
    """Return the table indexes that must not change in the snapshot's log format."""
    known = _TABLES_BY_FORMAT.get(max(snapshot.log_format(), 9))
    if known is None:
        return {}
    return {
        name: index for name, index in snapshot.schema.first_indexes.items() if name not in known
    }
