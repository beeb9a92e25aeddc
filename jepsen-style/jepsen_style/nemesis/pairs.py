"""Run one procedure during another. Each must finish, or be rejected for a known reason and succeed when repeated."""

import contextlib
import itertools
import re
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, wait

from jepsen_style.cluster import OwnCluster
from jepsen_style.nemesis.base import Note, RecoverableError, VerificationError
from jepsen_style.nemesis.host_procedures import ClusterBackup, ClusterReboot, Replace, Replica
from jepsen_style.nemesis.procedures import (
    Backup,
    Deploy,
    Drain,
    Failover,
    HostProcedure,
    Move,
    Procedure,
    Reboot,
    Rollback,
    Rotation,
    Upgrade,
    WrongEffectError,
)
from nomadpy.runtime.entropy import Entropy, SeededEntropy

PROCEDURES: dict[str, type[Procedure]] = {
    "deploy": Deploy,
    "rollback": Rollback,
    "drain": Drain,
    "move": Move,
    "backup": Backup,
    "failover": Failover,
    "reboot": Reboot,
    "upgrade": Upgrade,
    "rotation": Rotation,
    "replica": Replica,
    "cluster-backup": ClusterBackup,
    "cluster-reboot": ClusterReboot,
    "replace": Replace,
}
_PRIORITY = frozenset({"replica", "cluster-backup", "cluster-reboot", "replace"})
"""An hour is too short for all pairs, so these procedures come first."""
PAIRS = {
    f"pair-{second}-during-{first}": (first, second)
    for first, second in itertools.product(PROCEDURES, repeat=2)
    if first != second or first not in ("failover", "reboot", "upgrade", "replace")
}
FIRST_PAIRS = (
    "pair-cluster-backup-during-cluster-reboot",
    "pair-replace-during-replica",
    "pair-deploy-during-drain",
    "pair-move-during-backup",
    "pair-rollback-during-failover",
    "pair-upgrade-during-rotation",
)
_HOST_OUTAGES = ("reboot", "cluster-reboot", "replace")
_REJECTIONS = (
    (("backup", "move", "drain", "replace"), r"of the volume is in progress"),
    (("move", "drain", "replace"), r"is being moved, restored or recovered"),
    (
        ("failover", "upgrade", "cluster-reboot"),
        r"connection refused|may be restarting|An election is in progress",
    ),
    (_HOST_OUTAGES, r"[Tt]he volume's node is down|no usable volume|[Nn]ode agent-\d+ is down"),
    (
        (*_HOST_OUTAGES, "failover", "upgrade"),
        r"The backup is waiting: |No path to node|client is shutting down",
    ),
    (("reboot", "cluster-reboot"), r"The SSH connection to \S+ failed"),
    (("reboot", "cluster-reboot"), r"no node that is up has a replica"),
    (("replace",), r"has left the cluster|No node\(s\) with prefix"),
    (("replace",), r"another operation has replaced its result"),
    (("rotation",), r"predates a CA rotation"),
    (("deploy", "rollback"), r"Another command"),
    (("rollback",), r"has no earlier good release"),
)
"""The errors that state their cause, with the other procedures that justify them."""


def is_clear_rejection(error: str, other: str) -> bool:
    """Return whether an error is an expected consequence of the procedure `other`."""
    # Ignore the outages that the command survived.
    text = "\n".join(line for line in error.splitlines() if "Retrying for" not in line)
    return any(other in causes and re.search(pattern, text) for causes, pattern in _REJECTIONS)


def in_order(names: Sequence[str], leading: Sequence[str], source: Entropy) -> list[str]:
    """Return pairs in the order to run them.

    `leading` and FIRST_PAIRS come first. Each priority procedure then meets every other one once, before any reversed pair.
    """
    shuffled = list(names)
    source.shuffle(shuffled)
    first = [name for name in (*leading, *FIRST_PAIRS) if name in names]
    by_procedures: dict[frozenset[str], str] = {}
    for name in (*first, *shuffled):
        if _PRIORITY.intersection(PAIRS[name]):
            by_procedures.setdefault(frozenset(PAIRS[name]), name)
    return list(dict.fromkeys([*first, *by_procedures.values(), *shuffled]))


