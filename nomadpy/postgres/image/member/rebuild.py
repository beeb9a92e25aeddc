"""Clone the primary again when a replica cannot follow it. Patroni would retry forever."""

from __future__ import annotations

import contextlib
import time
from pathlib import Path
from urllib.parse import urlsplit

from .archive import SEGMENT_BYTES, segment_number
from .local import Json, MemberError, get, log, read_settings, request, run

STUCK_S = 120
WITHOUT_WAL_S = 5
_OLDEST = "SELECT min(substr(name, 9)) FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{24}$'"


class Rebuilder:
    """Watches the recovery of a replica that is not streaming."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._position: int | None = None
        self._since_s = self._observed_s = 0.0

    def reset(self) -> None:
        """The member works, or is being cloned."""
        self._position = None

    def observe(self, patroni: Json) -> None:
        """Replace the data only if recovery stands still, and a working primary does not rely on this copy."""
        position = patroni.get("xlog", {}).get("replayed_location") or _position_in_title()
        now_s = time.monotonic()
        elapsed_s, self._observed_s = now_s - self._observed_s, now_s
        if position != self._position:
            self._position, self._since_s = position, now_s
        if (stuck_s := now_s - self._since_s) < WITHOUT_WAL_S:
            return
        members = get("/cluster").get("members", [])
        roles = {member["name"]: member["role"] for member in members}
        leader = next((member for member in members if member["role"] == "leader"), None)
        oldest = _oldest_wal(leader) if leader and roles.get(self._name) == "replica" else None
        if oldest is None:
            # Without a primary, standing still is normal, so that time does not count.
            self._since_s += elapsed_s
        elif 0 < position < oldest or stuck_s > STUCK_S:
            # Patroni declines while it is rewinding or recovering from a crash.
            status, _ = request("/reinitialize", {}, method="POST")
            if status == 200:
                log("this replica cannot catch up, so it needs a new copy")
                self.reset()


def _oldest_wal(leader: Json) -> int | None:
    """Return where the primary's WAL starts, or None if it is not working."""
    if request("/primary", address=urlsplit(leader["api_url"]).netloc)[0] != 200:
        return None
    password = {"PGPASSWORD": read_settings()["postgres_password"]}
    try:
        name = run("psql", "-XwAt", "-h", leader["host"], "-c", _OLDEST, env=password, timeout_s=10)
    except MemberError:
        return None
    return _segment_start(name)


def _segment_start(name: str) -> int:
    return segment_number(name) * SEGMENT_BYTES


def _position_in_title() -> int:
    """Until the server accepts connections, only a process title shows its progress."""
    for file in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError, ValueError):
            if ": startup " in (title := file.read_text()):
                return _segment_start(title.strip("\0 "))
    return 0
