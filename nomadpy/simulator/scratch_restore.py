"""The scratch process of `operator snapshot verify`: start a real server from a snapshot, and use it.

The server runs on the simulator's network, disk, and clock. It cannot reach the clients and services that the snapshot
names, and it leaves nothing behind. The snapshot becomes its Raft snapshot directly: a restore through the API would first
extend the log to the snapshot's index, which takes time in proportion to the cluster's age.
"""

import asyncio
import json
import logging
import os
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import IO, Any

from nomadpy.daemon.setup.server_process import ServerProcess
from nomadpy.feature_state.kv.schema import KV
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.fsm import formats
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.calls import Read, VariableApply
from nomadpy.models.envelope import QueryOptions, WriteOptions
from nomadpy.models.gotime import from_ns
from nomadpy.pki.certificate_authority import load_ca
from nomadpy.pki.issuing import issue_certificate
from nomadpy.pki.keyring import Keyring, load_key_file
from nomadpy.pki.keys import create_root_key
from nomadpy.raft.config import PeerSpec, RaftConfig
from nomadpy.raft.membership_history import Configuration
from nomadpy.raft.storage.journal import Journal
from nomadpy.raft.storage.snapshots import SnapshotHeader, SnapshotStore
from nomadpy.rpc.methods import kv, variables
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import ConfigError, CorruptionError, NomadError
from nomadpy.server.applications.backups.secrets import load_secrets
from nomadpy.server.cluster.cluster_settings.store import SettingsStore
from nomadpy.server.kernel.settings import ServerSettings
from nomadpy.simulator import loop as virtual
from nomadpy.simulator.disk import MemoryFiles
from nomadpy.simulator.network import SimNetwork
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.persistence import archive

_SELF = PeerSpec("00000000-0000-4000-8000-000000000000", "scratch", "scratch:4647")
_DATA_DIR = "/raft"
_CHUNK_BYTES = 1 << 20


def main() -> None:
    """Read a snapshot from stdin, and print a JSON report or {"Error": ...}. argv[1]: the keyring's key file, or "".

    NOMADPY_TRANSIT_KEYS and NOMADPY_FILE_KEY hold the keyring's keys in hexadecimal, because other users can see arguments.
    NOMADPY_BACKUP_PASSWORD holds a recovery file's password as JSON, and NOMADPY_EARLIER_PASSWORDS a list.
    """
    logging.disable()
    sys.addaudithook(_forbid_network)
    try:
        transit_keys = list(map(bytes.fromhex, os.environ.get("NOMADPY_TRANSIT_KEYS", "").split()))
        passed_key = bytes.fromhex(os.environ.get("NOMADPY_FILE_KEY", "")) or None
        file_key = load_key_file(Path(sys.argv[1])) if sys.argv[1] else passed_key
        keyring = Keyring(file_key, transit_keys=transit_keys)
        password = json.loads(os.environ.get("NOMADPY_BACKUP_PASSWORD", "null"))
        earlier = json.loads(os.environ.get("NOMADPY_EARLIER_PASSWORDS", "[]"))
        report = verify(sys.stdin.buffer, keyring, password, earlier)
    except NomadError as error:
        report = {"Error": error.message}
    json.dump(report, sys.stdout)


def _forbid_network(event: str, _arguments: object) -> None:
    """Threads and worker processes would bypass the simulated network."""
    if event in ("socket.connect", "socket.getaddrinfo", "socket.sendto", "subprocess.Popen"):
        raise PermissionError(f"a scratch server cannot use {event}")


def verify(
    source: IO[bytes], keyring: Keyring, password: str | None = None, earlier: Sequence[str] = ()
) -> dict[str, Any]:
    """Summarize the snapshot's contents. Raises NomadError if it is not usable."""
    contents = archive.read(source, SCHEMA)
    with contents.state:
        if contents.redacted:
            raise CorruptionError("it was redacted, so it has no keys")
        formats.check_readable(contents.log_format, formats.OWN, "it")
        files = _disk_with(contents)
    passwords = [] if password is None else [password, *earlier]
    report = virtual.run(lambda: _start_and_use(files, keyring, passwords))
    return {"Created": contents.meta.created, "Index": contents.meta.index, **report}


def _disk_with(contents: archive.Contents) -> MemoryFiles:
    files = MemoryFiles()
    journal = Journal(files, f"{_DATA_DIR}/log")
    journal.set_hard_state(1, None)
    journal.sync()
    header = SnapshotHeader(contents.meta.index, 1, Configuration("scratch", (_SELF,)))
    store = SnapshotStore(files, f"{_DATA_DIR}/snapshots")
    store.write(header, lambda: iter(lambda: contents.state.read(_CHUNK_BYTES), b""))
    return files


