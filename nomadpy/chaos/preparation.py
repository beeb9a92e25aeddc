"""Turn the user's options into a run's settings, and check everything that can be checked before the first fault."""

import asyncio
import dataclasses
import functools
import math
import re
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from urllib.parse import urlsplit

from msgspec.structs import asdict, replace

from nomadpy.api_client.errors import ApiError, CliError, UsageError
from nomadpy.chaos.application import DeployedApplication
from nomadpy.chaos.busiest_paths import busiest_requests
from nomadpy.chaos.experiment.abort_conditions import Condition
from nomadpy.chaos.experiment.guardian import Fault
from nomadpy.chaos.experiment.invariant import Invariant
from nomadpy.chaos.experiment.landing_pages import LandingPages
from nomadpy.chaos.experiment.ledger import MAX_RUNNING, WRITE, CommandLedger, command_failure
from nomadpy.chaos.experiment.objectives import Objective
from nomadpy.chaos.experiment.outcome import Criteria
from nomadpy.chaos.experiment.probe import (
    MAX_OPEN,
    OTHER_HOST,
    UNEXPECTED_BODY,
    Target,
    allow_files,
    ledger_request,
)
from nomadpy.chaos.experiment.run import Settings, not_answering
from nomadpy.chaos.experiment.summary import NOT_INJECTED
from nomadpy.chaos.experiment.verdict import STEADY, TRAFFIC
from nomadpy.chaos.health import is_fully_running, job_health, subject_of
from nomadpy.chaos.plan import (
    DEPLOY,
    KINDS,
    RANDOM_KINDS,
    PlannedFault,
    Round,
    is_service_fault,
    resolve,
    survey,
)
from nomadpy.chaos.probes import Probes, Request, is_request, parse_request
from nomadpy.chaos.random_schedule import draw_schedule, schedule_text
from nomadpy.chaos.sandbox import check_commands, check_variables
from nomadpy.chaos.services import Services
from nomadpy.faults.schedule import Step
from nomadpy.feature_state.service_faults import would_mask
from nomadpy.models.faults import (
    INSTANT_KINDS,
    KILLING_KINDS,
    ServiceFault,
    StoredFault,
)
from nomadpy.models.jobs.health import DEGRADED
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SeededEntropy

MAX_REQUESTS = 500_000
MAX_PROBES = 20
BASELINE_S = 2.0
SETTLE_S = 30.0
TRAFFIC_TIMEOUT_S = 600.0
_USUAL_RECOVERY_S = 5.0
_BASELINE_PATIENCE_S = 10.0
"""Short, because an invariant that fails before the first fault is usually mistyped."""


@dataclass(frozen=True, kw_only=True)
class Options:
    """The options of `nomadpy chaos`. template: the timeout, statuses and CAs of every probe.

    commands: the probe commands, by name. faults: the custom and node faults. selected: the faults to run in turn if
    there are no `steps`. expected: each path, and a text that its response must contain. is_subset: whether the
    objectives were written for more faults than are selected.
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
    invariant: str = ""
    faults: Mapping[str, Fault] = field(default_factory=dict)
    steps: Sequence[Step] = ()
    selected: Sequence[str] = ()
    seed: int = 0
    conditions: Sequence[Condition] = ()
    objectives: Sequence[Objective] = ()
    settle_s: float = SETTLE_S
    traffic: str = ""
    expected: Sequence[tuple[str, str]] = ()
    is_subset: bool = False
    replays: Sequence[tuple[str, str]] = ()
    """The failures and calls that an exploration tries, instead of all."""
    with_kills: bool = False
    setup: str = ""

    @property
    def shell_commands(self) -> dict[str, str]:
        """The user's shell commands, by the flag that sets each one."""
        checks = {"-write": self.write, "-verify": self.verify, "-invariant": self.invariant}
        checks["-setup"] = self.setup
        commands = {flag: line for flag, line in checks.items() if not is_request(line)}
        commands["-traffic"] = self.traffic
        commands |= {f"-probe-command {name}": line for name, line in self.commands.items()}
        for name, fault in self.faults.items():
            commands[f"-fault-start {name}"] = fault.start
            commands[f"-fault-stop {name}"] = fault.stop
        return {flag: line for flag, line in commands.items() if line}

    def with_variables(self, variables: Mapping[str, str]) -> Options:
        """Return options whose shell commands get these environment variables."""
        exports = shlex.join(["export", *(f"{name}={value}" for name, value in variables.items())])

        def exported(line: str) -> str:
            return f"{exports}; {line}" if line and not is_request(line) else line

        return dataclasses.replace(
            self,
            write=exported(self.write),
            verify=exported(self.verify),
            invariant=exported(self.invariant),
            setup=exported(self.setup),
            traffic=exported(self.traffic),
            commands={name: exported(line) for name, line in self.commands.items()},
            faults={
                name: replace(fault, start=exported(fault.start), stop=exported(fault.stop))
                for name, fault in self.faults.items()
            },
        )


