"""Choose the snapshot for a cluster's restore, and list what it has to bring back."""

import io
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.api_client.errors import CliError
from nomadpy.backups import access_record, recovery_file
from nomadpy.backups.access_record import Access, AccessRecord
from nomadpy.backups.s3 import StoredBackup
from nomadpy.config.addresses import split_host_port
from nomadpy.feature_state.images import IMAGES
from nomadpy.feature_state.network.node_subnets import cluster_network
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.feature_state.web_certificates import WEB_CERTIFICATES
from nomadpy.fsm import formats
from nomadpy.jobspec.children import is_parent
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.cluster.backups import RecoveryFile
from nomadpy.models.gotime import to_ns
from nomadpy.models.image_pins import pins_of
from nomadpy.models.images import images_of
from nomadpy.models.nodes.host_volume import PENDING
from nomadpy.pki.certificate_authority import create_ca
from nomadpy.provisioning.profile import profile_of
from nomadpy.restore import ended_access, rewrite
from nomadpy.restore.journal import Journal, Original, Part, is_within, timestamp
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import CorruptionError
from nomadpy.runtime.printable import one_line
from nomadpy.server.applications.backups.access_recorder import access_of
from nomadpy.server.storage.backup_policy import is_member_volume
from nomadpy.server.storage.host_volumes.sets import VolumeSets
from nomadpy.stacks.deployed import volume_sources
from nomadpy.stacks.jobs import stack_name
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import values
from nomadpy.state.persistence import archive, persist
from nomadpy.state.tables.restored_work import interrupted_runs
from nomadpy.state.tables.trust import trusted_cas

_REHEARSAL_CA_DAYS = 10 * 365


def plan_cluster(
    recovery: RecoveryFile, *, is_rehearsal: bool, until_ns: int, warn: Callable[[str], None]
) -> tuple[Journal, bytes]:
    """Return a new journal, and the snapshot for the first server. Changes nothing. Raises CliError and NomadError."""
    contents = _newest_intact(recovery, until_ns, warn)
    meta, state = contents.meta, archive.state_of(contents)
    formats.check_readable(contents.log_format, formats.OWN, "the snapshot")
    if state.node_authority() is None:
        raise CliError(
            "The cluster used manually issued certificates, so this command cannot add hosts to it. "
            'Follow "All servers lost" in the manual.'
        )
    entropy, now_ns, ca = SystemEntropy(), SystemClock.now_ns(), None
    if is_rehearsal:
        certificate, key = create_ca(days=_REHEARSAL_CA_DAYS, now_ns=now_ns)
        ca = RootKey(key_id=entropy.uuid(), ca_certificate_pem=certificate, ca_key_pem=key)
    journal = Journal(
        id=entropy.uuid(),
        cluster_id=recovery.cluster_id,
        is_rehearsal=is_rehearsal,
        until_ns=until_ns,
        saved_ns=to_ns(meta.created),
        original=_original(state, meta),
        parts=list(parts_of(state, to_ns(meta.created))),
        network=cluster_network(state),
    )
    later = _newest_later(recovery, until_ns)
    if later and not is_rehearsal:
        # Servers that joined after the chosen snapshot may have replaced all of its own.
        known = journal.original.server_ids
        known += [server.id for server in later.meta.servers if server.id not in known]
    if record := _latest_access(recovery, later, now_ns, warn):
        state, notes = ended_access.apply_record(state, record, now_ns)
        for note in notes:
            warn(one_line(note))
    first, file = (
        rewrite.for_new_hosts(state, now_ns=now_ns, entropy=entropy, rehearsal_ca=ca),
        io.BytesIO(),
    )
    archive.write(file, replace(meta, index=first.index), persist.write(first))
    return journal, file.getvalue()


def check_no_newer_snapshot(recovery: RecoveryFile, known: StoredBackup) -> None:
    """Raise CliError if the original is still taking backups, which shows even if a firewall hides its hosts."""
    if (newest := recovery_file.snapshots(recovery)[-1]) > known:
        raise CliError(
            f"The old cluster saved a snapshot at {timestamp(_time_ns(newest))}, so it is still running, and has newer data. "
            "The restore has stopped. To go on without that data, power off the old hosts and rerun this command."
        )


def _newest_intact(
    recovery: RecoveryFile, until_ns: int, warn: Callable[[str], None]
) -> archive.Contents:
    stored = recovery_file.snapshots(recovery)
    if not (candidates := [backup for backup in stored if is_within(_time_ns(backup), until_ns)]):
        raise CliError(
            f"The oldest snapshot is from {timestamp(_time_ns(stored[0]))}. Choose a later time."
        )
    intact = _intact_snapshots(recovery, reversed(candidates), warn)
    if (newest := next(intact, None)) is None:
        raise CliError(
            "No snapshot is readable. Check that this is the cluster's latest recovery file."
        )
    if newest.has_current_keys or until_ns:
        return newest.contents
    problem = f"The snapshot from {newest.time} has keys that `backup rotate-keys` replaced"
    if trusted := next((each for each in intact if each.has_current_keys), None):
        warn(
            f"{problem} before it was saved, so someone with an earlier recovery file may have written it. "
            f"Using the one from {trusted.time} instead. To restore the newer one anyway, add -to TIME."
        )
        return trusted.contents
    warn(f"{problem}, and no readable snapshot has the new keys.")
    return newest.contents


