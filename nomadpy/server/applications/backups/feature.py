"""Register the cluster-wide backup policy."""

from functools import partial

from nomadpy.backups.keys import state_keys
from nomadpy.feature_state.backups import BACKUP_RECORDS
from nomadpy.feature_state.images import IMAGES
from nomadpy.server.applications.backups import alert_checks
from nomadpy.server.applications.backups.access_recorder import AccessRecorder
from nomadpy.server.applications.backups.clock_repair import repair_policy
from nomadpy.server.applications.backups.endpoints import BackupEndpoints
from nomadpy.server.applications.backups.keeper import BackupKeeper
from nomadpy.server.applications.backups.secrets import for_clients, load_secrets
from nomadpy.server.applications.backups.storage_keeper import StorageKeeper
from nomadpy.server.cluster.cluster_settings.store import SettingsStore
from nomadpy.server.core_server import CoreServer
from nomadpy.server.kernel.extensions import ExtraKeys
from nomadpy.server.storage.backup_policy import policy_of, verified_snapshots
from nomadpy.server.storage.images.copier import ImageCopier
from nomadpy.server.storage.images.keeper import ImageKeeper
from nomadpy.state import schema
from nomadpy.state.engine.snapshot import Snapshot


def register(server: CoreServer) -> BackupKeeper:
    """Add the feature to a server that has the image store, and return its leader duty."""
    image_errors = server.duties.of(ImageKeeper).backup_errors
    keeper = BackupKeeper(server.services, image_errors, server.duties.of(ImageCopier).problems)
    server.add_endpoints(partial(BackupEndpoints, keeper=keeper))
    server.duties.add(keeper.fence)
    server.duties.add(keeper)
    server.duties.add(StorageKeeper(server.services))
    server.duties.add(AccessRecorder(server.services, keeper.fence))
    extensions = server.extensions
    extensions.client_settings_gates.append(keeper.fence.wait_for_first_check)
    store = SettingsStore(server.core, server.services.keyring)
    extensions.client_settings.append(partial(for_clients, store))
    extensions.snapshot_keys.append(partial(_recovery_keys, store))
    extensions.backup_reports.append(verified_snapshots)
    extensions.clock_repairs.append(partial(repair_policy, server.core))
    extensions.alert_checks.update(
        {
            alert_checks.snapshots: None,
            alert_checks.volumes: schema.HOST_VOLUMES,
            alert_checks.restore_tests: BACKUP_RECORDS,
            alert_checks.images: IMAGES,
        }
    )
    return keeper


def _recovery_keys(store: SettingsStore, state: Snapshot) -> ExtraKeys:
    """Let the recovery file open saved snapshots. While backups are off, that file may be gone or stolen."""
    if not (policy := policy_of(state)).url:
        return ExtraKeys([], [])
    # A state key can be a whole key file, with comments.
    keys = state_keys(load_secrets(store, state).keys, "the backup policy").keys
    return ExtraKeys(keys[:1] if policy.enabled else [], keys)
