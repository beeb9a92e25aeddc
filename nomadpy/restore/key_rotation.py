"""Replace the backups' encryption keys, and prove that new backups open with the new ones. Functions raise CliError.

The new recovery file is written before the cluster changes and also has the earlier keys, so that it restores the
cluster wherever the rotation is interrupted.
"""

from collections.abc import Collection, Iterator
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.views import view
from nomadpy.backups import recovery_file
from nomadpy.backups.keys import key_errors, next_keys
from nomadpy.local import backups
from nomadpy.models.cluster.backups import (
    BackupItem,
    BackupOverview,
    EncryptionKeys,
    ItemKey,
    RecoveryFile,
)
from nomadpy.models.cluster.cluster_status import ClusterStatus
from nomadpy.postgres import job, key_rotation, lifecycle, record
from nomadpy.postgres.sessions import member_runner
from nomadpy.provisioning.inventory import cluster_status
from nomadpy.provisioning.supported_clusters import require_supported
from nomadpy.restore.journal import scoped
from nomadpy.runtime.entropy import Entropy, SystemEntropy
from nomadpy.runtime.files.presence import exists


class Rotation(NamedTuple):
    """problems: why some data is not known to have a backup with the new keys. warnings: what the rotation does not cover."""

    overview: BackupOverview
    problems: list[str]
    warnings: list[str]


def choose_keys(
    cluster: EncryptionKeys, file: RecoveryFile | None, entropy: Entropy
) -> tuple[EncryptionKeys, bool]:
    """Return the keys to use, and whether they are those of an unfinished rotation. No known key is left out."""
    if file is None:
        return next_keys([cluster], entropy), False
    if not file.keys.includes(cluster):
        return next_keys([cluster, file.keys], entropy), False
    if file.is_unconfirmed:
        return file.keys, True
    return next_keys([file.keys], entropy), False


def rotate(client: Client, target: backups.RecoveryTarget) -> Rotation:
    """Replace the keys, or resume doing so, and wait for new backups and their test restores."""
    before = backups.overview(client)
    if before.paused:
        raise CliError(
            "This cluster is a rehearsal or is still being restored, so its keys were not changed."
        )
    if not before.policy.enabled:
        raise CliError("Cluster backups are off. Run `nomadpy backup enable` first.")
    require_supported(view(ClusterStatus, cluster_status(client)))
    return prove(client, target, start(client, target))


def prove(client: Client, target: backups.RecoveryTarget, recovery: RecoveryFile) -> Rotation:
    """Wait for the requested backups, test them, and confirm the recovery file if they all open with its keys."""
    stopped, problems = _switch_databases(client, backups.overview(client))
    backups.wait(client, backups=True, tests=False)
    client.put(f"{backups.PATH}/test", doing="requesting test restores")
    overview = backups.wait(client, backups=False, tests=True)
    problems += unproven(overview, recovery.keys.id, stopped)
    if not problems:
        target.save(client, recovery)
    return Rotation(
        overview, problems, [*_uncovered(overview, stopped), *_outdated_file(target, recovery)]
    )


def start(
    client: Client, target: backups.RecoveryTarget, *, may_resume: bool = True
) -> RecoveryFile:
    """Save new keys, give them to the cluster, and return the recovery file as it will be once they are proven.

    may_resume: use the keys of an unfinished rotation in the target, which is safe unless that file was exposed.
    """
    current, file = backups.read_recovery(client), target.existing
    if file and not may_resume:
        file = replace(file, is_unconfirmed=False)
    keys, is_resumed = choose_keys(current.keys, file, SystemEntropy())
    if error := next(key_errors(keys), ""):
        raise CliError(f"The keys were not changed: {error}.")
    recovery = replace(current, version=recovery_file.VERSION, keys=keys)
    target.save(client, replace(recovery, is_unconfirmed=True))
    if is_resumed:
        client.report(f"==> Resuming the unfinished rotation to the keys in {target.path}")
    else:
        client.report(f"==> Saved the new keys and the earlier ones in {target.path}")
    try:
        backups.replace_keys(client, keys)
    except ApiError as failure:
        raise CliError(
            f"{failure}\nThe rotation is not finished. Run this command again."
        ) from failure
    return recovery


def _outdated_file(target: backups.RecoveryTarget, recovery: RecoveryFile) -> Iterator[str]:
    """Name the file that `backup enable` writes by default, which can combine the former keys with a new access key."""
    path = backups.default_recovery_path(recovery.cluster_id)
    if exists(path) and not path.samefile(target.path):
        yield f"Delete {path}, which is an outdated recovery file."


def unproven(overview: BackupOverview, keys_id: str, stopped: Collection[ItemKey]) -> Iterator[str]:
    """Yield what lacks a new backup that has since been opened with only the new keys. Pure."""
    policy = overview.policy
    if policy.keys_id != keys_id or not policy.enabled:
        yield "Another command changed the backup policy during the rotation"
        return
    for item in overview.items:
        if not _uses_keys(item) or item.key in stopped:
            continue
        test = item.test
        opened_time = test.time if test.only_opened else test.passed_time
        if item.error or test.error:
            yield f"{item.title}: {item.detail}"
        elif item.backup_time < policy.start_time:
            yield f"{item.title}: It has no backup with the new keys yet"
        elif opened_time < policy.test_time:
            yield f"{item.title}: {test.note or 'Its new backup has not been tested yet'}"


def _uses_keys(item: BackupItem) -> bool:
    if item.kind in ("volume", "images"):
        return item.is_covered
    return item.kind in ("state", "database") and item.coverage == "policy"


def _uncovered(overview: BackupOverview, stopped: Collection[ItemKey]) -> Iterator[str]:
    for item in overview.items:
        if item.key in stopped:
            yield f"The {item.title} is stopped, so it only has backups with earlier keys until it starts."
        elif item.coverage == "own" and not _uses_keys(item):
            yield f"The {item.title} has a backup location and keys of its own, which were not changed."


def _switch_databases(client: Client, overview: BackupOverview) -> tuple[set[ItemKey], list[str]]:
    """Return the databases that are stopped, and the errors. Members reread their variable, so none is restarted."""
    stopped = set()
    errors = []
    for item in overview.items:
        if item.kind != "database" or item.coverage == "own":
            continue
        try:
            with scoped(client, item.namespace) as in_namespace:
                if not _switch(in_namespace, item.name) and item.is_covered:
                    stopped.add(item.key)
        except CliError as error:
            errors.append(f"{item.title}: {error}")
    return stopped, errors


def _switch(client: Client, name: str) -> bool:
    """Return whether the database is running."""
    if (database := record.load(client, name)) is None:
        return False
    deployed = job.deployed(client, database)
    is_running = deployed is not None and not deployed["Stop"]
    # A restore that is in progress switches to the current keys when it ends.
    is_restoring = database.state == "creating" and key_rotation.only_restores(database)
    if not is_restoring and key_rotation.use_current_keys(client, database):
        if is_running:
            # The earlier repository then reaches up to the rotation.
            lifecycle.archive_latest(client, database, member_runner(client))
        record.save(client, database)
    return is_running
