"""`nomadpy agent`: from flags to a running node."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Callable, Mapping
from typing import Any

from nomadpy import __version__, logs
from nomadpy.clock import SystemClock
from nomadpy.config.cluster_defaults import unsafe_settings
from nomadpy.config.load import load, unused_settings
from nomadpy.config.model import Config
from nomadpy.daemon import systemd
from nomadpy.daemon.gc_tuning import collect_what_is_new
from nomadpy.daemon.log_file import open_log_file
from nomadpy.daemon.process import Node, describe, discard_temporary, serve
from nomadpy.daemon.tls_buffers import use_growing_buffers
from nomadpy.errors import DefiniteError
from nomadpy.rpc.lanes import new_loop
from nomadpy.timeouts import repair_timeouts

log = logs.get(__name__)

SWITCH_INTERVAL_S = 0.0005
"""How long a thread keeps the interpreter while others wait for it. With Python's own 5 ms the event loop loses 5 ms after
each wait for a socket while a thread schedules or simulates."""


def main(flags: Mapping[str, Any], build: Callable[[Config], Node] = Node) -> int:
    """Run an agent until it is stopped; returns the exit code.

    flags: by flag name with `_` for `-`: config (list of paths), dev (bool), and the settings of config/flags.py.
    build: makes the node, whose parts may be changed before it runs.
    Raises ConfigError before anything is started.
    """
    notifier = systemd.Notifier(os.environ)
    config = load(list(flags.get("config") or []), flags, bool(flags.get("dev")))
    logs.configure(
        "error" if config.log_level.upper() == "OFF" else config.log_level, as_json=config.log_json
    )
    try:
        open_log_file(config, SystemClock())
        for setting in unused_settings(config):
            log.warning("this setting has no effect", setting=setting)
        _warn_of_missing_safeguards(config)
        use_growing_buffers()
        repair_timeouts()
        with asyncio.Runner(loop_factory=new_loop) as runner:
            return runner.run(_run(config, build, notifier))
    finally:
        discard_temporary(config)


def _warn_of_missing_safeguards(config: Config) -> None:
    """Without ACLs there are no tenants to separate, and a setting that is spelled out is the operator's decision."""
    for unsafe in unsafe_settings(config) if config.acl.enabled else ():
        if unsafe.configured(config) is None:
            log.warning(
                "a recommended security setting is missing",
                setting=unsafe.name,
                risk=unsafe.risk,
                recommended=unsafe.snippet,
            )


async def _run(config: Config, build: Callable[[Config], Node], notifier: systemd.Notifier) -> int:
    try:
        node = build(config)
    except OSError as cause:
        raise DefiniteError(f"a file or directory of the node cannot be used: {cause}") from cause
    _say("==> nomadpy agent configuration:\n")
    width = max(len(name) for name, _ in describe(node))
    for name, value in describe(node):
        _say(f"  {name:>{width}}: {value}")
    _say(f"  {'Version':>{width}}: {__version__}\n")

    if config.client.enabled and (service := systemd.own_service()):
        await asyncio.to_thread(systemd.start_tasks_unit, service, config.client.alloc_dir)

    def started() -> None:
        # Ready means that the ports are open. Waiting for a leader would deadlock servers that start one at a time.
        notifier.send("READY=1")
        _say("==> nomadpy agent started! Log data will stream in below:\n")
        collect_what_is_new(SystemClock(), lambda: _rows(node), has_state=node.server is not None)
        sys.setswitchinterval(SWITCH_INTERVAL_S)

    watchdog = asyncio.get_running_loop().create_task(notifier.keep_alive(), name="sd-watchdog")
    try:
        return await serve(node, started)
    finally:
        watchdog.cancel()
        notifier.send("STOPPING=1")


def _rows(node: Node) -> int:
    return sum(map(len, node.server.store.snapshot().tables.values())) if node.server else 0


def _say(line: str) -> None:
    sys.stdout.write(line + "\n")
    sys.stdout.flush()
