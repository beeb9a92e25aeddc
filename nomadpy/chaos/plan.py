"""Resolve the names of service faults, and choose the faults of a run that has no schedule."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.api_client import faults
from nomadpy.api_client.errors import UsageError
from nomadpy.chaos.experiment.outcome import Subject
from nomadpy.chaos.services import Service, Services
from nomadpy.faults.schedule import LENGTH_S, Step
from nomadpy.models.faults import (
    CUT_FROM,
    CUT_TO,
    POWER_CUT,
    SERVICE_KINDS,
    SPLIT,
    VOLUME_FULL,
    ServiceFaultSpec,
    groups_text,
    parse_endpoint,
    parse_groups,
    split_port,
)
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.units import SECOND

DEPLOY = "deploy"
DEFAULT_KINDS = ("slow", "loss", "dns", "reset", "cut", "freeze", "kill", DEPLOY)
"""In the order of a default run: the mildest first, because a run ends at the first fault without a recovery."""
KINDS = (*DEFAULT_KINDS, SPLIT, POWER_CUT, CUT_TO, CUT_FROM, VOLUME_FULL)
RANDOM_KINDS = ("slow", "loss", "reset", "cut", "freeze", "kill", SPLIT)
"""The default for a random schedule."""
_RANDOM_SPLITS = 3
FREEZE_S = 10.0
"""Longer than most timeouts, and shorter than the probes' own."""
OUTSIDE_CUT_S = 11.0
"""An outside dependency cannot be frozen, so only a long cut shows that its caller has no timeout."""
_STARTUP_S = 8.0
"""How long a dependency stays cut off after its caller is due to restart."""
_LONGEST_RESTART_S = 60.0

Round = tuple[Step, ...]


class PlannedFault(NamedTuple):
    """A fault whose `spec` has job IDs, and no duration yet. label, members: see `service` and `members` of Subject."""

    spec: ServiceFaultSpec
    service: Service
    caller: str = ""
    label: str = ""
    members: tuple[str, ...] = ()
    port: int = 0

    @property
    def subject(self) -> Subject:
        """What the findings need to know."""
        return Subject(
            "cut" if self.spec.fault in (CUT_TO, CUT_FROM) else self.spec.fault,
            self.label or self.service.name,
            self.service.replicas,
            self.caller,
            bool(self.spec.replica),
            self.members,
            self.port,
        )


def is_service_fault(name: str) -> bool:
    """Whether a fault's name starts with one of KINDS."""
    return name.partition("=")[0] in KINDS


def parse_service_fault(name: str) -> ServiceFaultSpec:
    """Parse KIND=[AMOUNT:][CALLER/]SERVICE[:PORT][#REPLICA]. Raises UsageError."""
    kind, _, target = name.partition("=")
    spec = faults.parse(f"kill={target}" if kind == DEPLOY else name, 0)
    if spec is None or (kind == DEPLOY and spec.caller):
        form = "SERVICE+SERVICE/SERVICE" if kind == SPLIT else "SERVICE"
        raise UsageError(
            f'"{name[:80]}" is not a valid fault. Write it as {_name(kind[:20], form)}'
        )
    return replace(spec, fault=kind)


def resolve(name: str, services: Services) -> PlannedFault:
    """Return the fault that a name stands for. Raises CliError."""
    spec = parse_service_fault(name)
    if spec.fault == SPLIT:
        return _resolve_split(spec, services)
    target, port = split_port(spec.job)
    # As on the servers, a link's target is a host if it has a dot or is not a service.
    if services.has(spec.job) or (spec.caller and ("." in target or not services.has(target))):
        target, port = spec.job, 0
    if spec.caller and ":" in target and not services.has(target):
        caller = services.find(spec.caller)
        spec = replace(spec, caller=caller.job.id)
        return PlannedFault(spec, caller, caller.name, label=spec.job, members=(caller.name,))
    service = services.find(target)
    spec = replace(spec, job=f"{service.job.id}:{port}" if port else service.job.id)
    if not spec.caller:
        return PlannedFault(spec, service, port=port)
    caller = services.find(spec.caller)
    return PlannedFault(replace(spec, caller=caller.job.id), service, caller.name, port=port)


