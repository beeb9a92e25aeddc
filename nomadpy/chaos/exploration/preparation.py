"""Prepare an exploration from the options of `chaos`, and spell the command that replays a finding."""

import dataclasses
import re
from collections.abc import Callable, Iterable, Mapping, Sequence

from msgspec.structs import replace

from nomadpy.api_client.errors import CliError
from nomadpy.chaos.application import DeployedApplication
from nomadpy.chaos.exploration.execution.preview import Preview
from nomadpy.chaos.exploration.explorer import Explorer
from nomadpy.chaos.exploration.requests import Request, requests_of
from nomadpy.chaos.exploration.scope import Scope
from nomadpy.chaos.preparation import Options, plan_requests
from nomadpy.chaos.probes import is_request, parse_request
from nomadpy.chaos.services import Services
from nomadpy.stacks.jobs import job_tasks

TIMEOUT_S = 10.0
SETTLE_S = 1.5
PATIENCE_S = 30.0
RECOVERY_S = 30.0
SETUP_S = 600.0
MAX_REPLAYS = 200

_EXTRA_HOST = re.compile(r"([^:=]+)[:=]\[?([^\]]+)\]?")
_REPLAYED_FLAGS = (
    "f", "setup", "write", "verify", "invariant", "probe", "probe-command", "expect", "expect-body", "header", "cookie",
    "allow-outside", "timeout", "settle", "verify-timeout", "recovery-timeout",
)  # fmt: skip
_MAY_BE_SECRET = re.compile(r"pass|secret|token|key|auth|://[^/ ]*@| -[pau]\s*\S", re.IGNORECASE)


def new_explorer(
    options: Options,
    application: DeployedApplication,
    redeploy: Callable[[], DeployedApplication],
) -> Explorer:
    """Return an explorer for a preview. redeploy: replaces it with an empty one. Raises CliError."""
    preview = Preview(application, _outside_names(application.services))

    def start_over() -> Scope:
        replacement = redeploy()
        preview.switch_to(replacement)
        return _plan(options, replacement)[0]

    scope, notes = _plan(options, application)
    if not (options.verify or options.invariant):
        notes.append("No data was checked. Add -write and -verify, or -invariant.")
    if not (options.with_kills or options.replays):
        notes.append("No caller was killed. Add -with-kills for that.")
    explorer = Explorer(scope, preview, start_over)
    explorer.exploration.notes += notes
    return explorer


def _plan(options: Options, application: DeployedApplication) -> tuple[Scope, list[str]]:
    """Return the scope with one deployment's addresses, and notes about it."""
    timeout_s = options.template.timeout_s
    # The exploration applies its own timeouts, one of which is a little longer. It sends requests at no fixed rate.
    template = replace(options.template, timeout_s=2 * timeout_s + 1)
    plan = plan_requests(dataclasses.replace(options, template=template, rate=0), application)
    requests = requests_of(plan.settings, options.write, template.headers)
    if not requests:
        raise CliError(
            "\n".join([*plan.notes, "There is no request to explore. Add -write or -probe."])
        )
    scope = Scope(
        requests=requests,
        settings=plan.settings,
        setup=_setup(options, application) if options.setup else None,
        replays=options.replays,
        with_kills=options.with_kills,
        timeout_s=timeout_s,
        settle_s=options.settle_s,
        patience_s=options.verify_timeout_s,
        time_limit_s=options.time_limit_s,
    )
    return scope, list(plan.notes)


def _setup(options: Options, application: DeployedApplication) -> Request:
    """Plan -setup like a probe, so that it gets the preview's addresses."""
    is_command = not is_request(options.setup)
    only_setup = dataclasses.replace(
        options,
        template=replace(options.template, timeout_s=SETUP_S),
        rate=0,
        requests=[] if is_command else [parse_request(options.setup)],
        commands={"-setup": options.setup} if is_command else {},
        write="",
        expected=(),
    )
    (request,) = requests_of(plan_requests(only_setup, application).settings, "")
    return request


def replay_words(spec: str, given: Mapping[str, object]) -> list[str]:
    """Return the arguments that replay a failure. given: the flags of the command line. A value that may be secret becomes `...`."""
    words = ["-replay", spec]
    for flag in _REPLAYED_FLAGS:
        for value in map(str, _values(given.get(flag))):
            is_secret = flag in ("header", "cookie") or _MAY_BE_SECRET.search(value)
            words += [f"-{flag}", "..." if is_secret else value]
    return words


def _values(given: object) -> Iterable[object]:
    if given is None:
        return ()
    return given if isinstance(given, Sequence) and not isinstance(given, str) else (given,)


def _outside_names(services: Services) -> dict[str, str]:
    names = dict(services.sandbox.outside_names) if services.sandbox else {}
    for service in services.by_name.values():
        for _, task in job_tasks(service.job):
            for entry in (task.config or {}).get("extra_hosts") or ():
                if match := _EXTRA_HOST.fullmatch(str(entry)):
                    names[match[2]] = match[1]
    return names
