"""Keep each cluster's snapshot keys next to the user's contexts, and give a cluster its key. Everything raises CliError.

A key is always saved here first. The cluster gets it only if it would then survive the loss of the hosts.
"""

import os
import re
import socket
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit
lazy import fcntl

from nomadpy.api_client.client import Client
from nomadpy.api_client.config_directory import config_directory
from nomadpy.api_client.connection_settings import Settings
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.logins import private_directory
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import view
from nomadpy.backups.encryption import new_key, read_keys
from nomadpy.models.cluster.snapshot_keys import SnapshotKeyStatus
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.files.atomic_file import replace_file
from nomadpy.runtime.files.presence import exists

PATH = "/v1/operator/snapshot/keys"
_DIRECTORY = "snapshot-keys"
_HOST_CONFIG = "/etc/nomadpy"
_HEADER = "# nomadpy snapshot keys, newest first. Keep a copy outside the cluster."


class SavingKey(NamedTuple):
    """The key for one snapshot."""

    key: str
    path: Path | None = None
    """Its file, or None if the cluster's own keys open the snapshot and this machine does not have them."""
    is_at_risk: bool = False
    """Whether the only key that opens the snapshot would be lost with a host or a CI runner."""


def outlives_cluster(settings: Settings) -> bool:
    """Return whether this machine is neither one of the cluster's hosts nor a CI runner."""
    if os.environ.get("CI") or os.path.isdir(_HOST_CONFIG):
        return False
    if settings.ssh:
        return True
    address = urlsplit(settings.address if "://" in settings.address else f"//{settings.address}")
    return address.scheme != "unix" and not _is_own_address(address.hostname or "")


def _is_own_address(host: str) -> bool:
    try:
        family, kind, _, _, address = socket.getaddrinfo(host, 0, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind) as probe:
            probe.bind(address)
    except OSError:
        return False
    return True


def saved_keys() -> list[str]:
    """Return the keys of every cluster, because an encrypted snapshot does not name its own."""
    directory = config_directory()
    paths = sorted(Path(directory, _DIRECTORY).glob("*.key")) if directory else []
    return [key for path in paths for key in _read(path)]


def _read(path: Path) -> list[str]:
    try:
        return read_keys(path)
    except ConfigError as error:
        raise CliError(f"Error: {error.message}") from error


def _remember(cluster_id: str, keys: Sequence[str]) -> tuple[Path, list[str]]:
    """Put the keys before those in the cluster's file, or create one if there are none. Return the file and its keys."""
    name = re.sub(r"\W", "", cluster_id)[:8]
    try:
        path = private_directory(_DIRECTORY) / f"{name}.key"
        with open(path.with_name("lock"), "ab") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            before = _read(path) if exists(path) else []
            after = list(dict.fromkeys([*keys, *before])) or [new_key()]
            if after != before:
                _write(path, after)
    except OSError as error:
        raise CliError(
            f"Cannot save the snapshot key in {config_directory()}: {error.strerror}. "
            "Set NOMADPY_CONFIG_DIR to a directory that you can write."
        ) from error
    return path, after


def _write(path: Path, keys: Sequence[str]) -> None:
    replace_file(path, "\n".join([_HEADER, *keys, ""]).encode(), 0o600)


def read_status(client: Client, *, stale: bool = False) -> SnapshotKeyStatus | None:
    """Return how the cluster encrypts snapshots, or None if its agents are too old for that."""
    try:
        document = client.get(PATH, {"stale": stale or None}, doing="reading the snapshot key")
    except ApiError as error:
        if error.code not in (404, 501):
            raise
        return None
    return view(SnapshotKeyStatus, document)


def _send(client: Client, keys: Sequence[str]) -> None:
    client.put(PATH, {"Keys": keys[:1]}, doing="storing the snapshot key")


def key_for_saving(client: Client, *, stale: bool = False) -> SavingKey:
    """Return the key to request a snapshot for. A cluster without a key gets this one, if that is safe."""
    status = read_status(client, stale=stale) or SnapshotKeyStatus(cluster_id=_cluster_id(client))
    if status.is_encrypted and status.keys is None:
        return SavingKey(new_key())
    try:
        path, keys = _remember(status.cluster_id, status.keys or ())
    except CliError:
        if not status.is_encrypted:
            raise
        return SavingKey(new_key())
    is_safe = outlives_cluster(client.settings)
    if is_safe and status.keys == [] and not stale:
        try:
            _send(client, keys)
        except CliError as error:
            client.warn(f"Warning: only this machine has the snapshot key. {error}")
    return SavingKey(keys[0], path, is_at_risk=not (is_safe or status.is_encrypted or status.keys))


def _cluster_id(client: Client) -> str:
    try:
        return str(client.get("/v1/cluster/status", doing="querying the cluster")["ClusterID"])
    except ApiError:  # Saving a snapshot does not require operator:read.
        return "unknown"


def provide(client: Client) -> None:
    """Save the cluster's key on this machine, and create it if that is safe. A failure is only reported."""
    command = format_command(client.settings, "operator snapshot key", ["FILE"], namespace="")
    advice = f"Before you save snapshots with the web UI, the API or Nomad's CLI, run: {command}"
    try:
        if (status := read_status(client)) is None:
            return
        if status.keys is not None and outlives_cluster(client.settings):
            path, keys = _remember(status.cluster_id, status.keys)
            if not status.keys:
                _send(client, keys)
                client.report(f"Saved snapshots open only with the key in {path}. Keep a copy.")
        elif not (status.is_encrypted or status.keys):
            client.report(f"The cluster has no snapshot key. {advice}")
    except CliError as error:
        client.warn(f"Warning: the snapshot key is not set up. {error}\n{advice}")


def set_up(
    client: Client, status: SnapshotKeyStatus, *, rotate: bool, copy: Path | None = None
) -> Path:
    """Save the cluster's keys here and in `copy`, and then give it a new one if necessary. Return this machine's file."""
    known = status.keys or []
    path, keys = _remember(status.cluster_id, [new_key(), *known] if rotate else known)
    if copy:
        if exists(copy) and not set(_read(copy)) <= set(keys):
            raise CliError(f"{copy} has the keys of other snapshots. Choose another name.")
        try:
            _write(copy, keys)
        except OSError as error:
            raise CliError(f"Cannot write {copy}: {error.strerror}.") from error
    if rotate or not known:
        _send(client, keys)
    return path
