"""Read container details from the host that Docker does not report: cgroup, OOM kills and daemon shutdowns."""

import json
import os
import shutil
from collections.abc import Iterable
from typing import Any

from nomadpy.agent.drivers.isolation import cgroups
from nomadpy.runtime import logs, programs

log = logs.get(__name__)

KERNEL_LOG = "/dev/kmsg"
JOURNAL_TIMEOUT_S = 60.0
# From systemd's message catalog: a unit has begun stopping, has stopped, has begun starting.
_STOPPING = "de5b426a63be47a7b6ac3eaac82e2f6f"
_STOPPED = "9d1aaa27d60140bd96365438aad20286"
_STARTING = "7d4958e842da4a758f6c1cdc7b36dcc5"
_UNITS = ("docker.service", "snap.docker.dockerd.service")
_MAX_STOP_S = 600
# systemd logs "Stopping" just after it signals the daemon.
_LOG_DELAY_NS = 500_000_000


def cgroup_parent(info: dict[str, Any], parent: str) -> str:
    """`parent` as the CgroupParent of a local daemon with this /info; "" when the daemon cannot use it."""
    if any("rootless" in option for option in info.get("SecurityOptions") or ()):
        return ""
    name = parent.strip("/")
    if info.get("CgroupDriver") == "systemd":
        # In a slice that the agent has not defined, systemd would stop containers behind Docker's back at shutdown.
        return name if os.path.isfile(os.path.join(cgroups.RUNTIME_UNITS, name)) else ""
    return f"/{name}" if info.get("CgroupDriver") == "cgroupfs" else ""


def oom_record(cgroup: str) -> str:
    """Return the kernel's last record of an OOM kill in a cgroup with this name, or "". Blocking."""
    last = ""
    try:
        fd = os.open(KERNEL_LOG, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:
        return last
    try:
        while True:
            try:
                record = os.read(fd, 8192)
            except BrokenPipeError:
                # The ring buffer overwrote the next record.
                continue
            except OSError:
                return last
            if not record:
                return last
            if b"oom-kill:" in record and cgroup.encode() in record.partition(b"task_memcg=")[2]:
                last = record.decode(errors="replace")
    finally:
        os.close(fd)


async def daemon_was_stopping(at_ns: int) -> bool:
    """Whether systemd was stopping Docker at that time; False on hosts without a journal.

    A restarted daemon has lost its events, and socket activation hides the restart from clients.
    """
    program = shutil.which("journalctl")
    if program is None:
        return False
    try:
        command = (
            *(program, "--quiet", "--output=json", f"--since=@{at_ns // 10**9 - _MAX_STOP_S}"),
            "_PID=1",
            *(f"UNIT={unit}" for unit in _UNITS),
            *(f"MESSAGE_ID={message}" for message in (_STOPPING, _STOPPED, _STARTING)),
        )
        output = (await programs.run_async(command, JOURNAL_TIMEOUT_S)).stdout
        return _is_within_stop(map(json.loads, output.splitlines()), at_ns)
    except (OSError, ValueError, KeyError) as error:
        log.warning("cannot read Docker's restarts from the journal", error=repr(error))
        return False


def _is_within_stop(entries: Iterable[dict[str, Any]], at_ns: int) -> bool:
    stopping = False
    for entry in entries:
        logged_us = entry.get("_SOURCE_REALTIME_TIMESTAMP") or entry["__REALTIME_TIMESTAMP"]
        begins = entry["MESSAGE_ID"] == _STOPPING
        if int(logged_us) * 1000 - (_LOG_DELAY_NS if begins else 0) <= at_ns:
            stopping = begins
    return stopping