def _newest_later(recovery: RecoveryFile, until_ns: int) -> archive.Contents | None:
    """Return the newest intact snapshot from after the time that is being restored."""
    later = [
        backup
        for backup in recovery_file.snapshots(recovery)
        if not is_within(_time_ns(backup), until_ns)
    ]
    # They are not being restored, so it does not matter that some are unreadable.
    newest = next(_intact_snapshots(recovery, reversed(later), lambda _: None), None)
    return newest.contents if newest else None


def _latest_access(
    recovery: RecoveryFile, later: archive.Contents | None, now_ns: int, warn: Callable[[str], None]
) -> AccessRecord | None:
    """Return the last that is known about who has access. For the backups of earlier releases, that is a later snapshot."""
    fallback = None
    if later:
        meta, access = later.meta, access_of(archive.state_of(later))
        fallback = AccessRecord(index=meta.index, time_ns=to_ns(meta.created), access=access)
    try:
        return access_record.read(recovery) or fallback
    except CorruptionError as error:
        warn(
            f"The list of valid tokens is unreadable, so no token is restored: {error.message}. "
            "Share new contexts afterward, and repeat any revocations from after the snapshot."
        )
    access = replace(fallback.access, tokens={}) if fallback else Access()
    return AccessRecord(index=sys.maxsize, time_ns=now_ns, access=access)


class _Intact(NamedTuple):
    time: str
    contents: archive.Contents
    has_current_keys: bool


def _intact_snapshots(
    recovery: RecoveryFile, backups: Iterable[StoredBackup], warn: Callable[[str], None]
) -> Iterator[_Intact]:
    for backup in backups:
        time = timestamp(_time_ns(backup))
        try:
            with tempfile.TemporaryFile() as file:
                has_current_keys = recovery_file.download(recovery, backup, file)
                contents = archive.read(file, SCHEMA)
        except CorruptionError as error:
            warn(f"Skipping the snapshot from {time}: {error.message}")
        else:
            yield _Intact(time, contents, has_current_keys)


def _time_ns(backup: StoredBackup) -> int:
    return backup.saved_ms * 10**6


def _original(state: Snapshot, meta: archive.Meta) -> Original:
    nodes = sorted(state.nodes(), key=lambda node: (node.status == "down", node.create_index))
    clients = [node.http_addr for node in nodes if node.http_addr]
    servers = [server.address for server in meta.servers]
    client_hosts = {split_host_port(address)[0] for address in clients}
    return Original(
        ca_pem=b"".join(trusted_cas(state)).decode(),
        addresses=list(dict.fromkeys(servers + clients)),
        servers=len(servers),
        dedicated_servers=sum(
            split_host_port(address)[0] not in client_hosts for address in servers
        ),
        nodes=list(map(profile_of, nodes)),
        server_ids=[server.id for server in meta.servers],
    )


def parts_of(state: Snapshot, saved_ns: int) -> Iterator[Part]:
    """Yield everything that the restore reports on. What the snapshot itself contains is already done."""
    yield Part("state", "", "jobs, variables and tokens", time_ns=saved_ns, is_done=True)
    for row in values(state.rows(WEB_CERTIFICATES)):
        if row.chain_pem:
            note = f"valid until {timestamp(row.not_after_ns)}"
            yield Part(
                "certificate", row.namespace, row.name, time_ns=saved_ns, is_done=True, note=note
            )
    jobs = rewrite.live_jobs(state)
    used = {(job.namespace, reference) for job in jobs for reference in images_of(job)}
    pinned = {(job.namespace, pin.reference) for job in jobs for _, pin in pins_of(job)}
    for image in values(state.rows(IMAGES)):
        is_saved_copy = image.backup_time and (image.namespace, image.origin) in pinned
        if is_saved_copy or (image.namespace, image.reference) in used:
            yield Part(
                "image", image.namespace, image.name, image.digest, time_ns=image.backup_time or 0
            )
    databases: dict[tuple[str, str], None] = {}
    sets = VolumeSets(state)
    stacks = {
        (job.namespace, source): stack_name(job) for job in jobs for source in volume_sources(job)
    }
    for volume in sorted(state.host_volumes(), key=lambda row: (row.namespace, row.name)):
        if is_member_volume(state, volume):
            databases[volume.namespace, volume.name.rpartition("-")[0]] = None
        elif not volume.deleting and volume.state != PENDING:
            set_id = min(member.id for member in sets.of(volume))
            stack = stacks.get((volume.namespace, volume.name.partition("[")[0]), "")
            yield Part(
                "volume", volume.namespace, volume.name, volume.id, set_id=set_id, stack=stack
            )
    yield from (Part("database", *key) for key in databases)
    held = Counter((run.namespace, run.job_id) for run in interrupted_runs(state))
    for key, count in sorted(held.items()):
        job_id = key[1]
        note = f"{count} canceled, which may have run after the snapshot; see `nomadpy runs list -state canceled {job_id}`"
        yield Part("runs", *key, time_ns=saved_ns, is_done=True, note=note)
    for job in jobs:
        is_held = (job.namespace, job.id) in held and not is_parent(job)
        if not (job.parent_id or is_held) and (job.namespace, job.id) not in databases:
            places = " and ".join(dict.fromkeys(rewrite.host_data(state, job)))
            note = places and f"no backup covers {places}"
            yield Part("job", job.namespace, job.id, note=note, stack=stack_name(job))