class Pair(Procedure):
    """Starts the second procedure after a random delay. Failures are reported when the pair ends."""

    def __init__(self, cluster: OwnCluster, note: Note, names: tuple[str, str]) -> None:
        super().__init__(cluster, note)
        self._names = names
        self._procedures = [PROCEDURES[name](cluster, note) for name in names]
        first, second = self._procedures
        first.partner, second.partner = second, first
        self._failures: list[str] = []
        self._outcomes: list[str] = []

    def begin(self, source: Entropy) -> str:
        stack = self.stack
        with self._recording("the pair"):
            self._perform(source)
        with self._recording("the cleanup"):
            self._reset_nodes()
            if self._failures and not self.is_host_missing:
                stack.up(self.cluster.names[0], next(stack.tags))
        if self.is_host_missing:
            failures, self._failures = self._failures, []
            raise VerificationError("; ".join([*self._outcomes, *failures]))
        return "; ".join(self._outcomes)

    def end(self) -> None:
        if self._failures:
            raise RecoverableError("; ".join(self._failures))

    @property
    def is_host_missing(self) -> bool:
        return any(procedure.is_host_missing for procedure in self._procedures)

    def _perform(self, source: Entropy) -> str:
        first, second = self._procedures
        # The other procedure chooses its target after the replica exists.
        for procedure in (second, first) if second.destroys_host else (first, second):
            procedure.prepare()
        finished = self._overlap(source)
        for name, procedure in zip(self._names, self._procedures, strict=True):
            if procedure.destroys_host and procedure not in finished:
                self._outcomes.append(f"{name} was resumed ({procedure.run(source)})")
                finished.append(procedure)
        self._await_settled()
        for procedure in finished:
            if not first.changes or first.changes != second.changes:
                procedure.verify()
        for name, procedure in zip(self._names, self._procedures, strict=True):
            if procedure not in finished:
                with self._recording(f"the repeated {name}"):
                    self._reset_nodes()
                    procedure.prepare()
                    procedure.run(source)
                    self._await_settled()
                    # An interrupted rollback may already have submitted its jobs.
                    if name != "rollback":
                        procedure.verify()
        if len(set((tags := self.stack.submitted_tags()).values())) > 1:
            raise RuntimeError(f"the stack runs a mix of releases: {tags}")
        return ""

    def _await_settled(self) -> None:
        """A host that was down during a move keeps its copy of the volume until the operator deletes it."""
        had_outage = any(isinstance(procedure, HostProcedure) for procedure in self._procedures)
        self.stack.await_settled(deletes_copies=had_outage)

    def _overlap(self, source: Entropy) -> list[Procedure]:
        """Run both procedures, and return those that succeeded."""
        first, second = self._procedures
        delay_s = source.uniform(0, first.lead_s)
        with ThreadPoolExecutor(2) as pool:
            runs = [pool.submit(first.run, SeededEntropy(source.uuid()))]
            self.wait(lambda: runs[0].done() or first.has_started(), f"{self._names[0]} to start")
            is_late = wait(runs, timeout=delay_s).done
            self._outcomes.append("no overlap" if is_late else f"{delay_s:.1f} s apart")
            runs.append(pool.submit(second.run, SeededEntropy(source.uuid())))
        finished = []
        for index, name in enumerate(self._names):
            try:
                self._outcomes.append(f"{name} finished ({runs[index].result()})")
                finished.append(self._procedures[index])
            except (RuntimeError, TimeoutError) as error:
                is_wrong = isinstance(error, WrongEffectError)
                if not is_wrong and is_clear_rejection(str(error), self._names[1 - index]):
                    self._outcomes.append(f"{name} was rejected ({error})")
                else:
                    self._outcomes.append(f"{name} failed")
                    self._failures.append(f"{name}: {error}")
        return finished

    def _reset_nodes(self) -> None:
        for name in self.cluster.all_names:
            self.start(name)
        for node in self.cluster.request("GET", "/v1/nodes"):
            if node["SchedulingEligibility"] != "eligible":
                body = {"DrainSpec": None, "MarkEligible": True}
                self.cluster.request("PUT", f"/v1/node/{node['ID']}/drain", body)

    @contextlib.contextmanager
    def _recording(self, step: str) -> Iterator[None]:
        try:
            yield
        except (RuntimeError, TimeoutError) as error:
            self._failures.append(f"{step}: {error}")
