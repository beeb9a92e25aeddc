"""Check whether this process can inject a fault and undo it."""

import os
import re
import sys
from pathlib import Path

import psutil

from nomadpy.agent.resources.memory import host_memory
from nomadpy.config.model import Config
from nomadpy.faults.injector.instructions import AgentProcess, Order
from nomadpy.faults.injector.iptables_rules import program_for
from nomadpy.models.faults import KINDS
from nomadpy.runtime.files.data_dir_lock import LOCK_FILE

_CAP_NET_ADMIN = 1 << 12


def this_agent(config: Config) -> AgentProcess:
    """Describe this process for a fault."""
    return AgentProcess(
        pid=os.getpid(),
        lock_file=os.path.abspath(Path(config.data_dir) / LOCK_FILE),
        command=[] if _why_not_started_again(config) else [sys.executable, *sys.orig_argv[1:]],
        folder=os.getcwd(),
        supervised=os.getppid() == 1 and "INVOCATION_ID" in os.environ,
    )


def obstacle(config: Config, order: Order) -> str:
    """Return why the fault cannot be injected, or ""."""
    kind, node = order.fault.fault, order.fault.node
    family = KINDS[kind].family
    if reason := _why_left_stopped(config, order):
        return f"{kind} would leave {node} stopped: {reason}"
    if family in ("network", "disk", "memory") and not psutil.LINUX:
        return f"{kind} requires Linux on {node}"
    if family == "network" and not may_change_network():
        return f"{kind} requires the agent on {node} to run as root or have CAP_NET_ADMIN"
    if family == "network" and not program_for(order.link):
        return f"{kind} requires iptables; install it on {node}"
    if family == "memory" and order.amount > (available := host_memory().available):
        return (
            f"{node} has only {available >> 20} MiB of memory available; request a smaller amount"
        )
    return ""


def _why_left_stopped(config: Config, order: Order) -> str:
    kind = order.fault.fault
    if kind == "restart-agent" and order.agent.supervised:
        return "systemd does not restart a unit that exited cleanly; use `systemctl restart`"
    if kind in ("kill-agent", "restart-agent") or (kind == "disk-full" and config.server.enabled):
        return _why_not_started_again(config)
    return ""


def _why_not_started_again(config: Config) -> str:
    if config.dev_mode:
        return "a dev agent does not persist its state"
    if os.getpid() == 1 or "agent" not in sys.argv:
        return "it is not a standalone process started by `nomadpy agent`"
    return ""


def may_change_network() -> bool:
    """Whether this process has CAP_NET_ADMIN."""
    if not psutil.LINUX:
        return False
    match = re.search(rb"^CapEff:\s*(\w+)", Path("/proc/self/status").read_bytes(), re.MULTILINE)
    return match is not None and bool(int(match[1], 16) & _CAP_NET_ADMIN)
