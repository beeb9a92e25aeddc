"""The `volume resolve` command."""

import shlex

from nomadpy.api_client.errors import UsageError, if_interrupted
from nomadpy.api_client.monitoring import volume_conflicts
from nomadpy.api_client.views import view
from nomadpy.cli.commands.volume import find_volume
from nomadpy.cli.commands.volume_recovery import YES, confirm_loss
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import text
from nomadpy.cli.core.output import say
from nomadpy.models.nodes.host_volume import HostVolumeStub

_CHOICES = {
    "replica": {
        "newer": "Restart the jobs on the replica, and set the current files aside",
        "current": "Continue without the later writes, and set the replica aside",
    },
    "backup": {
        "newer": "Stop the jobs, set the current files aside for a day, and restart the jobs on the backup",
        "current": "Continue without the later writes, which stay in the backup until it expires",
    },
    "directory": {
        "current": "Restart the jobs on the current files, without the later writes",
    },
}
"""What each choice does, by where the newer data is."""
_KEEP_DIRECTORY = """
To keep every write, put the original directory back, or mount its disk.
Or stop the jobs, copy that directory again, and run the command below."""


@command(
    "volume resolve [options] <volume>",
    "Choose which data to keep after a host volume went back in time, or its directory was replaced by a copy. "
    "Until then, no task starts on it, and it is neither replicated nor backed up.\n\n"
    "Without -keep, this shows the conflict and the choices, and exits with 2 if there is one.",
    flags=(
        text(
            "keep",
            '"newer" for the replica or backup, or "current" for the files on the host.',
            "data",
        ),
        YES,
    ),
    operands=(1, 1),
    examples=("nomadpy volume resolve database", "nomadpy volume resolve -keep newer database"),
)
def resolve(call: Call) -> int:
    """Show or resolve a volume's conflict."""
    keep = call.options.text("keep")
    if keep not in ("", "newer", "current"):
        raise UsageError(f'Invalid -keep "{keep}". Use "newer" or "current".')
    volume = view(HostVolumeStub, find_volume(call.client, call.operand()))
    conflicts = volume_conflicts.conflicts_of(call.client, volume)
    if not conflicts:
        say(f'Volume "{volume.name}" has no conflict.')
        if keep:
            say(
                "Nothing was changed. `nomadpy volume copy list` shows what an earlier choice set aside."
            )
        return 0
    for row in conflicts:
        say(f'Volume "{row.name}" {row.conflict.describe()}.')
    sources = {row.conflict.newer.kind if row.conflict.newer else "directory" for row in conflicts}
    source = next(name for name in ("directory", "replica", "backup") if name in sources)
    if keep not in _CHOICES[source]:
        if keep:
            say(
                f"-keep {keep} is not possible here, because no replica or backup has those writes."
            )
        _show_choices(volume, source)
        return 2
    confirm_loss(call, f"{_CHOICES[source][keep]}?", [])
    with if_interrupted(
        "The servers finish a switch that has started. See `nomadpy volume status`."
    ):
        volume_conflicts.resolve(call.client, volume, keep)
    say(f"Kept the {keep} data. Tasks can start on it.")
    if source == "replica" or keep == "newer":
        say("To find the other copy, run `nomadpy volume copy list`.")
    return 0


def _show_choices(volume: HostVolumeStub, source: str) -> None:
    if source == "directory":
        say(_KEEP_DIRECTORY)
    scope = [] if volume.namespace == "default" else ["-namespace", volume.namespace]
    for keep, effect in _CHOICES[source].items():
        words = ["nomadpy", "volume", "resolve", *scope, "-keep", keep, volume.id[:8]]
        say(f"\n{effect}:\n  {shlex.join(words)}")
