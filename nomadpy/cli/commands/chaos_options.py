"""Translate the flags of `chaos`. Functions raise UsageError."""

import re

from msgspec.structs import replace

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.chaos import plan
from nomadpy.chaos.experiment.abort_conditions import parse_condition
from nomadpy.chaos.experiment.guardian import Fault
from nomadpy.chaos.experiment.objectives import parse_objective
from nomadpy.chaos.experiment.probe import Target
from nomadpy.chaos.preparation import SETTLE_S, Options
from nomadpy.chaos.probes import Request, is_request, parse_request, trusted_cas
from nomadpy.chaos.random_schedule import check_time_limit
from nomadpy.cli.commands.node.faults import FORMS, parse_fault
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.output import warn
from nomadpy.faults.schedule import GRACE_S, Step, parse_schedule, schedule, scheduled_names
from nomadpy.hcl.durations import duration_or_none
from nomadpy.models.faults import KINDS
from nomadpy.runtime.entropy import SystemEntropy

AFTER_LAST_S = 10.0
RANDOM_S = 60.0
RECOVERY_S = 60.0
LONGEST_WORKLOAD_S = 3600.0
MAX_RATE = 1000.0
MAX_COMMAND = 100_000
MAX_SEED = 10**9

_HEADER = re.compile(r"([\w.-]{1,100}):([ -~]{1,8000})", re.ASCII)
_NAMED = re.compile(r"([A-Za-z0-9][\w.-]{0,63}):\s+(.+)", re.ASCII | re.DOTALL)


def tests_application(call: Call) -> bool:
    """Whether the command is about a stack or jobs, and not only about the user's own URLs and commands."""
    options = call.options
    return bool(
        call.operands
        or options.on("preview")
        or explores(call)
        or options.many("f")
        or options.text("traffic")
        or options.given.keys().isdisjoint(("probe", "probe-command", "write", "verify"))
        or any(request.is_path for request in _requests(call))
        or any(request.is_path for request in _check_requests(call))
        or service_faults(call)
    )


def explores(call: Call) -> bool:
    """Whether the command fails single calls, instead of injecting faults that last."""
    return call.options.on("explore") or bool(call.options.many("replay"))


def service_faults(call: Call) -> list[str]:
    """Return the names of the requested service faults. A custom fault may be named like a kind."""
    custom = _by_name("fault-start", call.options.many("fault-start"))
    return [name for name in _requested(call) if plan.is_service_fault(name) and name not in custom]


def options_of(call: Call) -> Options:
    """Validate the flags without contacting the cluster."""
    options, is_application = call.options, tests_application(call)
    if not explores(call) and "CHAOS_ID" in options.text("invariant"):
        raise UsageError(
            "Only -explore sets $CHAOS_ID for -invariant. Use an invariant that checks all data."
        )
    faults = _faults(options.many("fault-start"), options.many("fault-stop"))
    faults |= _node_faults(call, faults)
    limit_s, written = _seconds(call, "time-limit", 0.0), options.text("schedule")
    has_node_faults = any(fault.own_timer for fault in faults.values())
    if is_application or has_node_faults or options.text("invariant"):
        recovery_s = RECOVERY_S
    else:
        recovery_s = 0.0 if limit_s and written else AFTER_LAST_S
    if is_application and not (written or explores(call)):
        _check_selection(call, faults)
    steps = _steps(call, faults, limit_s) if written or not is_application else []
    last_s = max((step.end_s for step in steps), default=0.0)
    if limit_s and last_s > limit_s:
        raise UsageError(
            f"The schedule ends at {last_s:g}s, which exceeds -time-limit {limit_s:g}s"
        )
    if not is_application:
        limit_s = limit_s or (last_s + AFTER_LAST_S if written else RANDOM_S)
    if options.text("workload") and max(limit_s, last_s) > LONGEST_WORKLOAD_S:
        raise UsageError("A run with -workload is limited to 1h. Lower -time-limit.")
    if options.on("stale") and not options.text("workload"):
        raise UsageError("-stale requires -workload")
    write, verify = options.text("write"), options.text("verify")
    needs_ledger = not (is_application or options.many("probe") or options.many("probe-command"))
    invariant = _command(call, "invariant")
    if (needs_ledger or write or verify) and not (write and verify):
        raise UsageError("-write and -verify must be used together")
    if options.text("verify-timeout") and not (verify or invariant):
        raise UsageError("-verify-timeout requires -write and -verify, or -invariant")
    _check_requests(call)
    if max(len(write), len(verify)) > MAX_COMMAND:
        raise UsageError(f"-write and -verify are limited to {MAX_COMMAND} characters")
    if is_request(write) and "$CHAOS_ID" not in write:
        raise UsageError(
            "-write must contain $CHAOS_ID. Use single quotes, so that your shell does not expand it."
        )
    try:
        conditions = [parse_condition(words) for words in options.many("abort-if")]
        objectives = [parse_objective(words) for words in options.many("require")]
    except ValueError as error:
        raise UsageError(str(error)) from error
    seed = options.number("seed")
    return Options(
        template=_template(call, plan.FREEZE_S + 5 if is_application else 5.0),
        rate=_rate(options.text("rate", "10")),
        time_limit_s=limit_s,
        recovery_timeout_s=_seconds(call, "recovery-timeout", recovery_s),
        verify_timeout_s=_seconds(call, "verify-timeout", 120.0),
        requests=_requests(call),
        commands=_by_name("probe-command", options.many("probe-command")),
        write=write,
        verify=verify,
        invariant=invariant,
        setup=_command(call, "setup"),
        faults=faults,
        steps=steps,
        selected=options.many("fault"),
        seed=_new_seed() if seed is None else seed,
        conditions=conditions,
        objectives=objectives,
        settle_s=_seconds(call, "settle", SETTLE_S),
        traffic=_command(call, "traffic"),
        expected=list(map(_expected_body, options.many("expect-body"))),
    )


