"""The steps of `chaos -explore` and `chaos -replay`: deploy a preview, explore it, and report."""

import asyncio
import contextlib
import dataclasses
import sys
from collections.abc import Mapping

from msgspec.structs import replace

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.settings import format_command
from nomadpy.chaos.application import DeployedApplication
from nomadpy.chaos.exploration import preparation, report
from nomadpy.chaos.exploration.explorer import Explorer
from nomadpy.chaos.exploration.trials import parse_spec
from nomadpy.chaos.preparation import Options
from nomadpy.chaos.services import Services
from nomadpy.cli.commands.chaos_options import options_of, write_file
from nomadpy.cli.commands.chaos_preview import temporary_preview
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.output import warn
from nomadpy.cli.core.terminal import wants_color
from nomadpy.cli.progress.chaos import show_exploration, watched_exploration
from nomadpy.cli.progress.stderr_tail import NewLogLines

_OTHER_RUNS = (
    "abort-if", "dry-run", "fault", "fault-start", "fault-stop", "rate", "require", "schedule", "seed", "stale",
    "traffic", "workload",
)  # fmt: skip


def run(call: Call, typed: Mapping[str, object]) -> int:
    """Explore, and return the exit code. typed: the flags of the command line, without the saved ones."""
    options = _options(call, typed)
    for flag in ("report", "junit"):
        write_file(call, flag, "", mode="a")
    with contextlib.ExitStack() as cleanup:
        if call.wants_data:
            cleanup.enter_context(contextlib.redirect_stdout(sys.stderr))
        services, redeploy = cleanup.enter_context(temporary_preview(call, options))

        def under_test(deployed: Services) -> DeployedApplication:
            tail = NewLogLines().tail
            application = DeployedApplication(deployed, tail, options.recovery_timeout_s)
            cleanup.enter_context(application.expecting_failures())
            return application

        explorer = preparation.new_explorer(
            options, under_test(services), lambda: under_test(redeploy())
        )
        with watched_exploration(explorer, color=wants_color(call.options, sys.stderr)):
            _explore(explorer)
    exploration = explorer.exploration

    def replay_command(spec: str) -> str:
        words = preparation.replay_words(spec, typed)
        command = format_command(call.client.settings, "chaos", words)
        return f"{command}  # Fill in each ..., which may be secret." if "..." in words else command

    try:
        if not (call.wants_data and call.formatted(report.as_json(exploration))):
            show_exploration(exploration, replay_command)
    finally:
        write_file(call, "report", report.html(exploration))
        write_file(call, "junit", report.junit(exploration))
    return report.judged(exploration)[0]


def _explore(explorer: Explorer) -> None:
    """Keep the results so far if the exploration ends early."""
    try:
        asyncio.run(explorer.run())
    except KeyboardInterrupt:
        explorer.exploration.error = "Interrupted."
    except CliError as error:
        if not explorer.exploration.attempts:
            raise
        explorer.exploration.error = str(error)


def _options(call: Call, typed: Mapping[str, object]) -> Options:
    given = call.options.given
    if call.operands:
        raise UsageError(
            "-explore and -replay test a preview of the project, so they take no stack name"
        )
    if call.options.on("explore") and "replay" in typed:
        raise UsageError("-explore and -replay are mutually exclusive")
    if conflicts := [flag for flag in _OTHER_RUNS if flag in typed]:
        raise UsageError(f"-{conflicts[0]} does not apply to -explore or -replay")
    if unused := [flag for flag in _OTHER_RUNS if given.pop(flag, None) is not None]:
        warn(f"An exploration does not use these saved options: {', '.join(unused)}")
    specs = [] if call.options.on("explore") else call.options.many("replay")
    if len(specs) > preparation.MAX_REPLAYS:
        raise UsageError(f"-replay is limited to {preparation.MAX_REPLAYS} failures")
    try:
        replays = list(dict.fromkeys(map(parse_spec, specs)))
    except ValueError as error:
        raise UsageError(str(error)) from error
    options = options_of(call)

    def seconds(flag: str, value_s: float, default_s: float) -> float:
        return value_s if flag in given else default_s

    timeout_s = seconds("timeout", options.template.timeout_s, preparation.TIMEOUT_S)
    return dataclasses.replace(
        options,
        template=replace(options.template, timeout_s=timeout_s),
        settle_s=seconds("settle", options.settle_s, preparation.SETTLE_S),
        verify_timeout_s=seconds(
            "verify-timeout", options.verify_timeout_s, preparation.PATIENCE_S
        ),
        recovery_timeout_s=seconds(
            "recovery-timeout", options.recovery_timeout_s, preparation.RECOVERY_S
        ),
        replays=replays,
        with_kills=call.options.on("with-kills"),
    )
