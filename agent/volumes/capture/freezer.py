"""The process that freezes cgroups for a limited time, and thaws them whatever happens to the agent.

Usage: python -I -S freezer.py SETTINGS_JSON. It prints one line once everything is frozen, and thaws when its standard input
or the agent's pipe becomes readable, when a lease expires, or at the limit. It then prints the outcome and the duration.
"""

import contextlib
import json
import os
import select
import signal
import sys
import time
from pathlib import Path
from typing import NamedTuple

if __name__ == "__main__":
    # Isolated mode has no path to our package; the standard library still comes first.
    sys.path.append(os.path.abspath(__file__).rsplit("/nomadpy/agent/", 1)[0])

from nomadpy.agent.fencing import lease_file

RECORD = "frozen"
"""The file in a worker's directory that lists what is frozen, in case this process is killed."""
_V1, _V2 = "freezer.state", "cgroup.freeze"
_FREEZE_POLL_S = 0.001
_LEASE_POLL_S = 0.05
_FIRST_ATTEMPT_S = 0.05
"""How long a v1 cgroup may take to freeze before it is thawed for another attempt. It doubles, so that slow I/O can finish."""
_THAW_S = 0.01


class Settings(NamedTuple):
    """controls: see `control_of`. leases: the writers' lease files. own_cgroups: outside the agent's service."""

    controls: list[str]
    leases: list[str]
    own_cgroups: list[str]
    directory: str
    limit_s: float
    agent_fd: int


def control_of(cgroups: list[str]) -> str:
    """Return the file that freezes a task, or "". On hybrid hosts, runtimes track every process only in v1."""
    paths = (f"{cgroup}/{name}" for name in (_V1, _V2) for cgroup in cgroups)
    return next((path for path in paths if os.access(path, os.W_OK)), "")


def is_frozen(control: str) -> bool:
    """Whether all of the cgroup's processes have stopped. Raises OSError."""
    if control.endswith(_V1):
        return Path(control).read_text() == "FROZEN\n"
    return "frozen 1" in Path(control).with_name("cgroup.events").read_text()


def thaw(directory: Path) -> None:
    """Thaw whatever a worker's directory lists as frozen."""
    with contextlib.suppress(OSError):
        _thaw_all((directory / RECORD).read_text().splitlines())
        (directory / RECORD).unlink()


def _thaw_all(controls: list[str]) -> None:
    for control in controls:
        # A cgroup disappears with its task, and a power cut can garble the record.
        with contextlib.suppress(OSError, ValueError), open(control, "r+b", buffering=0) as file:
            file.write(b"THAWED" if control.endswith(_V1) else b"0")


def _now_s() -> float:
    return time.monotonic()  # noqa: TID251 - its own process, no Clock


def _hold(settings: Settings, controls: list[str], leases: list[int]) -> str:
    deadline_s, is_ready = _now_s() + settings.limit_s, False
    attempt_s, retry_at_s = _FIRST_ATTEMPT_S, _now_s() + _FIRST_ATTEMPT_S
    while (left_s := deadline_s - _now_s()) > 0:
        if any(times and times[0] <= _now_s() for times in map(lease_file.read, leases)):
            return "interrupted"
        wait_s = _LEASE_POLL_S
        if not is_ready:
            # cgroup v1 can stay in FREEZING until the request is repeated.
            for control in controls:
                Path(control).write_text("FROZEN" if control.endswith(_V1) else "1")
            pending = [control for control in controls if not is_frozen(control)]
            if is_ready := not pending:
                os.write(1, b"frozen\n")
            elif _now_s() < retry_at_s:
                wait_s = _FREEZE_POLL_S
            else:
                # On v1, a thread that waits for a frozen one, as exec does, can only be frozen after a thaw.
                _thaw_all([control for control in pending if control.endswith(_V1)])
                wait_s, attempt_s = _THAW_S, 2 * attempt_s
                retry_at_s = _now_s() + wait_s + attempt_s
        if readable := select.select([0, settings.agent_fd], [], [], min(left_s, wait_s))[0]:
            is_complete = readable == [0] and all(map(is_frozen, settings.controls))
            return "complete" if is_complete else "interrupted"
    return "expired"


def main(settings: Settings) -> None:
    """A cgroup that someone else has frozen, as with `docker pause`, stays frozen."""
    signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGTERM, signal.SIGINT, signal.SIGHUP))
    for cgroup in settings.own_cgroups:
        os.makedirs(cgroup, exist_ok=True)
        Path(cgroup, "cgroup.procs").write_text("0")
    with contextlib.suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("-1000")
    leases = [os.open(path, os.O_RDONLY) for path in settings.leases if os.path.exists(path)]
    controls = [control for control in settings.controls if not is_frozen(control)]
    record = Path(settings.directory, RECORD)
    record.write_text("\n".join(controls))
    started_s = _now_s()
    try:
        outcome = _hold(settings, controls, leases)
    finally:
        _thaw_all(controls)
    paused_s = _now_s() - started_s
    record.unlink(missing_ok=True)
    os.write(1, f"{outcome} {paused_s}\n".encode())


if __name__ == "__main__":
    main(Settings(*json.loads(sys.argv[1])))