@dataclass(frozen=True)
class Plan:
    """A run that is ready to start, and what the user should know about it."""

    settings: Settings
    notes: Sequence[str] = ()
    replay: str = ""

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
    targets = [_target(request, options, None) for request in options.requests]
    return _checked(Plan(replace(_settings(options, targets, None, STEADY), application=watched)))


def plan_application(options: Options, application: DeployedApplication) -> Plan:
    """Plan a run on a stack or on jobs. Nothing changes, but its URLs are requested. Raises CliError."""
    services = application.services
    selected = [
        *options.selected,
        *(name for name in options.faults if name not in options.selected),
    ]
    is_random = bool(options.time_limit_s) and not options.steps
    if is_random and not selected:
        selected = list(RANDOM_KINDS)
    rounds = [] if options.steps else survey(services, selected, SeededEntropy(str(options.seed)))
    names = (step.nemesis for steps in (options.steps, *rounds) for step in steps)
    application.faults = {
        name: resolve(name, services)
        for name in names
        if name not in options.faults and is_service_fault(name)
    }
    notes = _check_health(application)
    is_survey = not options.steps and all(name in KINDS for name in selected)
    _check_overlaps(application, options.steps)
    _accepted(application, [tuple(options.steps)], None)
    rounds = _accepted(application, rounds, notes if is_survey else None)
    replay = ""
    if is_random:
        options = dataclasses.replace(options, steps=_draw_steps(options, application, rounds))
        rounds = []
        flag = f"-schedule {shlex.quote(schedule_text(options.steps))}"
        replay = f"To replay the faults of -seed {options.seed}, pass {flag}"
    if not (rounds or options.steps):
        raise CliError("\n".join([*notes, "None of the faults applies."]), status=NOT_INJECTED)
    notes += application.honor_durations(options.steps)

    options, probes, own = _own_probes(options, application)
    automatic = [t for t in probes.automatic() if t.name not in {target.name for target in own}]
    room = max(0, MAX_PROBES - len(own) - len(options.commands) - bool(options.traffic))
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
        notes.append(
            "There is no HTTP route or published port, so only job health is checked, and the test cannot pass. Add -probe-command, or -write and -verify."
        )
    if any(fault.spec.fault in ("kill", DEPLOY) for fault in application.faults.values()):
        notes.append("kill and deploy discard whatever a container holds outside its volumes.")
    criteria = replace(
        settings.criteria,
        title=f"Resilience test of {services.title}",
        subjects={name: fault.subject for name, fault in application.faults.items()},
        is_survey=is_survey,
        members=tuple(services.by_name),
        links=services.links(),
        outside_links=services.outside_links(),
    )
    settings = replace(
        settings,
        application=application,
        criteria=criteria,
        rounds=tuple(rounds),
        repair=application.repair if services.sandbox else None,
        time_limit_s=options.time_limit_s or BASELINE_S,
    )
    return _checked(Plan(settings, notes, replay), is_subset=options.is_subset)


def plan_requests(options: Options, application: DeployedApplication) -> Plan:
    """Plan only the requests and checks. The application's own URLs are used if the user gave no request. Raises CliError."""
    notes = _check_health(application)
    has_requests = bool(options.requests or options.commands or options.write)
    options, probes, targets = _own_probes(options, application)
    if not has_requests:
        targets = list({target.name: target for target in (*probes.automatic(), *targets)}.values())
        notes += probes.notes
    if len(targets) + len(options.commands) > MAX_PROBES:
        raise UsageError(
            f"Too many probes: {len(targets) + len(options.commands)} (the limit is {MAX_PROBES})"
        )
    return Plan(_settings(options, targets, probes, STEADY), notes)


def _own_probes(
    options: Options, application: DeployedApplication
) -> tuple[Options, Probes, list[Target]]:
    """Return the options with the application's addresses, and the user's probes or else those of the busiest paths."""
    services = application.services
    probes = application.probes = Probes(services, options.template)
    if services.sandbox:
        check_commands(options.shell_commands, services.sandbox)
        check_variables(options.shell_commands, probes.variables())
    options = options.with_variables(probes.variables())
    own = [probes.target(request) for request in options.requests]
    if probes.has_urls and not (own or options.commands or options.write or options.traffic):
        own = _busiest(services, probes)
    return options, probes, own


