"""Start to reserve the platform's share once the node's work fits next to it, and keep it from then on."""

import asyncio
from collections.abc import Callable
from pathlib import Path

from nomadpy.agent.protection.share import Share
from nomadpy.runtime import logs
from nomadpy.runtime.files.atomic_file import replace_file
from nomadpy.runtime.files.presence import exists

log = logs.get(__name__)

SETTLE_S = 3600
"""How long work that once did not fit has to fit. Tasks use little memory just after a reboot."""
_ACTIVE, _DEFERRED = b"active\n", b"deferred\n"


class Reservation:
    """enforce: sets or removes the kernel's limits, and blocks. `obstacle` says why the share is not reserved yet."""

    def __init__(
        self, share: Share, state_dir: Path, enforce: Callable[[Share | None], None]
    ) -> None:
        self.share, self.is_active, self.obstacle = share, False, ""
        self._file, self._enforce = state_dir / "memory-reservation", enforce
        self._stored = self._file.read_bytes() if exists(self._file) else b""
        self._fits_since_s: float | None = None

    async def update(self, now_s: float, reserved_mb: int, used_mb: float) -> None:
        """Decide again, given what the node's tasks reserve and use."""
        tasks_mb = self.share.tasks_mb
        # Reservations can stop fitting when the host shrinks or becomes a server.
        if reserved_mb > tasks_mb or (self._stored != _ACTIVE and used_mb > 0.9 * tasks_mb):
            self._fits_since_s = None
            self.obstacle = f"its tasks reserve {reserved_mb} MiB and use {used_mb:.0f} MiB, and {tasks_mb} MiB would be left for them"
            if self._stored == _ACTIVE:
                await asyncio.to_thread(self._enforce, None)
            await self._store(_DEFERRED)
            return
        self._fits_since_s = now_s if self._fits_since_s is None else self._fits_since_s
        if self._stored == _DEFERRED and now_s - self._fits_since_s < SETTLE_S:
            self.obstacle = "its tasks have fit for less than an hour"
            return
        await self._store(_ACTIVE)
        await asyncio.to_thread(self._enforce, self.share)
        self.is_active, self.obstacle = True, ""

    async def _store(self, state: bytes) -> None:
        if state != self._stored:
            self._stored = state
            try:
                await asyncio.to_thread(replace_file, self._file, state, 0o600)
            except OSError as error:
                log.warning("cannot save the memory reservation", error=str(error))
