"""Check that client nodes hold no extra resources after all jobs are stopped and garbage collected."""

import msgspec

from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import History

MORE_FILES = 12
"""The tolerated increase in open files, such as for connections."""
SHOWN = 30
"""The number of leaks to list per kind."""


class Remains(msgspec.Struct, frozen=True, kw_only=True):
    """Task resources that still exist. files: open files per agent. seconds: the time spent waiting for cleanup."""

    processes: list[str] = []
    directories: list[str] = []
    mounts: list[str] = []
    groups: list[str] = []
    namespaces: list[str] = []
    interfaces: list[str] = []
    rules: list[str] = []
    volumes: list[str] = []
    allocations: list[str] = []
    files: dict[str, int] = {}
    seconds: float = 0.0

    @property
    def kinds(self) -> dict[str, list[str]]:
        """Return the leftover resources by kind."""
        return {
            "processes": self.processes,
            "allocation directories": self.directories,
            "mounts": self.mounts,
            "cgroups": self.groups,
            "network namespaces": self.namespaces,
            "interfaces": self.interfaces,
            "firewall rules": self.rules,
            "volume directories": self.volumes,
            "allocations": self.allocations,
        }

    @property
    def is_clean(self) -> bool:
        """Whether no resources remain."""
        return not any(self.kinds.values())

    def excess_files(self, before: Remains) -> list[str]:
        """Describe each agent whose open files have grown by more than MORE_FILES."""
        return [
            f"{agent} has {count} open files, up from {before.files.get(agent, 0)} at the start"
            for agent, count in self.files.items()
            if count > before.files.get(agent, 0) + MORE_FILES
        ]


def check_leaks(history: History, deployed: int = 0) -> Result:
    """`measure` at the start, `drain` at the end (values: Remains), `run` of jobs in between.

    deployed: the number of jobs that were started outside the history.
    """
    started = [c for c in history.calls("measure") if c.done.type == "ok"]
    drained = history.calls("drain")
    jobs = deployed + sum(c.done.type == "ok" for c in history.calls("run"))
    facts: dict[str, object] = {"jobs": jobs}
    if not (started and drained and jobs):
        return Result(
            checker="leaks",
            valid=None,
            summary="no jobs ran, or they were not stopped",
            facts=facts,
        )
    last = drained[0]
    moments = [last.start_ns]
    if last.done.type != "ok":
        return Result(
            checker="leaks",
            valid=None,
            summary="the remaining resources could not be read",
            offending=[last.describe()],
            moments=moments,
            facts=facts,
        )
    before = msgspec.convert(started[0].done.value, Remains)
    after = msgspec.convert(last.done.value, Remains)
    facts |= {"files_before": before.files, "files_after": after.files}
    by_kind = [[f"{kind}: {leak}" for leak in leaks] for kind, leaks in after.kinds.items()]
    by_kind.append(after.excess_files(before))
    if leftovers := sum(map(len, by_kind)):
        return Result(
            checker="leaks",
            valid=False,
            summary=f"{leftovers} resources remained {after.seconds:.0f} s after all jobs were purged",
            offending=[line for lines in by_kind for line in lines[:SHOWN]],
            moments=moments,
            facts=facts,
        )
    return Result(
        checker="leaks",
        valid=True,
        summary=f"all resources of {jobs} jobs were released {after.seconds:.1f} s after the last purge",
        facts=facts,
    )
