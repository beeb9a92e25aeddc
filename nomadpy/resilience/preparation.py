"""Turn the user's options into a run's settings, and check everything that can be checked before the first fault."""

from __future__ import annotations

import asyncio
import functools
import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from nomadpy.api_client.errors import ApiError, CliError, UsageError
from nomadpy.faults.chaos.abort_conditions import Condition
from nomadpy.faults.chaos.guardian import Fault
from nomadpy.faults.chaos.ledger import MAX_RUNNING, WRITE, CommandLedger, command_failure
from nomadpy.faults.chaos.objectives import Objective
from nomadpy.faults.chaos.outcome import Criteria
from nomadpy.faults.chaos.probe import MAX_OPEN, OTHER_HOST, Target, allow_files, ledger_request
from nomadpy.faults.chaos.run import Settings, not_answering
from nomadpy.faults.chaos.summary import NOT_INJECTED
from nomadpy.faults.chaos.verdict import STEADY
from nomadpy.faults.schedule import Step
from nomadpy.models.jobs.health import DEGRADED
from nomadpy.resilience.application import DeployedApplication
from nomadpy.resilience.health import is_fully_running, job_health, subject_of
from nomadpy.resilience.plan import DEPLOY, KINDS, Round, is_service_fault, resolve, survey
from nomadpy.resilience.probes import Probes, Request, is_request, parse_request
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SeededEntropy

MAX_REQUESTS = 500_000
MAX_PROBES = 20
BASELINE_S = 2.0
_USUAL_RECOVERY_S = 5.0


@dataclass(frozen=True, kw_only=True)
class Options:
    """The options of `nomadpy chaos`. template: the timeout, statuses and CAs of every probe.

    commands: the probe commands, by name. faults: the custom and node faults. selected: the faults to run in turn if
    there are no `steps`.
    """

    template: Target
    rate: float
    time_limit_s: float
    recovery_timeout_s: float
    verify_timeout_s: float
    requests: Sequence[Request] = ()
    commands: Mapping[str, str] = field(default_factory=dict)
    write: str = ""
    verify: str = ""
    faults: Mapping[str, Fault] = field(default_factory=dict)
    steps: Sequence[Step] = ()
    selected: Sequence[str] = ()
    seed: int = 0
    conditions: Sequence[Condition] = ()
    objectives: Sequence[Objective] = ()


@dataclass(frozen=True)
class Plan:
    """A run that is ready to start, and what the user should know about it."""

    settings: Settings
    notes: Sequence[str] = ()

    @property
    def estimate_s(self) -> float:
        """Roughly how long the run takes if the application recovers promptly."""
        rounds = (self.settings.steps, *self.settings.rounds)
        lengths = (
            max(step.end_s for step in steps) + _USUAL_RECOVERY_S for steps in rounds if steps
        )
        return max(self.settings.time_limit_s, sum(lengths))


def plan_probes(options: Options, watched: DeployedApplication | None = None) -> Plan:
    """Plan a run that has only the user's own probes. watched: the jobs that its node faults touch. Raises CliError."""
    if watched:
        for name in watched.health.observe(watched.services.client).unhealthy:
            del watched.services.by_name[name]
    targets = [
        replace(options.template, url=r.location, method=r.method, body=r.body)
        for r in options.requests
    ]
    return _checked(Plan(replace(_settings(options, targets, None, STEADY), application=watched)))


