"""Persist the server list across restarts, because all the configured servers may have been replaced."""

import json
from pathlib import Path

from nomadpy.agent.servers.server_list import ServerList
from nomadpy.runtime import logs
from nomadpy.runtime.files.atomic_file import replace_file

log = logs.get(__name__)

FILE = "servers.json"
MOST = 64


def remember_servers(servers: ServerList, state_dir: Path) -> None:
    """Add the last known servers after the configured ones, and persist every later change."""
    file = state_dir / FILE
    servers.fall_back_to(saved_servers(state_dir))
    servers.subscribe(lambda addresses: _write(file, addresses))


def saved_servers(state_dir: Path) -> list[str]:
    """Return the RPC addresses that the servers last reported."""
    try:
        stored = json.loads((state_dir / FILE).read_bytes())
    except FileNotFoundError:
        return []
    except (OSError, ValueError) as error:
        log.warning("failed to read saved server list", error=str(error))
        return []
    return (
        [entry for entry in stored if isinstance(entry, str)][:MOST]
        if isinstance(stored, list)
        else []
    )


def _write(file: Path, addresses: list[str]) -> None:
    try:
        replace_file(file, json.dumps(addresses[:MOST]).encode(), 0o600)
    except OSError as error:
        log.warning("failed to save server list", error=str(error))
