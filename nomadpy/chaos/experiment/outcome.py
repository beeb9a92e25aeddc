"""The evidence that a run collects, and the criteria by which it is judged."""

import msgspec

from nomadpy.chaos.experiment.objectives import Objective
from nomadpy.chaos.experiment.verdict import STEADY, Strike
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import NEMESIS, Call, History, Op

FINISHED = "it exited with code 0"
"""The reason for an outage that is correct for a migration, but not for a worker. Their jobs look the same."""


class Subject(msgspec.Struct, frozen=True):
    """What a service fault does, and to which service. `replicas` is how many that service has.

    caller: the calling service, if only its link has the fault. is_partial: whether only one replica has it.
    members: the services involved, if `service` is an outside dependency or the groups of a split.
    port: the only port that has the fault, or 0.
    """

    kind: str
    service: str
    replicas: int = 1
    caller: str = ""
    is_partial: bool = False
    members: tuple[str, ...] = ()
    port: int = 0

    @property
    def is_outage(self) -> bool:
        """Whether every request that depends on the target has to notice the fault."""
        return self.kind in ("cut", "freeze") and not (self.is_partial or self.port)


class Criteria(msgspec.Struct, frozen=True, kw_only=True):
    """subjects: the service faults, by name. services: the service behind each probe, where known.

    is_survey: whether the faults were chosen automatically, so that some may not apply to the application.
    members: all services. links: each declared (caller, service). outside_links: each declared (caller, address).
    """

    title: str = "Resilience test"
    steady: int = STEADY
    objectives: tuple[Objective, ...] = ()
    subjects: dict[str, Subject] = {}
    services: dict[str, str] = {}
    is_survey: bool = False
    members: tuple[str, ...] = ()
    links: tuple[tuple[str, str], ...] = ()
    outside_links: tuple[tuple[str, str], ...] = ()

    def callers(self, service: str) -> list[str]:
        """Return the services that declare a link to this one."""
        return [caller for caller, called in self.links if called == service]


class TaskChange(msgspec.Struct, frozen=True):
    """A task event. `time_ns` is when the run saw it, because a node's clock may differ."""

    service: str
    alloc_id: str
    type: str
    message: str
    time_ns: int = 0


class Observation(msgspec.Struct, frozen=True, kw_only=True):
    """The reasons why services are `unhealthy`, or the `error` that prevented reading them.

    restarted: the services that work again, but have not run for long enough to rule out a crash loop.
    """

    unhealthy: dict[str, str] = {}
    restarted: dict[str, str] = {}
    changes: list[TaskChange] = []
    error: str = ""


class Outage(msgspec.Struct, frozen=True):
    """A period in which a service's job was not healthy. `end_ns` is None if it never ended."""

    service: str
    reason: str
    begin_ns: int
    end_ns: int | None = None


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """A run's results. `given_up` describes the abort condition that triggered, `checks` are the workload's verdicts, and
    `left_behind` says why its data was not removed.

    unobserved: why the final health is unknown. skipped: the faults that never started. logs: by the fault's `begin_ns`.
    unsent_ns: when the requests were due that this machine was too busy to send.
    """

    calls: list[Call]
    strikes: list[Strike]
    given_up: str = ""
    interrupted: bool = False
    checks: list[Result] = []
    left_behind: str = ""
    criteria: Criteria = Criteria()
    outages: list[Outage] = []
    task_changes: list[TaskChange] = []
    unobserved: str = ""
    skipped: list[str] = []
    unsent_ns: list[int] = []
    logs: dict[int, list[str]] = {}

    def history(self) -> History:
        """The results as history records, for charts."""
        ops = [op for call in self.calls for op in (call.invoke, call.done)]
        for strike in self.strikes:
            for f, at in (("start", strike.begin_ns), ("stop", strike.end_ns)):
                ops.append(Op(time=at, type="info", process=NEMESIS, f=f, key=strike.fault))
        return History(ops)