def plan_application(options: Options, application: DeployedApplication) -> Plan:
    """Plan a run on a stack or on jobs. Nothing changes, but its URLs are requested. Raises CliError."""
    services = application.services
    selected = [
        *options.selected,
        *(name for name in options.faults if name not in options.selected),
    ]
    rounds = [] if options.steps else survey(services, selected, SeededEntropy(str(options.seed)))
    names = (step.nemesis for steps in (options.steps, *rounds) for step in steps)
    application.faults = {
        name: resolve(name, services)
        for name in names
        if name not in options.faults and is_service_fault(name)
    }
    notes = _check_health(application)
    is_survey = not options.steps and all(name in KINDS for name in selected)
    _accepted(application, [tuple(options.steps)], None)
    rounds = _accepted(application, rounds, notes if is_survey else None)
    if not (rounds or options.steps):
        raise CliError("\n".join([*notes, "None of the faults applies."]), status=NOT_INJECTED)

    probes = application.probes = Probes(services, options.template)
    own = [probes.target(request) for request in options.requests]
    automatic = [t for t in probes.automatic() if t.name not in {target.name for target in own}]
    room = max(0, MAX_PROBES - len(own) - len(options.commands))
    notes += [
        *probes.notes,
        *(f"{t.name} is not probed: the limit is {MAX_PROBES}." for t in automatic[room:]),
    ]
    # A load balancer must have reached every replica several times.
    steady = STEADY * min(10, max(2, *(service.replicas for service in services.by_name.values())))
    settings = _settings(options, [*automatic[:room], *own], probes, steady)
    if not settings.probes:
        if probes.has_urls:
            raise CliError(
                "\n".join([*probes.notes, "Add a path that works, such as -probe /health."])
            )
        notes.append("There is no HTTP route or published port, so only job health is checked.")
    if any(fault.spec.fault in ("kill", DEPLOY) for fault in application.faults.values()):
        notes.append("kill and deploy discard whatever a container holds outside its volumes.")
    criteria = replace(
        settings.criteria,
        title=f"Resilience test of {services.title}",
        subjects={name: fault.subject for name, fault in application.faults.items()},
        is_survey=is_survey,
    )
    settings = replace(
        settings,
        application=application,
        criteria=criteria,
        rounds=tuple(rounds),
        time_limit_s=options.time_limit_s or BASELINE_S,
    )
    return _checked(Plan(settings, notes))


async def check_baseline(settings: Settings) -> None:
    """Raise CliError unless every probe works without faults."""
    for target in settings.targets:
        if target.command and (
            failure := await command_failure(target.command, target.timeout_s, quiet=False)
        ):
            raise CliError(
                f"{target.name}: {failure} before any fault was injected. It must exit with 0"
            )
    requests = [target for target in settings.targets if not target.command]
    # One request would miss a replica that is already broken, and the first fault would be blamed for it.
    count = settings.criteria.steady // 4 if settings.criteria.subjects else 1
    if problem := max(await asyncio.gather(*(not_answering(requests) for _ in range(count or 1)))):
        remedy = "Probe the final URL" if problem.endswith(OTHER_HOST) else "Start the service"
        raise CliError(
            f"{problem} before any fault was injected. {remedy}, or list its expected status codes with -expect"
        )
    if settings.ledger and (problem := await settings.ledger.obstacle()):
        raise CliError(
            f"{problem} before any fault was injected. -write must store $CHAOS_ID, and -verify "
            "must print only the stored IDs, one per line"
        )


def _settings(
    options: Options, requests: list[Target], probes: Probes | None, steady: int
) -> Settings:
    commands = [
        replace(options.template, label=name, command=line)
        for name, line in options.commands.items()
    ]
    targets: dict[str, Target] = {}
    for number, target in enumerate([*requests, *commands], 1):
        # Names omit the query and the body.
        name = f"{target.name} ({number})" if target.name in (*targets, WRITE) else target.name
        targets[name] = replace(target, label=name)
    services = {name: target.service for name, target in targets.items()}
    write, verify = (
        probes.target(parse_request(text)) if probes and is_request(text) else None
        for text in (options.write, options.verify)
    )
    ledger = CommandLedger(
        functools.partial(ledger_request, write) if write else options.write,
        functools.partial(ledger_request, verify) if verify else options.verify,
        first_id=SystemClock().now_ns() // 1000,
        timeout_s=options.template.timeout_s,
        verify_timeout_s=options.verify_timeout_s,
    )
    running = options.rate * options.template.timeout_s
    if running > MAX_RUNNING and (commands or (options.write and not write)):
        raise UsageError(
            f"Up to {running:.0f} copies of a command could run concurrently, but the limit is "
            f"{MAX_RUNNING}. Lower -rate or -timeout."
        )
    return Settings(
        targets=tuple(targets.values()),
        rate=options.rate,
        ledger=ledger if options.write else None,
        time_limit_s=options.time_limit_s,
        recovery_timeout_s=options.recovery_timeout_s,
        faults=options.faults,
        steps=tuple(options.steps),
        conditions=tuple(options.conditions),
        criteria=Criteria(
            # At a low rate, the full number would take minutes.
            steady=min(steady, max(3, math.ceil(options.rate * 20))),
            objectives=tuple(options.objectives),
            services=services | ({WRITE: write.service} if write else {}),
        ),
    )