async def _start_and_use(
    files: MemoryFiles, keyring: Keyring, passwords: list[str]
) -> dict[str, Any]:
    process = _build_server(files, keyring)
    process.server.duties.is_scratch = True
    state = process.store.snapshot()
    report = _check_keys(state, keyring)
    settings = SettingsStore(process.server.core, keyring)
    if passwords and load_secrets(settings, state).keys.password not in passwords:
        raise CorruptionError(
            "the recovery file's password for volumes and databases is damaged. "
            "Write a new file with `nomadpy backup recovery-file NEW_PATH`"
        )
    await process.open()
    async with asyncio.TaskGroup() as group:
        server = group.create_task(process.run(), name="scratch-server")
        try:
            await _use(process, state)
        except NomadError as error:
            failure: NomadError | None = error
        else:
            failure = None
        server.cancel()
    if failure is not None:
        raise failure
    return report


def _check_keys(state: Snapshot, keyring: Keyring) -> dict[str, Any]:
    metadata, ca = state.cluster_metadata(), state.node_authority()
    if metadata is None or state.active_root_key() is None:
        raise CorruptionError("it has no cluster ID or no active root key")
    try:
        keys = [keyring.open(key) for key in state.root_keys()]
        ca = None if ca is None else keyring.open(ca)
    except ConfigError as error:
        raise ConfigError(
            f"{error.message}. Pass the key with -keyring-file, or the keyring block with -config"
        ) from error
    return {
        "ClusterID": metadata.cluster_id,
        "LogFormat": metadata.log_format,
        "Jobs": sum(1 for _ in state.jobs(None)),
        "Nodes": sum(1 for _ in state.nodes()),
        "RootKeys": len(keys),
        "Variables": sum(1 for _ in state.variables()),
        "KVEntries": len(state.rows(KV)),
        "CAExpiry": None if ca is None else _check_ca(ca),
    }


def _check_ca(ca: RootKey) -> str:
    """Sign a certificate with the CA, and return when the CA expires."""
    certificate, _key = load_ca(ca.ca_certificate_pem, ca.ca_key_pem)
    now_ns = SystemClock().now_ns()
    expires_ns = int(certificate.not_valid_after_utc.timestamp()) * 1_000_000_000
    if expires_ns <= now_ns:
        raise CorruptionError(f"its CA expired at {from_ns(expires_ns)}")
    issue_certificate(ca.ca_certificate_pem, ca.ca_key_pem, "server", "global", now_ns=now_ns)
    return from_ns(expires_ns)


async def _use(process: ServerProcess, state: Snapshot) -> None:
    """Read every variable and KV entry through the API's handlers, then write a variable."""
    server = process.server
    await server.queries.consistent()
    for variable in state.variables():
        options = QueryOptions(namespace=variable.namespace, allow_stale=True)
        try:
            await server.call(variables.GET, Read(id=variable.path, options=options))
        except NomadError as error:
            raise CorruptionError(
                f'cannot read variable "{variable.path}" in namespace "{variable.namespace}": {error.message}'
            ) from error
    for namespace in state.namespaces():
        options = QueryOptions(namespace=namespace.name, allow_stale=True)
        try:
            await server.call(kv.GET, Read(options=options, flags={"recurse": "", "local": ""}))
        except NomadError as error:
            raise CorruptionError(
                f'cannot read the KV store of namespace "{namespace.name}": {error.message}'
            ) from error
    write = VariableApply(
        path=f"verify/{server.core.entropy.uuid()}",
        op="set",
        items={"written": "true"},
        options=WriteOptions(namespace="default"),
    )
    await server.call(variables.APPLY, write)


def _build_server(files: MemoryFiles, keyring: Keyring) -> ServerProcess:
    entropy = SystemEntropy()
    clock = virtual.SimClock(asyncio.get_running_loop())
    clock.skew_ns = SystemClock().now_ns() - clock.now_ns()

    async def run_inline(work: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        return work(*args, **kwargs)

    async def make_root_key() -> RootKey:
        return create_root_key("global", entropy, clock)

    return ServerProcess(
        ServerSettings(id=_SELF.id, name=_SELF.name, rpc_address=_SELF.address, autoscaler=None),
        RaftConfig(
            region="global",
            server_id=_SELF.id,
            name=_SELF.name,
            address=_SELF.address,
            data_dir=_DATA_DIR,
        ),
        network=SimNetwork(entropy).host(_SELF.name),
        listen=_SELF.address,
        files=files,
        clock=clock,
        entropy=entropy,
        make_root_key=make_root_key,
        run_scheduler=run_inline,
        run_disk=run_inline,
        keyring=keyring,
    )