def _template(call: Call, default_timeout_s: float) -> Target:
    target = Target(
        url="",
        timeout_s=_seconds(call, "timeout", default_timeout_s),
        statuses=_statuses(call.options.text("expect")),
        headers=_headers(call),
    )
    try:
        return replace(target, tls=trusted_cas(call.client.settings))
    except CliError as error:
        # The service under test may have nothing to do with the cluster.
        warn(f"{error}\nProbes trust only the system's CAs.")
        return target


def _headers(call: Call) -> tuple[tuple[str, str], ...]:
    """Errors omit the values, which are often credentials."""
    lines = call.options.many("header")
    if cookies := call.options.many("cookie"):
        if not all("=" in cookie for cookie in cookies):
            raise UsageError("Write each -cookie as NAME=VALUE")
        lines.append(f"Cookie: {'; '.join(cookies)}")
    headers: dict[str, str] = {}
    for line in lines:
        if (match := _HEADER.fullmatch(line.strip())) is None:
            raise UsageError(
                "Write each -header as 'NAME: VALUE'. Headers and cookies take up to 8,000 printable ASCII characters."
            )
        name = match[1].title()
        if name in ("Host", "Content-Length", "Transfer-Encoding"):
            raise UsageError(f"-header cannot set {name}, which follows from the probe")
        if name in headers:
            raise UsageError(f"The header {name} is specified more than once")
        headers[name] = match[2].strip()
    return tuple(headers.items())


def _expected_body(value: str) -> tuple[str, str]:
    path, _, text = value.partition(": ")
    if not (path.startswith("/") and text):
        raise UsageError("Write each -expect-body as '/PATH: TEXT'")
    return path, text


def _command(call: Call, flag: str) -> str:
    command = call.options.text(flag).strip()
    if flag in call.options.given and not 0 < len(command) <= MAX_COMMAND:
        raise UsageError(f"-{flag} must be a shell command of up to {MAX_COMMAND} characters")
    return command


def _check_requests(call: Call) -> list[Request]:
    """Return those of -write, -verify, -invariant and -setup that are requests."""
    texts = map(call.options.text, ("write", "verify", "invariant", "setup"))
    try:
        return [parse_request(text) for text in texts if is_request(text)]
    except ValueError as error:
        raise UsageError(str(error)) from error


def _requests(call: Call) -> list[Request]:
    try:
        return [parse_request(text) for text in dict.fromkeys(call.options.many("probe"))]
    except ValueError as error:
        raise UsageError(str(error)) from error


def _requested(call: Call) -> list[str]:
    listed, written = call.options.many("fault"), call.options.text("schedule")
    if listed and written:
        raise UsageError(
            "-fault and -schedule are mutually exclusive. Add the fault to the schedule instead."
        )
    return listed or scheduled_names(written)


def _check_selection(call: Call, faults: dict[str, Fault]) -> None:
    """Check the flags of a run that takes an application's faults in turn."""
    # An unset shell variable must not select every fault.
    if "schedule" in call.options.given:
        raise UsageError(
            "-schedule is empty. Write it as cut=db@5s+10s, or omit it to run every fault."
        )
    if "time-limit" in call.options.given:
        check_time_limit(_seconds(call, "time-limit", 0.0))
    if not all(fault.own_timer for fault in faults.values()):
        raise UsageError(
            "With a stack or a job, -fault-start requires -schedule. "
            "To run fewer faults, use -fault."
        )
    for name in service_faults(call):
        if name not in plan.KINDS:
            plan.parse_service_fault(name)


