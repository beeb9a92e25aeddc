"""Recover from a lost quorum, using the surviving servers listed in `peers.json` in the Raft directory.

The file has Nomad's format: a list of {"id", "address", "non_voter"}, with an optional "name". It is applied once at startup
and renamed to `peers.json.applied`. Every listed server must start with the same file.

The list overrides every configuration up to the newest term that this server knows. The log is unchanged, so an election among
the survivors decides the fate of possibly committed entries, and the longest log wins. The cluster gets a new identity, so that
a lost server cannot return and mix in its log.
"""

import hashlib
import os

import msgspec

from nomadpy.hcl.text_files import read_text
from nomadpy.raft import membership_history as conf
from nomadpy.raft.config import PeerSpec, RaftConfig
from nomadpy.raft.pysyncobj_seam import MEMBERSHIP
from nomadpy.raft.storage.file_operations import Files, write_atomically
from nomadpy.raft.storage.journal import Journal
from nomadpy.raft.storage.snapshots import SnapshotStore
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConfigError, CorruptionError

PEERS_FILE = "peers.json"
APPLIED_SUFFIX = ".applied"
OVERRIDE_FILE = "recovered-configuration"
TERM_LEAP = 1_000_000
"""The number of terms that a recovered server skips.

The lost majority may have elected leaders in the next few terms, and two leaders in one term would violate safety.
"""

log = logs.get(__name__)


class _Peer(msgspec.Struct):
    id: str
    address: str
    non_voter: bool = False
    name: str = ""


def recovered(
    config: RaftConfig, files: Files, journal: Journal, snapshots: SnapshotStore
) -> conf.Override | None:
    """Apply `peers.json` if it exists, and return the override in effect.

    Raises ConfigError if the file is invalid, or CorruptionError if an earlier override cannot be read.
    """
    known = _load(config, files)
    path = os.path.join(config.data_dir, PEERS_FILE)
    try:
        data = files.read(path)
    except FileNotFoundError:
        return known
    peers = _parse(path, data)
    history = _on_disk(journal, snapshots, known)
    before = history.current
    if before.server(config.server_id) is None and not before.peers:
        raise ConfigError(
            f"{path}: this server has no log to recover; remove the file, and let the server join the others"
        )
    if config.server_id not in {peer.id for peer in peers}:
        raise ConfigError(
            f"{path}: does not list this server, {config.server_id}; start only the listed servers with this file"
        )
    names = {peer.id: peer.name for peer in (*before.peers, *before.learners)}
    specs = {
        peer.id: PeerSpec(peer.id, peer.name or names.get(peer.id, peer.address), peer.address)
        for peer in peers
    }
    voters = tuple(specs[p.id] for p in sorted(peers, key=lambda p: p.id) if not p.non_voter)
    learners = tuple(specs[p.id] for p in sorted(peers, key=lambda p: p.id) if p.non_voter)
    source = hashlib.sha256(data).hexdigest()
    if known is not None and known.source == source and history.unstated is not None:
        # Already applied: the last startup was interrupted before it could rename the file.
        cluster = known.configuration.cluster
    else:
        cluster = hashlib.sha256(f"{before.cluster} {source}".encode()).hexdigest()[:32]
    removed_ids = [p.id for p in (*before.peers, *before.learners) if p.id not in specs]
    removed = (*(i for i in before.removed if i not in specs), *removed_ids)
    override = conf.Override(
        journal.term,
        conf.Configuration(cluster, voters, learners, removed[-conf.REMEMBERED :]),
        source,
    )
    write_atomically(
        files,
        os.path.join(config.data_dir, OVERRIDE_FILE),
        msgspec.msgpack.encode(override),
        fsync=config.fsync,
    )
    journal.set_hard_state(journal.term + TERM_LEAP, None)
    journal.sync()
    files.rename(path, path + APPLIED_SUFFIX)
    if config.fsync:
        files.sync_directory(config.data_dir)
    log.warning(
        "configuration recovered from peers.json",
        servers=", ".join(f"{peer.id} {peer.address}" for peer in _sorted(peers)),
        last_index=journal.last_index,
    )
    return override


def _sorted(peers: list[_Peer]) -> list[_Peer]:
    return sorted(peers, key=lambda peer: peer.id)


def _parse(path: str, data: bytes) -> list[_Peer]:
    try:
        peers = msgspec.json.decode(read_text(data), type=list[_Peer])
    except (msgspec.DecodeError, ValueError) as error:
        raise ConfigError(
            f'{path}: is not a list of {{"id": "...", "address": "host:port", "non_voter": false}}: {error}'
        ) from error
    if not any(not peer.non_voter for peer in peers):
        raise ConfigError(f"{path}: lists no voters")
    if len({peer.id for peer in peers}) != len(peers):
        raise ConfigError(f"{path}: lists a server twice")
    for peer in peers:
        host, colon, port = peer.address.rpartition(":")
        if not peer.id or not colon or not host or not port.isdecimal():
            raise ConfigError(
                f"{path}: {peer.id!r} at {peer.address!r} is not a valid ID and host:port"
            )
    return peers


def _load(config: RaftConfig, files: Files) -> conf.Override | None:
    path = os.path.join(config.data_dir, OVERRIDE_FILE)
    try:
        data = files.read(path)
    except FileNotFoundError:
        return None
    try:
        return msgspec.msgpack.decode(data, type=conf.Override)
    except msgspec.DecodeError as error:
        raise CorruptionError(f"{path}: cannot be read: {error}") from error


def _on_disk(
    journal: Journal, snapshots: SnapshotStore, known: conf.Override | None
) -> conf.ConfigurationHistory:
    """The configuration that this server would start with."""
    history = conf.ConfigurationHistory(known)
    latest = snapshots.latest
    if latest is not None:
        history.reset(latest.index, latest.configuration, latest.term)
    for command, index, term in journal.entries:
        if command[:1] == bytes([MEMBERSHIP]):
            history.append(index, conf.decode_change(command[1:]), term)
    return history
