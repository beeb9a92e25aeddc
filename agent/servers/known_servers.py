"""Persist the server list across restarts, because all the configured servers may have been replaced."""

from __future__ import annotations

import json
from pathlib import Path

from nomadpy.agent.servers.server_list import ServerList
from nomadpy.runtime import logs

log = logs.get(__name__)

FILE = "servers.json"
MOST = 64


def remember_servers(servers: ServerList, state_dir: Path) -> None:
    """Add the last known servers after the configured ones, and persist every later change."""
    file = state_dir / FILE
    servers.fall_back_to(_read(file))
    servers.subscribe(lambda addresses: _write(file, addresses))


def _read(file: Path) -> list[str]:
    try:
        found = json.loads(file.read_bytes())
    except FileNotFoundError:
        return []
    except (OSError, ValueError) as error:
        log.warning("failed to read saved server list", error=str(error))
        return []
    return [one for one in found if isinstance(one, str)][:MOST] if isinstance(found, list) else []


def _write(file: Path, addresses: list[str]) -> None:
    aside = file.with_suffix(".new")
    try:
        aside.write_text(json.dumps(addresses[:MOST]))
        aside.replace(file)
    except OSError as error:
        log.warning("failed to save server list", error=str(error))
