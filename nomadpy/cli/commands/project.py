"""Docker Compose's everyday commands, as shortcuts to the `stack` commands for the project in the current directory."""

import contextlib
import functools
import os
from collections.abc import Mapping

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.routes.jobs import job_document
from nomadpy.cli.commands import stack_env, stack_releases, stack_run, stack_services, up
from nomadpy.cli.commands.ingress.traffic import stack_requests, stack_traffic
from nomadpy.cli.core.command import Call, Command
from nomadpy.cli.core.flags import Flag, parse, text
from nomadpy.importers.model import slug
from nomadpy.stacks.building.directory import current_project, current_stack
from nomadpy.stacks.jobs import stack_jobs

_NAME = text("name", "The stack, if it is not the one that a plain `up` deploys here.", "stack")
_NO_TTY = Flag("T", "The same as -t=false.")
_INTERACTIVE = Flag("it", "Accepted for Docker Compose. This is the default in a terminal.")
_SHORT_FLAGS = {"e": "env", "u": "user", "w": "workdir"}
_TAIL = text("tail", "The same as -n, or `all`.", "lines")


def _shortcut(
    name: str, target: Command, *extra: Flag, aliases: Mapping[str, str] | None = None
) -> Command:
    """Return a `stack` command without its first operand. aliases: Compose's names for its flags."""
    renamed, own = aliases or {}, {flag.name: flag for flag in (*target.flags, *extra, _NAME)}
    own |= {
        alias: own[flag]._replace(name=alias, help=f"An alias for -{flag}.")
        for alias, flag in renamed.items()
    }

    def run(call: Call) -> int:
        given = call.options.given
        for alias in renamed.keys() & given.keys():
            flag, value = renamed[alias], given.pop(alias)
            given[flag] = [*given.get(flag, ()), *value] if isinstance(value, list) else value
        if given.pop("T", False):
            given["t"] = False
        if (lines := given.pop("tail", "all")) != "all":
            given |= parse(target.flags, ["-n", lines])[0].given
        call.operands.insert(0, given.pop("name", "") or current_stack())
        return target.function(call)

    least, most = target.operands
    usage = target.usage.replace(" [<stack>]", "").replace(" <stack>", "")
    return target._replace(
        usage=usage.replace(target.name, name),
        help=f"Run `{target.name}` for the project in the current directory. {target.help}",
        flags=tuple(own.values()),
        operands=(max(least - 1, 0), most and most - 1),
        flags_end_after=target.flags_end_after and target.flags_end_after - 1,
        function=run,
        examples=tuple(
            line.replace(target.name, name).replace(" shop", "") for line in target.examples
        ),
    )


def _implied(*names: str) -> list[Flag]:
    return [Flag(name, "Accepted for Docker Compose. This is always the case.") for name in names]


ps = _shortcut("ps", stack_services.services, *_implied("a", "all"))
restart = _shortcut("restart", stack_services.restart, *_implied("no-deps"))
scale = _shortcut("scale", stack_services.scale, *_implied("no-deps"))
rollback = _shortcut("rollback", stack_releases.rollback)
outdated = _shortcut("outdated", stack_releases.outdated)
redeploy = _shortcut("redeploy", up.redeploy)
cp = _shortcut("cp", stack_services.cp)
open_ = _shortcut("open", stack_services.open_)
traffic = _shortcut("traffic", stack_traffic)
requests = _shortcut("requests", stack_requests, aliases={"follow": "f"})
env_list = _shortcut("env list", stack_env.list_)
env_set = _shortcut("env set", stack_env.set_)
env_unset = _shortcut("env unset", stack_env.unset)
_SHARED = {
    "logs": _shortcut(
        "logs", stack_services.logs, _TAIL, *_implied("t", "timestamps"), aliases={"follow": "f"}
    ),
    "exec": _shortcut("exec", stack_services.exec_, _NO_TTY, _INTERACTIVE, aliases=_SHORT_FLAGS),
    "run": _shortcut(
        "run",
        stack_run.run,
        _NO_TTY,
        _INTERACTIVE,
        *_implied("rm", "no-deps"),
        aliases=_SHORT_FLAGS,
    ),
}
"""These words are also Nomad's aliases."""


def choose(word: str, line: list[str], nomad: Command) -> Command:
    """Return the project's `logs`, `exec` or `run` if the line names one of its services, and otherwise Nomad's command."""
    if word == "stop":
        return nomad._replace(function=functools.partial(_stop, nomad))
    shortcut = _SHARED[word]
    if line in (["-h"], ["-help"], ["--help"]):
        return shortcut._replace(
            help=f"{shortcut.help}\n\nFor Nomad's `{word}`, see `nomadpy {nomad.name} -help`."
        )
    for command in (shortcut, nomad):
        try:
            call = command.parse(line)
        except UsageError:
            continue
        if call.options.text("name") or (
            command is shortcut
            and word == "logs"
            and not call.operands
            and not _has_operand(nomad, line)
        ):
            return shortcut
        is_file = (
            word == "run" and os.path.exists(call.operand()) and not os.path.isdir(call.operand())
        )
        if call.operands and not (is_file or call.options.text("job")) and _is_service(call, word):
            return shortcut
    return nomad


def _stop(nomad: Command, call: Call) -> int:
    """A service's name must not stop another job that starts with it."""
    services = set[str]()
    with contextlib.suppress(CliError):
        services = current_project()[1]
    for name in services.intersection(call.operands):
        if not job_document(call.client, name, optional=True):
            raise CliError(
                f'"{name}" is a service of this project. To stop it, run `nomadpy scale {name}=0`. For a job, use `nomadpy job stop`.'
            )
    return nomad.function(call)


def _has_operand(nomad: Command, line: list[str]) -> bool:
    """Nomad's -tail takes no value, so what follows it is an allocation, unless it looks like a number of lines."""
    with contextlib.suppress(UsageError):
        operands = nomad.parse(line).operands
        return any(not (word == "all" or (word.isdecimal() and len(word) < 6)) for word in operands)
    return False


def _is_service(call: Call, word: str) -> bool:
    name = call.operand()
    try:
        stack, services = current_project()
    except CliError as error:
        # A short ID prefix could select another application's allocation.
        if len(name) < 8 and not name.strip("0123456789abcdef"):
            raise CliError(f"{error}\nFor an allocation, use `nomadpy alloc {word}`.") from error
        return False
    job_id, is_deployed, is_job = slug(stack, name), False, False
    is_typo = False
    with contextlib.closing(call.client), contextlib.suppress(CliError):
        is_deployed = any(job.id == job_id for job in stack_jobs(call.client, stack))
        is_job = word != "run" and bool(job_document(call.client, name, optional=True))
        if services and word != "run" and name.lower().strip("0123456789abcdef-"):
            is_typo = not call.client.get("/v1/jobs", {"prefix": name})
    if is_job and is_deployed:
        raise CliError(
            f'"{name}" is both a service of stack "{stack}" and a job. Use `nomadpy stack {word}` or `nomadpy alloc {word}`.'
        )
    return not is_job and (is_deployed or name in services or is_typo)
