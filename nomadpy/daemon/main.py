"""`nomadpy agent`: parse the flags and run the agent."""

import asyncio
import contextlib
import functools
import os
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from nomadpy import __version__
from nomadpy.config.interfaces import host_network
from nomadpy.config.load import load, unused_settings
from nomadpy.config.model import Config
from nomadpy.daemon import systemd
from nomadpy.daemon.address_watch import wait_for_change
from nomadpy.daemon.announcer import Announcer
from nomadpy.daemon.data_mount import require_data_mount, require_link_target
from nomadpy.daemon.diagnostics.log_file import open_log_file
from nomadpy.daemon.identity.guard import IdentityGuard
from nomadpy.daemon.process import Node, describe, discard_temporary, import_roles, serve
from nomadpy.runtime import logs
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.error_text import without_errno
from nomadpy.runtime.errors import DefiniteError
from nomadpy.runtime.event_loop.fair_selector import new_loop
from nomadpy.runtime.event_loop.tls_buffers import use_growing_buffers
from nomadpy.runtime.gc_tuning import collect_what_is_new, without_collections

log = logs.get(__name__)

SWITCH_INTERVAL_S = 0.0005
"""The GIL switch interval. With Python's default of 5 ms, the event loop loses 5 ms after every
socket wait while a thread is scheduling or simulating.
"""


def main(flags: Mapping[str, Any], build: Callable[[Config], Node] = Node) -> int:
    """Run an agent until it is stopped, and return the exit code. Raises ConfigError before anything is started.

    flags: by flag name, with `_` for `-`: config (a list of paths), dev (bool), and the settings in config/flags.py.
    build: creates the node, whose components may be changed before it runs.
    """
    notifier = systemd.Notifier(os.environ)
    config = load(list(flags.get("config") or []), flags, bool(flags.get("dev")))
    logs.configure(
        "error" if config.log_level.upper() == "OFF" else config.log_level, as_json=config.log_json
    )
    try:
        require_link_target(Path(config.data_dir))
        if service := systemd.own_service():
            require_data_mount(Path(config.data_dir), service)
        open_log_file(config, SystemClock())
        for setting in unused_settings(config):
            log.warning("this setting has no effect", setting=setting)
        if config.client.enabled:
            with without_collections():
                from nomadpy.daemon.setup.network_probe import start_probe

            start_probe(config)
        import_roles(server=config.server.enabled, client=config.client.enabled)
        use_growing_buffers()
        guard = IdentityGuard(config)
        while True:
            with asyncio.Runner(loop_factory=new_loop) as runner:
                if (status := runner.run(_run(config, build, notifier, guard))) is not None:
                    return status
    finally:
        discard_temporary(config)


async def _run(
    config: Config,
    build: Callable[[Config], Node],
    notifier: systemd.Notifier,
    guard: IdentityGuard,
) -> int | None:
    """Return the exit code, or None if the agent must start again because the host's address or identity changed."""
    try:
        if not config.dev_mode and await guard.is_copy():
            await _stay_quarantined(guard, notifier)
            return 0
        network = host_network(config)
        node = build(config)
    except OSError as cause:
        message = f"cannot access a file or directory that the agent needs: {without_errno(cause)}"
        if config.client.enabled and "no space left" in message.lower():
            message += (
                "\nIf a task keeps filling the disk, `nomadpy node cleanup -force` stops all of this"
                " host's tasks and keeps their volumes."
            )
        raise DefiniteError(message) from cause
    _print_line("==> nomadpy agent configuration:\n")
    width = max(len(name) for name, _ in describe(node))
    for name, value in describe(node):
        _print_line(f"  {name:>{width}}: {value}")
    _print_line(f"  {'Version':>{width}}: {__version__}\n")

    if config.client.enabled and (service := systemd.own_service()):
        await asyncio.to_thread(systemd.start_tasks_unit, service, config.client.alloc_dir)

    cleanup = contextlib.ExitStack()

    def started() -> None:
        # Ready means that the ports are open. Waiting for a leader would deadlock servers that start one at a time.
        notifier.send("READY=1")
        _print_line("==> nomadpy agent started! Log data will stream in below:\n")
        stop_tuning = collect_what_is_new(
            SystemClock(),
            lambda: _rows(node),
            has_state=node.server is not None,
            has_followers=lambda: _has_followers(node),
        )
        cleanup.callback(stop_tuning)
        sys.setswitchinterval(SWITCH_INTERVAL_S)

    loop, serving = asyncio.get_running_loop(), asyncio.current_task()
    assert serving is not None
    moved = asyncio.Event()

    async def follow_address() -> None:
        change = await wait_for_change(network)
        log.warning("the host's address changed; restarting in place", **change._asdict())
        moved.set()
        serving.cancel()

    async def follow_identity() -> None:
        await guard.until_displaced(node)
        moved.set()
        serving.cancel()

    helpers = [loop.create_task(notifier.keep_alive(), name="sd-watchdog")]
    # A dev agent stops its tasks when it stops.
    if not config.dev_mode:
        helpers.append(loop.create_task(follow_address(), name="address-watch"))
        helpers.append(loop.create_task(follow_identity(), name="identity-watch"))
    if node.server is not None and config.tls.auto_renew:
        announcer = Announcer(config, node.server, SystemClock())
        helpers.append(loop.create_task(announcer.run(), name="announcer"))
    before_exit = before_leaving = None
    is_service = notifier.is_system_service or bool(systemd.own_service())
    if is_service or config.client.drain_on_shutdown is not None:
        from nomadpy.daemon import departure

        depart = functools.partial(departure.depart, node, notifier, is_service=is_service)
        before_exit, before_leaving = depart, functools.partial(depart, leaves=True)
    if is_service:
        helpers.append(loop.create_task(departure.report_return(node), name="report-return"))
    restarting = False
    try:
        return await serve(node, started, before_exit, before_leaving)
    except asyncio.CancelledError:
        if not moved.is_set():
            raise
        restarting = True
        # Unfreezes the old state, so that it can be collected.
        cleanup.close()
        return None
    finally:
        for helper in helpers:
            helper.cancel()
        if not restarting:
            notifier.send("STOPPING=1")


async def _stay_quarantined(guard: IdentityGuard, notifier: systemd.Notifier) -> None:
    watchdog = asyncio.get_running_loop().create_task(notifier.keep_alive(), name="sd-watchdog")
    try:
        await guard.quarantine(notifier.send)
    finally:
        watchdog.cancel()


def _rows(node: Node) -> int:
    return sum(map(len, node.server.store.snapshot().tables.values())) if node.server else 0


def _has_followers(node: Node) -> bool:
    if node.server is None:
        return False
    return node.server.raft.is_leader and len(node.server.raft.peers()) > 1


def _print_line(line: str) -> None:
    sys.stdout.write(line + "\n")
    sys.stdout.flush()
