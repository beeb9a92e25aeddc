"""Build the memory guard from the agent's configuration."""

from pathlib import Path

from nomadpy.agent.protection.guard import MemoryGuard
from nomadpy.agent.protection.reservation import Reservation
from nomadpy.agent.protection.share import Share, default_share, host_memory_mb
from nomadpy.config import client_options
from nomadpy.config.model import Config
from nomadpy.daemon import systemd
from nomadpy.runtime.clock import Clock


def share_of(config: Config) -> Share | None:
    """Return the host's share, or None if it is not protected. Setup is what turns on `tls.auto_renew`."""
    choice = client_options.PROTECT_HOST.read(config.client.options)
    if not (config.tls.auto_renew if choice is None else choice):
        return None
    total_mb = config.client.memory_total_mb or host_memory_mb()
    if "client.reserved.memory" not in config.origins:
        return default_share(total_mb, is_server=config.server.enabled)
    reserved_mb = config.client.reserved.memory
    return Share(total_mb, reserved_mb) if 0 < reserved_mb < total_mb else None


def memory_guard(config: Config, clock: Clock) -> MemoryGuard:
    """Return the guard, and remove earlier limits if protection has been turned off."""
    share, state_dir = share_of(config), Path(config.client.state_dir)
    if share is None:
        systemd.limit_tasks(None)
    scored = [name for name, settings in config.plugins.items() if "oom_score_adj" in settings]
    return MemoryGuard(
        clock, Reservation(share, state_dir, systemd.limit_tasks) if share else None, scored
    )
