"""Deploy the temporary preview that `chaos` tests, and remove it afterward."""

import contextlib
import dataclasses
from collections.abc import Callable, Iterator
from typing import NamedTuple

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.settings import format_command
from nomadpy.chaos.preparation import Options
from nomadpy.chaos.sandbox import (
    NO_PREVIEW_DISKS,
    check_commands,
    has_preview_disks,
    new_sandbox,
)
from nomadpy.chaos.services import Services
from nomadpy.cli.commands.chaos_options import explores, service_faults
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.output import warn
from nomadpy.cli.progress.follow import INTERRUPTED
from nomadpy.importers.inputs import Sandbox
from nomadpy.local.application import application_files
from nomadpy.models.faults import POWER_CUT, VOLUME_FULL
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.units import SECOND
lazy from nomadpy.cli.commands.importing import sources_of
lazy from nomadpy.cli.commands.up import deploy_preview
lazy from nomadpy.stacks.building.previews import original_stack, preview_stack, remove_preview

PREVIEW_TTL_S = 4 * 3600
"""The servers delete a preview this long after its schedule, in case this command is killed."""


class TemporaryPreview(NamedTuple):
    """`redeploy` replaces it with an empty one and returns that one's services. It raises CliError."""

    services: Services
    redeploy: Callable[[], Services]


@contextlib.contextmanager
def temporary_preview(call: Call, options: Options) -> Iterator[TemporaryPreview]:
    """Keep a copy of the project deployed during the block. Raises CliError."""
    if call.options.on("dry-run"):
        raise UsageError("-dry-run cannot plan a -preview, which would have to be deployed first")
    if any(fault.own_timer for fault in options.faults.values()):
        raise UsageError("-preview takes no node faults, because they affect more than the copy")
    sources = sources_of(call, application_files(call.options.many("f")), "")
    sandbox = _sandbox(call, options)
    sources = dataclasses.replace(sources, sandbox=sandbox)
    branches: list[str] = []
    length_s = max([options.time_limit_s, *(step.end_s for step in options.steps)])

    def deploy() -> Services:
        branch = f"chaos-{SystemEntropy().uuid()[:8]}"
        stack = preview_stack(sources, branch)
        down = format_command(call.client.settings, "down", ["-v", "-preview", branch])
        warn(f"Deploying a preview. If this command is killed, remove it with: {down}")
        branches.append(branch)
        if deploy_preview(call, sources, branch, round(PREVIEW_TTL_S + length_s) * SECOND):
            raise CliError(
                "The preview did not deploy, so no faults were started. If it needs something outside the project, add -allow-outside."
            )
        return Services(call.client, stack, sandbox, original_stack(sources))

    def redeploy() -> Services:
        # The servers delete a preview's volumes later, so only a new name is certain to start with empty ones.
        remove_preview(call.client, preview_stack(sources, branches[-1]), branches[-1])
        branches.pop()
        return deploy()

    try:
        yield TemporaryPreview(deploy(), redeploy)
    except CliError as error:
        # The rollout's own message says that it continues.
        if error.status == INTERRUPTED:
            raise CliError("Interrupted.", status=INTERRUPTED) from error
        raise
    finally:
        for branch in branches:
            _remove(call, preview_stack(sources, branch), branch)


def _remove(call: Call, stack: str, branch: str) -> None:
    warn("Removing the preview.")
    try:
        remove_preview(call.client, stack, branch)
        warn(f'Preview "{stack}" is down.')
    except CliError as error:
        warn(f'{error}\nThe servers delete preview "{stack}" when it expires.')


def _sandbox(call: Call, options: Options) -> Sandbox:
    sandbox = new_sandbox(call.options.many("allow-outside"), SystemEntropy())
    check_commands(options.shell_commands, sandbox)
    names = [*service_faults(call), *(failure for failure, _ in options.replays)]
    sandbox.cuts_power = any(name.startswith(POWER_CUT) for name in names)
    sandbox.fills_disks = any(name.startswith(VOLUME_FULL) for name in names)
    if (sandbox.cuts_power or sandbox.fills_disks) and not has_preview_disks(call.client):
        raise CliError(f"Cannot cut off or fill a volume: {NO_PREVIEW_DISKS}.")
    if explores(call) and not options.replays:
        sandbox.fills_disks = has_preview_disks(call.client)
    return sandbox