def _busiest(services: Services, probes: Probes) -> list[Target]:
    """Probe the busiest paths on a preview. Elsewhere only propose them, because a GET can have effects."""
    try:
        requests = busiest_requests(services)
    except CliError as error:
        probes.notes.append(f"Cannot propose probes from the ingress's traffic: {error}")
        return []
    if services.sandbox:
        return probes.working(requests)
    if flags := " ".join(f"-probe {request.service}{request.location}" for request in requests):
        probes.notes.append(f"If the busiest GET paths are safe to repeat, add: {flags}")
    return []


def _draw_steps(
    options: Options, application: DeployedApplication, rounds: list[Round]
) -> list[Step]:
    """Draw a schedule from the rounds' faults, and leave the application with only those that were drawn."""
    faults = application.faults
    rows = {name: _as_stored(f) for name, f in faults.items() if f.spec.fault != DEPLOY}

    def conflict(first: str, second: str) -> bool:
        # A deploy or a node fault runs alone, because it can take away another fault's target.
        if first not in rows or second not in rows:
            return True
        return would_mask(rows[first], rows[second]) or (
            rows[second].status.fault in INSTANT_KINDS
            and rows[second].status.job in rows[first].status.injected_jobs
        )

    names = [step.nemesis for steps in rounds for step in steps]
    steps = draw_schedule(options.seed, names, options.time_limit_s, conflict)
    application.faults = {s.nemesis: faults[s.nemesis] for s in steps if s.nemesis in faults}
    return steps


def _check_overlaps(application: DeployedApplication, steps: Sequence[Step]) -> None:
    """Raise CliError for faults that the servers accept one by one, but would reject together."""
    active: list[tuple[Step, StoredFault]] = []
    for step in steps:
        fault = application.faults.get(step.nemesis)
        if fault is None or fault.spec.fault == DEPLOY:
            continue
        row = _as_stored(fault)
        active = [(other, other_row) for other, other_row in active if other.end_s > step.start_s]
        for other, other_row in active:
            if would_mask(row, other_row):
                raise CliError(
                    f"{other.nemesis} and {step.nemesis} overlap, and act on the same processes or "
                    "packets. Change the schedule.\nNo faults were started.",
                    status=NOT_INJECTED,
                )
        if fault.spec.fault not in KILLING_KINDS or step.length == "given":
            active.append((step, row))


def _as_stored(fault: PlannedFault) -> StoredFault:
    status = ServiceFault(**asdict(fault.spec))
    if fault.port:
        status = replace(status, job=fault.service.job.id, port=fault.port)
    return StoredFault(status=status, replica=(status.replica, ""))


def without_effects(settings: Settings) -> Settings:
    """Return the settings with only the probes that a dry run may send."""
    reads = (t for t in settings.targets if not t.command and t.method in ("GET", "HEAD"))
    return replace(settings, targets=tuple(reads), ledger=None, invariant=None)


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
        if problem.endswith(UNEXPECTED_BODY):
            raise CliError(f"{problem} before any fault was injected. Check -expect-body")
        remedy = "Probe the final URL" if problem.endswith(OTHER_HOST) else "Start the service"
        if problem.endswith(("status 401", "status 403")):
            remedy = "Log in with -header or -cookie"
        elif settings.repair and not problem.endswith(OTHER_HOST):
            remedy = "If the preview needs an outside dependency, add -allow-outside"
        raise CliError(
            f"{problem} before any fault was injected. {remedy}, or list its expected status codes with -expect"
        )
    if settings.ledger and (problem := await settings.ledger.obstacle()):
        raise CliError(
            f"{problem} before any fault was injected. -write must store $CHAOS_ID, and -verify "
            "must print only the stored IDs, one per line"
        )
    if invariant := settings.invariant:
        patience_s = min(invariant.patience_s, _BASELINE_PATIENCE_S)
        if violation := await invariant.lasting_violation(patience_s):
            raise CliError(
                f"The invariant failed before any fault was injected ({violation}). Fix -invariant, or repair the data."
            )


def _target(request: Request, options: Options, probes: Probes | None) -> Target:
    if probes:
        return probes.target(request)
    return replace(options.template, url=request.location, method=request.method, body=request.body)