def _check_health(application: DeployedApplication) -> list[str]:
    """Raise CliError for a service that does not work. Return notes about the problems that the test ignores."""
    client, notes = application.services.client, []
    for name, reason in application.health.observe(client).unhealthy.items():
        health = job_health(client, application.services.by_name[name])
        if health.state != DEGRADED or not is_fully_running(health):
            raise CliError(
                f"{name} is not healthy before any fault was injected: {reason}\nRun the test again once it is."
            )
        application.health.tolerated[name] = subject_of(health)
        notes.append(f"{name} is already degraded, which the test ignores: {reason}")
    return notes


def _accepted(
    application: DeployedApplication, rounds: list[Round], notes: list[str] | None
) -> list[Round]:
    """Return the rounds that the cluster accepts. With `notes`, leave out those that do not apply instead of raising."""
    accepted, omitted = [], dict[str, list[str]]()
    for steps in rounds:
        try:
            for step in steps:
                if step.nemesis in application.faults:
                    application.check(step.nemesis, step.end_s - step.start_s)
        except ApiError as error:
            if notes is None or error.code != 400:
                raise CliError(
                    f"{step.nemesis}: {error}\nNo faults were started.", status=NOT_INJECTED
                ) from error
            # Without the name of the fault, those with the same cause share a note.
            reason = re.sub(r"^cannot inject \w+ into \S+ ", "", str(error).partition(": ")[2])
            omitted.setdefault(reason, []).append(step.nemesis)
        else:
            accepted.append(steps)
    if notes is not None:
        notes += [f"Leaving out {', '.join(names)}: {reason}" for reason, names in omitted.items()]
    return accepted


def _checked(plan: Plan) -> Plan:
    settings, subjects = plan.settings, plan.settings.criteria.subjects
    if len(settings.targets) > MAX_PROBES:
        raise UsageError(f"Too many probes: {len(settings.targets)} (the limit is {MAX_PROBES})")
    length_s = plan.estimate_s if subjects else settings.time_limit_s
    if (requests := settings.rate * length_s * len(settings.probes)) > MAX_REQUESTS:
        raise UsageError(
            f"This run would send {requests:.0f} requests, but the limit is "
            f"{MAX_REQUESTS}. Lower -rate or -time-limit."
        )
    waiting = settings.rate * sum(target.timeout_s for target in settings.targets)
    if waiting > MAX_OPEN:
        raise UsageError(
            f"Up to {waiting:.0f} requests could be in flight, but the limit is {MAX_OPEN}. "
            "Lower -rate or -timeout."
        )
    try:
        allow_files(int(waiting) + (MAX_RUNNING if settings.ledger else 0))
    except ValueError as error:
        raise CliError(str(error)) from error
    names = list(dict.fromkeys(step.nemesis for step in settings.all_steps))
    for objective in settings.criteria.objectives:
        if not any(
            objective.applies_to(n, subjects[n].service if n in subjects else "") for n in names
        ):
            raise UsageError(
                f'-require "{objective.text}" matches no fault. The faults are: {", ".join(names) or "none"}'
            )
        if objective.metric != "recovery" and not settings.probes:
            raise UsageError(
                f'-require "{objective.text}" needs a probe. Add -probe or -probe-command.'
            )
    return plan