def _new_seed() -> int:
    return int(SystemEntropy().uniform(1, MAX_SEED))


def _faults(starts: list[str], stops: list[str]) -> dict[str, Fault]:
    begin, end = _by_name("fault-start", starts), _by_name("fault-stop", stops)
    if unmatched := sorted(set(end) - set(begin)):
        raise UsageError(f"-fault-stop {unmatched[0]} has no matching -fault-start")
    return {name: Fault(name, line, end.get(name, "")) for name, line in begin.items()}


def _node_faults(call: Call, custom: dict[str, Fault]) -> dict[str, Fault]:
    """Return the built-in node faults. Their commands are filled in once the servers are known."""
    names = [name for name in _requested(call) if not plan.is_service_fault(name)]
    for name in names:
        is_requested = (
            call.options.many("fault") or "=" in name or (name in KINDS and name not in custom)
        )
        if is_requested and not parse_fault(name):
            raise UsageError(
                f'Unknown fault "{name[:80]}". The service faults are {", ".join(plan.KINDS)}. '
                f"The node faults are {FORMS}"
            )
    return {name: Fault(name, "", own_timer=True) for name in names if parse_fault(name)}


def _by_name(flag: str, values: list[str]) -> dict[str, str]:
    by_name: dict[str, str] = {}
    for value in values:
        match = _NAMED.fullmatch(value.strip())
        if match is None:
            raise UsageError(
                f"-{flag} \"{value[:80]}\" has no name. Write it as -{flag} 'NAME: COMMAND'"
            )
        if match[1] in by_name:
            raise UsageError(f"-{flag} {match[1]} is specified more than once")
        if len(match[2]) > MAX_COMMAND:
            raise UsageError(f"-{flag} {match[1]} is longer than {MAX_COMMAND} characters")
        by_name[match[1]] = match[2]
    return by_name


def _steps(call: Call, faults: dict[str, Fault], limit_s: float) -> list[Step]:
    written, seed = call.options.text("schedule"), call.options.number("seed")
    if written and seed is not None:
        raise UsageError("-schedule and -seed are mutually exclusive")
    if written:
        return _written_steps(written, faults, service_faults(call))
    if not faults:
        return []
    if seed is None:
        seed = _new_seed()
        warn(f"Using a random fault schedule. To repeat this run, pass -seed {seed}")
    steps = schedule(seed, sorted(faults), limit_s or RANDOM_S)
    if not steps:
        raise UsageError(f"-time-limit is too short: the first fault starts after {GRACE_S:g}s")
    return steps


def _written_steps(written: str, faults: dict[str, Fault], on_services: list[str]) -> list[Step]:
    try:
        steps = parse_schedule(written, [*faults, *on_services])
    except ValueError as error:
        raise UsageError(f"-schedule: {error}") from error
    for step in steps:
        fault = faults.get(step.nemesis)
        if fault is None:
            plan.parse_service_fault(step.nemesis)
        if step.length == "done" and (fault is None or fault.own_timer):
            raise UsageError(
                f"-schedule: +done applies only to custom faults, not to {step.nemesis[:80]}"
            )
    return steps


def _rate(words: str) -> float:
    try:
        rate = float(words)
    except ValueError:
        rate = 0.0
    if not 0.01 <= rate <= MAX_RATE:
        raise UsageError(f'-rate must be a number from 0.01 to {MAX_RATE:g}, not "{words}"')
    return rate


def _seconds(call: Call, name: str, default: float) -> float:
    words = call.options.text(name)
    if not words:
        return default
    ns = duration_or_none(words)
    if ns is None or not 0 < ns <= 86400 * 10**9:
        raise UsageError(f'-{name} must be a duration such as 10s (at most 24h), not "{words}"')
    return ns / 1e9


def _statuses(words: str) -> frozenset[int]:
    if not words:
        return frozenset()
    codes = [word.strip() for word in words.split(",")]
    if not all(re.fullmatch(r"[1-5]\d\d", word, re.ASCII) for word in codes):
        raise UsageError(f'-expect must be a list of status codes such as 200,204, not "{words}"')
    return frozenset(map(int, codes))


def write_file(call: Call, flag: str, content: str, mode: str = "w") -> None:
    """Write to the path that a flag names, if it is set."""
    if path := call.options.text(flag):
        try:
            with open(path, mode, encoding="utf-8", errors="replace") as file:
                file.write(content)
        except OSError as error:
            raise UsageError(
                f'Cannot write -{flag} "{path}": {error.strerror}. Check the directory and its permissions.'
            ) from error
