"""Repair the backup policy's times after a leader's clock was ahead."""

from collections.abc import Collection

from msgspec.structs import replace

from nomadpy.feature_state.backups import BACKUP_RECORDS
from nomadpy.feature_state.images import IMAGES
from nomadpy.fsm.commands import ClusterSettingsWrite
from nomadpy.runtime.event_loop.clock_jumps import is_future
from nomadpy.server.kernel.core import Core
from nomadpy.server.storage.backup_policy import policy_of, policy_row
from nomadpy.state import schema
from nomadpy.state.tables.cluster_settings import settings_index

BACKUP_TABLES = (BACKUP_RECORDS, schema.HOST_VOLUMES, IMAGES)


async def repair_policy(core: Core, repaired_tables: Collection[str]) -> None:
    """Move the policy's times back, and request new backups, because the real age of a repaired one is unknown."""
    were_moved = any(spec.name in repaired_tables for spec in BACKUP_TABLES)
    state = core.snapshot()
    now_ns = core.clock.now_ns()
    policy = policy_of(state)
    latest_ns = max(policy.start_time, policy.run_time, policy.test_time)
    if is_future(latest_ns, now_ns) or (were_moved and policy.enabled):
        policy = replace(
            policy,
            start_time=min(policy.start_time, now_ns),
            run_time=now_ns + 1,
            test_time=min(policy.test_time, now_ns),
        )
        await core.propose(
            ClusterSettingsWrite(rows=[policy_row(policy)], cas=settings_index(state))
        )
