"""Recognize the deliberate differences. Each rule is named after a row in docs/reference/differences.md."""

from collections.abc import Callable

from msgspec.structs import replace

from nomadpy.simulator.sequences.experience import Event, History
from nomadpy.simulator.sequences.jobs import KILL_SIGNAL
from nomadpy.simulator.sequences.steps import Sequence

_ENDS = ("exit", "finish", "killed")
_EDITS = ("update", "break", "move", "tweak", "scale", "stop", "purge")


class Difference:
    """What one instance experienced in one step, on Nomad (`theirs`) and on nomadpy (`ours`)."""

    def __init__(self, sequence: Sequence, nomad: History, nomadpy: History, instance: str) -> None:
        """The histories end with that step."""
        self.sequence = sequence
        self.steps = sequence.played_steps[: len(nomad)]
        self.action = self.steps[-1].action
        self.nomad, self.nomadpy = nomad, nomadpy
        self.instance = instance
        self.theirs, self.ours = self._own(nomad[-1:]), self._own(nomadpy[-1:])
        self.earlier = self._own(nomadpy[:-1])

    def _own(self, history: History) -> list[Event]:
        return [event for events in history for event in events if event.instance == self.instance]

    def differs_only_in(self, *fields: str) -> bool:
        blank = dict.fromkeys(fields, "")
        return [replace(e, **blank) for e in self.theirs] == [
            replace(e, **blank) for e in self.ours
        ]

    def is_caused_by(self, *actions: str) -> bool:
        """Whether this step, or one that still overlaps it, is one of these."""
        for distance, step in enumerate(reversed(self.steps)):
            if distance and not step.overlaps:
                break
            if step.action in actions:
                return True
        return False

    def follows(self, *actions: str) -> bool:
        return any(step.action in actions for step in self.steps[:-1])

    @property
    def only_we_start(self) -> bool:
        return _continues_with_start(self.theirs, self.ours)

    @property
    def only_they_start(self) -> bool:
        return _continues_with_start(self.ours, self.theirs)

    @property
    def has_finished(self) -> bool:
        return bool(self.earlier) and self.earlier[-1].kind == "finish"


def _continues_with_start(shorter: list[Event], longer: list[Event]) -> bool:
    rest = longer[len(shorter) :]
    return longer[: len(shorter)] == shorter and bool(rest) and rest[0].kind == "start"


def running_after(history: History) -> dict[tuple[str, str, str], list[tuple[str, str]]]:
    """Return the running tasks by instance, version and node, each with its last event and its disk."""
    running = {}
    for event in (event for events in history for event in events if event.instance):
        tasks = running.setdefault((event.instance, event.version, event.node), [])
        if event.kind == "start":
            tasks.append((event.kind, event.disk))
        elif event.kind in _ENDS:
            tasks.pop(0)
        else:
            tasks[0] = (event.kind, tasks[0][1])
    return {key: tasks for key, tasks in running.items() if tasks}


RULES: dict[str, Callable[[Difference], bool]] = {}


def rule(subject: str):
    return lambda function: RULES.setdefault(subject, function)


@rule("A batch task at a drain's deadline")
def _drained_batch(diff):
    is_drained = (diff.sequence.job_type, diff.action) == ("batch", "drain")
    return is_drained and bool(diff.theirs) and diff.only_we_start


@rule("A batch allocation fails")
def _retried_elsewhere(diff):
    is_retry = diff.sequence.job_type == "batch" and diff.is_caused_by("crash", "reschedule")
    has_moved = len({event.node for event in diff.ours}) > 1
    return is_retry and has_moved and diff.differs_only_in("node")


@rule("A node becomes available during a `sysbatch` run")
def _late_node(diff):
    launch = diff.instance.rpartition("/")[0]
    is_running = any(name.startswith(launch) for name, *_ in running_after(diff.nomadpy[:-1]))
    return (
        diff.sequence.job_type == "sysbatch"
        and diff.action in ("join", "undrain", "power-on")
        and diff.instance.endswith(f"c{diff.steps[-1].number or 3}")
        and is_running
        and diff.only_we_start
    )


@rule("A `system` or `sysbatch` allocation fails or is stopped")
def _replaced_on_its_node(diff):
    is_ended = diff.is_caused_by("crash", "reschedule") and bool(diff.theirs)
    return diff.sequence.is_per_node and is_ended and diff.only_we_start


@rule("Starting a `sysbatch` job that was stopped midway")
def _interrupted_sysbatch(diff):
    return (
        diff.sequence.job_type == "sysbatch"
        and diff.follows("stop", "scale")
        and diff.action in ("run", "tweak", "revert", "scale")
        and not diff.has_finished
        and diff.only_we_start
    )


