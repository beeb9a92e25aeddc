"""Describe what tasks experienced in each step, and check the properties that hold for every sequence."""

from collections.abc import Iterator

import msgspec

from nomadpy.simulator.sequences.jobs import KILL_SIGNAL, JobFile
from nomadpy.simulator.sequences.steps import Sequence, Step
from nomadpy.simulator.sequences.target import KILLED, TaskRun

_NEW_VERSION = ("update", "move", "tweak", "scale", "stop", "purge", "revert")
_SUBMISSIONS = ("run", "update", "break", "move", "tweak")
_ENDS_INSTANCES = ("scale", "stop", "purge", "revert", "power-off", "finish", "finish-all")


class Event(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """kind: start, a signal's name, finish, exit, killed, rejected, or "stuck waiting for ...".

    instance: the allocation's index, or its node for system jobs, after the number of the launch. disk: what a
    starting task found. alongside: the versions of the same instance that were still running.
    """

    kind: str
    instance: str = ""
    version: str = ""
    node: str = ""
    disk: str = ""
    alongside: str = ""

    def __str__(self) -> str:
        if not self.instance:
            return self.kind
        text = f"[{self.instance}] {self.kind} {self.version} on {self.node}"
        return (
            text
            + (self.disk and f" disk={self.disk}")
            + (self.alongside and f" alongside {self.alongside}")
        )


History = list[list[Event]]
"""The events of each of a sequence's `played_steps`."""


class Recorder:
    """Turns one job's processes into events, without IDs or times."""

    def __init__(self, sequence: Sequence) -> None:
        self._sequence = sequence
        self._launches: dict[str, int] = {}
        self._recorded: dict[str, int] = {}

    def instance(self, run: TaskRun) -> str:
        """Return the name that a process shares with its replacements."""
        name = run.node if self._sequence.is_per_node else str(run.index)
        if "/" not in run.job_id:
            return name
        return f"{self._launches.setdefault(run.job_id, len(self._launches) + 1)}/{name}"

    def new_events(self, runs: list[TaskRun]) -> list[Event]:
        """Return what happened since the last call, by instance and then by process."""
        events = []
        for run in sorted(runs, key=self.instance):
            name = self.instance(run)
            alongside = [
                r.version for r in runs if r.id in run.alongside and self.instance(r) == name
            ]
            life = [Event("start", name, run.version, run.node, run.disk, "".join(alongside))]
            kinds = list(run.signals)
            if run.exit_code == KILLED:
                kinds.append("killed")
            elif run.exit_code is not None:
                kinds.append("exit" if run.exit_code or run.signals else "finish")
            life += [Event(kind, name, run.version, run.node) for kind in kinds]
            events += life[self._recorded.get(run.id, 0) :]
            self._recorded[run.id] = len(life)
        return events


def violations(sequence: Sequence, history: History) -> list[tuple[int, str]]:
    """Return the broken properties in order, each with its position in `played_steps`."""
    steps = list(zip(sequence.played_steps, history, strict=True))
    checks = (_check_lifecycle, _check_finished_work, _check_disks, _check_versions)
    return sorted(violation for check in checks for violation in check(sequence, steps))


_Steps = list[tuple[Step, list[Event]]]


def _check_lifecycle(sequence: Sequence, steps: _Steps) -> Iterator[tuple[int, str]]:
    if not steps[0][1] and not {"periodic", "parameterized"} & set(sequence.options):
        yield 0, "the job did not start"
    # Canaries run alongside the old version, and updates of stateless replicas do not wait.
    may_overlap = "canary" in sequence.options
    is_stateless = sequence.job_type == "service" and not sequence.keeps_disk
    for at, (step, events) in enumerate(steps):
        is_harmless = (
            step.action in ("gc", "restart-agent", "wait") and not steps[at - 1][0].overlaps
        )
        for event in events:
            may_overlap |= is_stateless and event.instance not in ("", "0")
            if event.kind.startswith("stuck"):
                yield at, f"the job did not settle: {event}"
            elif event.alongside and not may_overlap:
                yield at, f"an instance ran twice: {event}"
            elif event.kind == "killed" and step.action != "power-off":
                yield at, f"a task was killed before its timeout: {event}"
            elif event.kind.startswith("SIG") and event.kind != KILL_SIGNAL:
                yield at, f"a task got the wrong signal: {event}"
            elif is_harmless:
                yield at, f"a task was disturbed: {event}"


def _check_finished_work(_: Sequence, steps: _Steps) -> Iterator[tuple[int, str]]:
    finished: set[str] = set()
    running: dict[str, int] = {}
    for at, (step, events) in enumerate(steps):
        if step.action in (*_NEW_VERSION, "run"):
            finished = {name for name in finished if "/" in name}
        done = {_launch(name) for name in finished}
        done -= {launch for launch, count in running.items() if count}
        for event in events:
            launch = _launch(event.instance)
            is_spreading = step.action == "join" and launch in done and event.node in event.instance
            if event.kind == "start" and (event.instance in finished or is_spreading):
                yield at, f"finished work ran again: {event}"
            if event.kind == "finish":
                finished.add(event.instance)
            change = (event.kind == "start") - (event.kind in ("finish", "exit", "killed"))
            running[launch] = running.get(launch, 0) + change


def _launch(instance: str) -> str:
    return instance.rpartition("/")[0]


def _check_disks(sequence: Sequence, steps: _Steps) -> Iterator[tuple[int, str]]:
    """A replacement finds everything that its predecessor wrote. A canary starts a disk of its own."""
    options = sequence.options
    if "canary" in options or not sequence.keeps_disk:
        return
    # A system job's instance ends when it leaves its node.
    endings = (*_ENDS_INSTANCES, *(("move", "drain") if sequence.is_per_node else ()))
    previous: dict[str, Event] = {}
    for at, (step, events) in enumerate(steps):
        if step.action in endings:
            previous.clear()
            continue
        for event in events:
            if event.kind != "start":
                continue
            last, previous[event.instance] = previous.get(event.instance), event
            if last is None or (last.node != event.node and "migrate" not in options):
                continue
            if event.disk != (written := f"{last.disk}{last.version}."):
                yield at, f"a disk lost data: {event}, after {written}"


def _check_versions(sequence: Sequence, steps: _Steps) -> Iterator[tuple[int, str]]:
    """A stopped version starts again only if it is submitted again, and a new one waits for its dependency."""
    job = JobFile("", sequence, task={})
    submitted: set[str] = set()
    stopped: set[str] = set()
    waiting: set[str] = set()
    is_blocked = False
    for at, (step, events) in enumerate(steps):
        if step.action in _SUBMISSIONS:
            job.edit(step.action)
            if is_blocked and job.version not in submitted:
                waiting.add(job.version)
            submitted.add(job.version)
            stopped.discard(job.version)
        elif step.action in ("stop", "purge"):
            stopped = set(submitted)
        elif step.action in ("block", "unblock"):
            is_blocked = step.action == "block"
            if not is_blocked:
                waiting.clear()
        may_revert = "auto-revert" in sequence.options and step.action not in ("stop", "purge")
        if step.action == "revert" or may_revert:
            # The steps do not show which version a revert submits.
            stopped.clear()
        for event in events:
            if event.kind == "start" and event.version in stopped:
                yield at, f"a stopped version started again: {event}"
            elif event.kind == "start" and event.version in waiting:
                yield at, f"a version started before its dependency: {event}"
