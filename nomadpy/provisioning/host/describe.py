"""Print an agent's identity and local API address as JSON, given its configuration paths.

This script runs in the host's installed version of nomadpy, which may be older, so it uses only released names.
"""

from __future__ import annotations

import contextlib
import json
import sqlite3
import sys
from pathlib import Path
from typing import Any

import msgspec

from nomadpy.agent.state.local_database import opened
from nomadpy.config.addresses import is_any, join_host_port, split_host_port
from nomadpy.config.interfaces import host_network
from nomadpy.config.load import load
from nomadpy.runtime.errors import NomadError


def describe(paths: list[str]) -> dict[str, Any]:
    """Return facts that contain no secrets. An ID is "" if the agent lacks that role or has never started."""
    config = load(paths, {})
    network, tls = host_network(config), config.tls
    host, port = split_host_port(
        next(address for address in network.listen("http") if not address.startswith("unix://"))
    )
    if is_any(host):
        host = "::1" if ":" in host else "127.0.0.1"
    raft, state = Path(config.server.data_dir, "raft"), Path(config.client.state_dir)
    has_server = config.server.enabled and (raft / "server-id").exists()
    marker = (raft if config.server.enabled else state) / "copy-of"
    copy_of = marker.read_text().partition("/")[0].rpartition(":")[0] if marker.exists() else ""
    identity_paths = [str(raft), str(state), tls.cert_file, tls.key_file]
    if copy_of:
        identity_paths += [config.client.alloc_dir, config.client.host_volumes_dir]
    return {
        "name": config.name,
        "region": config.region,
        "server_id": (raft / "server-id").read_text().strip() if has_server else "",
        "node_id": _node_id(state / "client.db") if config.client.enabled else "",
        "data_dir": config.data_dir,
        "advertised": network.advertise("http"),
        "local_url": f"{'https' if tls.http else 'http'}://{join_host_port(host, port)}",
        "ca_file": tls.ca_file,
        "certificate": [tls.cert_file, tls.key_file] if tls.verify_https_client else [],
        "identity_paths": identity_paths,
        "state_dir": str(state),
        "raft_dir": str(raft),
        "copy_of": copy_of,
    }


def _node_id(file: Path) -> str:
    if not file.exists():
        return ""
    # SQLite cannot read the file until it has rolled back a journal that a power cut left.
    mode = "rw" if Path(f"{file}-journal").exists() else "ro"
    with contextlib.closing(sqlite3.connect(f"{file.as_uri()}?mode={mode}", uri=True)) as database:
        if not database.execute("PRAGMA user_version").fetchone()[0]:
            return ""  # The agent's first start has not created the tables.
        row = database.execute("SELECT value FROM facts WHERE name = 'node'").fetchone()
    return str(msgspec.msgpack.decode(opened(row[0], "fact", "node"))["id"]) if row else ""


if __name__ == "__main__":
    try:
        json.dump(describe(sys.argv[1:]), sys.stdout)
    except NomadError as error:
        sys.exit(error.message)