@rule("A failed allocation with a migrating disk")
def _failure_moves(diff):
    has_failed = diff.is_caused_by("crash", "break")
    return "migrate" in diff.sequence.options and has_failed and diff.differs_only_in("node")


@rule("Starting a job whose tasks are still stopping")
def _waits_after_stop(diff):
    # The stopping allocations also affect the choice of node.
    return (
        diff.is_caused_by("stop", "purge", "scale")
        and not any(event.alongside for event in diff.ours)
        and any(event.alongside for event in diff.theirs)
        and (
            diff.differs_only_in("alongside", "node")
            or (diff.steps[-1].overlaps and diff.only_they_start)
        )
    )


@rule("Updating a service with several stateless instances")
def _replicas_overlap(diff):
    return (
        diff.sequence.job_type == "service"
        and not diff.sequence.keeps_disk
        and any(name != "0" for name, *_ in running_after(diff.nomadpy[:-1]))
        and len({event.node for event in diff.ours}) > 1
        and (diff.differs_only_in("alongside") or (diff.steps[-1].overlaps and diff.only_we_start))
    )


@rule("Purging a job")
def _purge_signals(diff):
    is_stuck = Event("stuck waiting for a stop signal") in diff.nomad[-1]
    return diff.action == "purge" and is_stuck and all(e.kind != "start" for e in diff.ours)


@rule("Evaluating a job after its deployment failed")
def _retries_deployment(diff):
    return diff.action == "evaluate" and diff.follows("break", "fail") and diff.only_we_start


@rule("Garbage collection after an allocation's last attempt")
def _exhausted_stays_failed(diff):
    has_failed = [event.kind for event in diff.earlier[-2:]] == ["start", "exit"]
    return has_failed and diff.follows("gc") and not diff.ours and diff.only_they_start


@rule("A drain stops an allocation before it is healthy")
def _drain_keeps_deployment(diff):
    return (
        diff.action == "drain"
        and diff.is_caused_by("update", "revert")
        and "auto-revert" in diff.sequence.options
        and diff.differs_only_in("version")
    )


@rule("Replacing an old instance while canaries wait")
def _keeps_promoted_version(diff):
    return (
        "canary" in diff.sequence.options
        and diff.follows("gc")
        and len({event.version for event in diff.ours}) == 1
        and diff.differs_only_in("version")
    )


@rule("Garbage collection of a sticky or migrating disk")
def _disk_survives_gc(diff):
    starts = [event for event in diff.earlier if event.kind == "start"]
    inherited = [event.disk for event in diff.ours if event.kind == "start"]
    return (
        diff.sequence.keeps_disk
        and diff.follows("gc")
        and diff.differs_only_in("disk")
        and bool(starts)
        and inherited[0] == f"{starts[-1].disk}{starts[-1].version}."
    )


@rule("Scaling to the current count")
def _no_new_version(diff):
    played = zip(diff.steps, diff.nomadpy, strict=True)
    edits = [(step.action, events) for step, events in played if step.action in _EDITS]
    return diff.action == "revert" and edits[-1:] == [("scale", [])]


@rule("An automatic revert after scaling to 0")
def _reverts_to_running_version(diff):
    was_idle = diff.follows("scale") and not running_after(diff.nomadpy[:-1])
    reverts = diff.action == "break" and "auto-revert" in diff.sequence.options
    return was_idle and reverts and diff.only_we_start


@rule("A system task on a node that was declared down and returns")
def _lost_task_stays_down(diff):
    revived, rest = diff.theirs[:3], diff.theirs[3:]
    if diff.sequence.is_per_node and diff.earlier and diff.differs_only_in("disk"):
        # A later replacement finds what the lost allocation wrote when it ran again.
        last = diff.earlier[-1]
        return (
            last.kind == "killed" and diff.theirs[0].disk == f"{diff.ours[0].disk}{last.version}."
        )
    return (
        (diff.sequence.is_per_node, diff.action) == (True, "power-on")
        and [event.kind for event in revived] == ["start", KILL_SIGNAL, "exit"]
        and [(e.kind, e.version) for e in rest] == [(e.kind, e.version) for e in diff.ours]
    )


@rule("A `sysbatch` allocation on a down node")
def _sysbatch_is_lost(diff):
    is_stale = diff.theirs == [Event("stuck waiting for a status update"), *diff.ours]
    has_lost_node = diff.action == "power-off" or diff.follows("power-off")
    return diff.sequence.job_type == "sysbatch" and has_lost_node and is_stale