def _invariant(options: Options, probes: Probes | None) -> Invariant:
    request = None
    if is_request(options.invariant):
        target = _target(parse_request(options.invariant), options, probes)
        # -expect may accept errors, which here are violations.
        request = functools.partial(ledger_request, replace(target, statuses=frozenset()))
    return Invariant(
        request or options.invariant,
        timeout_s=options.template.timeout_s,
        patience_s=options.verify_timeout_s,
        takes_id="CHAOS_ID" in options.invariant,
    )


def _settings(
    options: Options, requests: list[Target], probes: Probes | None, steady: int
) -> Settings:
    commands = [
        replace(options.template, label=name, command=line)
        for name, line in options.commands.items()
    ]
    requests = _with_expected_bodies(requests, options.expected)
    targets: dict[str, Target] = {}
    for number, target in enumerate([*requests, *commands], 1):
        # Names omit the query and the body.
        name = f"{target.name} ({number})" if target.name in (*targets, WRITE) else target.name
        targets[name] = replace(target, label=name)
    if options.traffic:
        targets[TRAFFIC] = Target(
            url="", label=TRAFFIC, command=options.traffic, timeout_s=TRAFFIC_TIMEOUT_S
        )
    services = {name: target.service for name, target in targets.items()}
    write, verify = (
        _target(parse_request(text), options, probes) if is_request(text) else None
        for text in (options.write, options.verify)
    )
    ledger = CommandLedger(
        functools.partial(ledger_request, write, pages=LandingPages()) if write else options.write,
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
        invariant=_invariant(options, probes) if options.invariant else None,
        time_limit_s=options.time_limit_s,
        recovery_timeout_s=options.recovery_timeout_s,
        faults=options.faults,
        settle_s=options.settle_s,
        steps=tuple(options.steps),
        conditions=tuple(options.conditions),
        criteria=Criteria(
            # At a low rate, the full number would take minutes.
            steady=min(steady, max(3, math.ceil(options.rate * 20))),
            objectives=tuple(options.objectives),
            services=services | ({WRITE: write.service} if write else {}),
        ),
    )


def _with_expected_bodies(
    targets: list[Target], expected: Sequence[tuple[str, str]]
) -> list[Target]:
    paths = [urlsplit(target.url).path or "/" for target in targets]
    for path, _ in expected:
        if path not in paths:
            advice = "Leave out the query." if "?" in path else "Add a -probe for that path."
            raise UsageError(f'-expect-body "{path[:80]}" matches no probe. {advice}')
    return [
        replace(target, expected=tuple(text for path, text in expected if path == own_path))
        for target, own_path in zip(targets, paths, strict=True)
    ]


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
            reason = re.sub(r"^cannot inject \S+ into \S+ ", "", str(error).partition(": ")[2])
            omitted.setdefault(reason, []).append(step.nemesis)
        else:
            accepted.append(steps)
    if notes is not None:
        notes += [f"Leaving out {', '.join(names)}: {reason}" for reason, names in omitted.items()]
    return accepted


def _checked(plan: Plan, *, is_subset: bool = False) -> Plan:
    settings, subjects = plan.settings, plan.settings.criteria.subjects
    if len(settings.targets) > MAX_PROBES:
        raise UsageError(f"Too many probes: {len(settings.targets)} (the limit is {MAX_PROBES})")
    length_s = plan.estimate_s if subjects else settings.time_limit_s
    if (requests := settings.rate * length_s * len(settings.probes)) > MAX_REQUESTS:
        raise UsageError(
            f"This run would send {requests:.0f} requests, but the limit is "
            f"{MAX_REQUESTS}. Lower -rate or -time-limit."
        )
    waiting = settings.rate * sum(
        target.timeout_s for target in settings.targets if target.name != TRAFFIC
    )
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
    services = {name: subject.service for name, subject in subjects.items()}
    for objective in settings.criteria.objectives:
        has_fault = any(objective.applies_to(name, services.get(name, "")) for name in names)
        if not (has_fault or is_subset):
            raise UsageError(
                f'-require "{objective.text}" matches no fault. The faults are: {", ".join(names) or "none"}'
            )
        # The duration of -traffic is not a latency.
        measured = [
            name for name in settings.probes if name != TRAFFIC or objective.metric == "errors"
        ]
        if objective.metric != "recovery" and not measured:
            raise UsageError(
                f'-require "{objective.text}" needs a probe. Add -probe or -probe-command.'
            )
        if objective.metric != "recovery" and len(measured) < len(settings.probes):
            note = f'"{objective.text}" applies only to {", ".join(measured)}, because the duration of -traffic is not a latency.'
            plan = dataclasses.replace(plan, notes=[*plan.notes, note])
    return plan
