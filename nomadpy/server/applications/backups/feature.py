"""Register the cluster-wide backup policy."""

from __future__ import annotations

from functools import partial

import msgspec

from nomadpy.models.cluster.settings import ClientSettings
from nomadpy.server.applications.backups import alert_checks
from nomadpy.server.applications.backups.clock_repair import repair_policy
from nomadpy.server.applications.backups.endpoints import BackupEndpoints
from nomadpy.server.applications.backups.keeper import BackupKeeper
from nomadpy.server.applications.backups.secrets import earlier_repositories
from nomadpy.server.cluster.cluster_settings.store import SettingsStore
from nomadpy.server.core_server import CoreServer
from nomadpy.server.storage.backup_policy import verified_snapshots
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
    extensions = server.extensions
    extensions.client_settings_gates.append(keeper.fence.wait_for_first_check)
    store = SettingsStore(server.core, server.services.keyring)
    extensions.client_settings.append(partial(_with_earlier_repositories, store))
    extensions.backup_reports.append(verified_snapshots)
    extensions.clock_repairs.append(partial(repair_policy, server.core))
    extensions.alert_checks.update(
        {
            alert_checks.snapshots: None,
            alert_checks.volumes: schema.HOST_VOLUMES,
            alert_checks.restore_tests: schema.BACKUP_RECORDS,
            alert_checks.images: schema.IMAGES,
        }
    )
    return keeper


def _with_earlier_repositories(
    store: SettingsStore, snapshot: Snapshot, settings: ClientSettings
) -> ClientSettings:
    repositories = earlier_repositories(store, snapshot)
    return msgspec.structs.replace(settings, earlier_repositories=repositories)