def _resolve_split(spec: ServiceFaultSpec, services: Services) -> PlannedFault:
    groups = parse_groups(spec.job)
    members = {name: services.find(name) for group in groups for name, _ in group}
    jobs = [[(members[name].job.id, replica) for name, replica in group] for group in groups]
    return PlannedFault(
        replace(spec, job=groups_text(jobs)),
        next(iter(members.values())),
        label=spec.job,
        members=tuple(service.name for service in members.values()),
    )


def _random_splits(services: Services, entropy: Entropy) -> list[str]:
    """Return a few ways to divide the replicas into two groups."""
    members: list[tuple[str, str]] = []
    for service in services.by_name.values():
        replicas = map(str, range(service.replicas)) if _has_indexes(service) else [""]
        members += [(service.name, replica) for replica in replicas]
    if len(members) < 2:
        return []
    names = set()
    for _ in range(_RANDOM_SPLITS):
        members.sort(key=lambda _: entropy.uniform(0, 1))
        size = round(entropy.uniform(1, len(members) // 2))
        groups = sorted([sorted(members[:size]), sorted(members[size:])])
        names.add(_name(SPLIT, groups_text(groups)))
    return sorted(names)


def survey(services: Services, selected: Sequence[str], entropy: Entropy) -> list[Round]:
    """Return a round for each selected fault. A bare kind stands for every service, and no selection for DEFAULT_KINDS."""
    rounds: list[Round] = []
    for entry in dict.fromkeys(selected or DEFAULT_KINDS):
        if entry not in KINDS:
            rounds.append((_step(entry),))
            continue
        if entry == SPLIT:
            rounds += [(_step(name),) for name in _random_splits(services, entropy)]
            continue
        for service in services.by_name.values():
            if entry != DEPLOY or service.job.type in ("service", "system"):
                target = _one_replica(service, entropy) if entry == "kill" else service.name
                rounds.append((_step(_name(entry, target)),))
        if entry == "kill" and not selected:
            rounds += _starts_without_dependencies(services, entropy)
    return rounds


def _starts_without_dependencies(services: Services, entropy: Entropy) -> Iterator[Round]:
    """`depends_on` orders only a deployment. After a crash or a reboot, a service may start first."""
    for service in services.by_name.values():
        policies = (group.restart_policy for group in service.job.task_groups or ())
        delay_s = max((policy.delay or 0 for policy in policies if policy), default=0) / SECOND
        for dependency in filter(None, map(services.of_job, service.dependencies)):
            if dependency is not service and delay_s <= _LONGEST_RESTART_S:
                # Nodes add up to a quarter to the delay.
                length_s = round(1 + delay_s * 1.25 + _STARTUP_S)
                yield (
                    Step(f"cut={service.name}/{dependency.name}", 0, length_s, ""),
                    Step(f"kill={_one_replica(service, entropy)}", 1, 2, "", "default"),
                )


def _has_indexes(service: Service) -> bool:
    job = service.job
    return service.replicas > 1 and job.type == "service" and len(job.task_groups or ()) <= 1


def _one_replica(service: Service, entropy: Entropy) -> str:
    if not _has_indexes(service):
        return service.name
    return f"{service.name}#{int(entropy.uniform(0, service.replicas)) % service.replicas}"


def _name(kind: str, target: str) -> str:
    amount = SERVICE_KINDS[kind].example if kind in SERVICE_KINDS else ""
    return f"{kind}={amount}:{target}" if amount else f"{kind}={target}"


def _step(name: str) -> Step:
    kind, _, target = name.partition("=")
    length_s = LENGTH_S
    if kind == "freeze":
        length_s = FREEZE_S
    elif kind in ("cut", CUT_TO, CUT_FROM) and parse_endpoint(target.partition("/")[2]):
        length_s = OUTSIDE_CUT_S
    return Step(name, 0, length_s, "", "default")
