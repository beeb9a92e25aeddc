"""Build a disk-backed server from the agent's configuration."""

import asyncio
import contextlib
import functools
import os
import re
from collections.abc import Callable
from pathlib import Path

from nomadpy.config.keyring import keyring_settings
from nomadpy.config.model import Config
from nomadpy.daemon.certificates.ca_copy import keep_authority
from nomadpy.daemon.settings import (
    SERVER_ID_FILE,
    raft_config,
    server_settings,
)
from nomadpy.daemon.setup.http_client import provider_web
from nomadpy.daemon.setup.metrics_source_cas import with_authorities
from nomadpy.daemon.setup.server_process import ServerProcess
from nomadpy.daemon.setup.transit_keys import open_keyring
from nomadpy.models.access.root_key import RootKey
from nomadpy.pki.keys import create_root_key
from nomadpy.raft.storage.file_operations import RealFiles
from nomadpy.raft.storage.reserve import ReservingFiles
from nomadpy.rpc.revocation_gate import PeerGate
from nomadpy.rpc.tls_network import TLSNetwork
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.files.atomic_file import replace_file
from nomadpy.runtime.metrics import Registry

log = logs.get(__name__)

_SERVER_ID = re.compile(rb"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


def build_server(
    config: Config,
    *,
    rpc: str,
    http: str,
    listen: str,
    network: TLSNetwork,
    metrics: Registry,
    clock: Clock,
    entropy: Entropy,
    gate: PeerGate | None = None,
    machine: str = "",
) -> ServerProcess:
    """rpc, http: the advertised addresses. Nothing is started. Raises ConfigError and CorruptionError."""
    _check_node_scripts(config)
    # The ID is stored next to the log, so a server that loses its log also loses its ID and cannot vote
    # twice.
    home = Path(config.server.data_dir) / "raft"
    RealFiles().make_directory(str(home))
    server_id = _persistent_id(home / SERVER_ID_FILE, entropy.uuid)
    reserve_mb = 0 if config.dev_mode else config.server.raft_reserve_mb
    process = ServerProcess(
        with_authorities(server_settings(config, server_id, rpc, http, machine)),
        raft_config(config, server_id, rpc),
        network=network,
        listen=listen,
        files=ReservingFiles(str(home), reserve_mb << 20),
        clock=clock,
        entropy=entropy,
        make_root_key=functools.partial(_make_root_key, config, entropy, clock),
        run_scheduler=asyncio.to_thread,
        metrics=metrics,
        keyring=open_keyring(keyring_settings(config)),
        web=provider_web,
        gate=gate,
    )
    keep_authority(process, home)
    return process


def _check_node_scripts(config: Config) -> None:
    """Warn at startup instead of on first election. A missing script must not take a server down."""
    for name, pool in config.server.autoscaler.node_pool.items():
        if not os.access(pool.command, os.X_OK):
            log.warning("node script is missing or not executable", pool=name, script=pool.command)


async def _make_root_key(config: Config, entropy: Entropy, clock: Clock) -> RootKey:
    # Generating an RSA key takes at least 100 ms, which is too long for the event loop.
    return await asyncio.to_thread(create_root_key, config.region, entropy, clock)


def _persistent_id(path: Path, make: Callable[[], str]) -> str:
    """Load the ID from the file. On the first start, generate it and sync it to disk before use."""
    with contextlib.suppress(FileNotFoundError):
        stored = path.read_bytes().strip()
        if _SERVER_ID.fullmatch(stored):
            return stored.decode()
        raise ConfigError(
            f"{path} does not contain a server ID. Restore it, or rename the raft directory to "
            "keep a copy and restart to join as a new server"
        )
    identity = make()
    replace_file(path, f"{identity}\n".encode("ascii"), 0o600)
    return identity
