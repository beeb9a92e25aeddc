"""Load a node's perimeter into the kernel, where it outlives the agent. All methods block."""

import contextlib
import fcntl
import os
from pathlib import Path
from typing import IO

from nomadpy.agent.host_firewall.access import owner_id
from nomadpy.agent.network.xfrm import PERIMETER_PRIORITIES, Policies
from nomadpy.agent.overlay.host import OverlayError, run
from nomadpy.agent.perimeter.rules import Rules, nft_script, policies


class PerimeterKernel:
    """The nftables table and the IPsec policies. Either one closes the ports. Calls must not overlap."""

    def __init__(self, state_dir: Path, run_dir: str) -> None:
        self._table = f"nomadpy_perimeter_{owner_id(state_dir)}"
        self._run_dir = run_dir
        self._policies = Policies(PERIMETER_PRIORITIES)
        self._lock: IO[bytes] | None = None
        self._script = self._listing = ""

    def load(self, rules: Rules | None, *, verify: bool = False) -> str:
        """Return what weakens the protection, or "". Raises OverlayError if there is none.

        verify: also restore whatever was deleted from the kernel.
        """
        if os.geteuid() != 0:
            raise OverlayError("the agent does not run as root")
        failures = {}
        for load, effect in (
            (self._load_table, "Closed ports accept packets with a task's forged address"),
            (self._load_policies, "A firewall flush opens closed ports until the agent notices"),
        ):
            try:
                load(rules, verify=verify)
            except (OverlayError, OSError) as error:
                failures[effect] = str(error)
        if len(failures) > 1:
            raise OverlayError(", and ".join(failures.values()))
        return "".join(f"{effect}, because {cause}" for effect, cause in failures.items())

    def close(self) -> None:
        """Release the lock. The rules stay."""
        if self._lock is not None:
            self._lock.close()
            self._lock = None

    def _load_table(self, rules: Rules | None, *, verify: bool) -> None:
        script = nft_script(self._table, rules)
        if script != self._script or (verify and self._listed() != self._listing):
            self._script = ""
            run("nft", "-f", "-", stdin=script)
            self._listing = self._listed()
            # A flush may have come in between.
            self._script = script if "drop" in self._listing else ""

    def _listed(self) -> str:
        with contextlib.suppress(OverlayError):
            return run("nft", "list", "table", "inet", self._table)
        return ""

    def _load_policies(self, rules: Rules | None, *, verify: bool) -> None:
        namespace = os.stat("/proc/thread-self/ns/net").st_ino
        path = Path(self._run_dir, f"perimeter-{namespace}.lock")
        if self._lock is None:
            path.parent.mkdir(parents=True, exist_ok=True)
            self._lock = os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), "ab")
            try:
                fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                self.close()
                raise OverlayError("another agent on this host owns the IPsec policies") from None
            verify = True
        if verify:
            self._policies.forget()
        self._policies.load(policies(rules))
        if rules is None:
            path.unlink(missing_ok=True)
            self.close()
