"""The commands that manage a host volume's replica."""

import msgspec

from nomadpy.api_client import volume_replicas as replicas
from nomadpy.api_client.errors import UsageError
from nomadpy.api_client.monitoring.volume_operations import follow_operation, read_volume
from nomadpy.api_client.views import view
from nomadpy.cli.commands.volume import find_volume
from nomadpy.cli.commands.volume_recovery import YES, confirm_loss, source_rows
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, text
from nomadpy.cli.core.id_lookup import in_namespace
from nomadpy.cli.core.output import age, pairs, say, short, stamp, table, warn
from nomadpy.hcl.durations import duration_or_none
from nomadpy.models.nodes.host_volume import HostVolumeStub
from nomadpy.models.nodes.volume_replica import FAILOVER_COST, ReplicationPolicy
from nomadpy.runtime.printable import size
from nomadpy.runtime.units import duration_in_words


@command(
    "volume replica enable [options] <volume>",
    "Keep a copy of a host volume on another node, and wait for a fresh copy. The settings also apply to the "
    "other volumes that its jobs use. Those that you omit keep their values.",
    flags=(
        text("interval", "The time between copies, from 1m to 24h. Defaults to 5m.", "duration"),
        text(
            "failover-max-age",
            'Recover automatically from a replica up to this old when the node is lost, or "off". '
            + FAILOVER_COST,
            "duration",
        ),
        Flag("detach", "Do not wait for the copy."),
    ),
    operands=(1, 1),
    examples=(
        "nomadpy volume replica enable database",
        "nomadpy volume replica enable -interval 1m -failover-max-age 5m database",
    ),
)
def enable(call: Call) -> int:
    """Turn on or change replication."""
    client, volume = call.client, _volume(call)
    current = replicas.replication_status(client, volume).policy or ReplicationPolicy()
    policy = ReplicationPolicy(
        interval=_duration(call, "interval", current.interval),
        failover_max_age=_duration(call, "failover-max-age", current.failover_max_age),
    )
    status = replicas.set_replication(client, volume, policy)
    for name in status.volume_names:
        say(f'From now on, volume "{name}" is {replicas.describe_policy(policy)}.')
    if policy.failover_max_age:
        warn(FAILOVER_COST)
    if not call.options.on("detach"):
        status = replicas.wait_for_copy(client, volume, status)
        say(f"Copied to {status.node_name} ({size(status.size_bytes)}).")
    if status.interval > policy.interval:
        warn(
            f"Warning: the real interval is {duration_in_words(status.interval)}. {status.problem}. {status.remedy}"
        )
    return 0


@command(
    "volume replica disable [options] <volume>",
    "Stop replicating a host volume, and delete its replica with all of its generations.",
    flags=(YES,),
    operands=(1, 1),
    examples=("nomadpy volume replica disable cache",),
)
def disable(call: Call) -> int:
    """Turn off replication."""
    volume = _volume(call)
    if (status := replicas.replication_status(call.client, volume)).node_id:
        confirm_loss(
            call, f'Delete the replica of volume "{volume.name}" on {status.node_name}?', []
        )
    replicas.set_replication(call.client, volume, ReplicationPolicy(enabled=False))
    say(f'Volume "{volume.name}" is not replicated.')
    return 0


@command(
    "volume replica list [options] <volume>",
    "List the generations of a host volume's replica: the newest, and where space allows, an hourly and a daily one.",
    flags=(JSON, VERBOSE),
    operands=(1, 1),
    examples=("nomadpy volume replica list database",),
)
def list_generations(call: Call) -> int:
    """List a replica's generations."""
    status = replicas.replication_status(call.client, _volume(call), generations=True)
    if not call.formatted(msgspec.to_builtins(status)):
        rows = [
            [
                short(row.id, call.id_length),
                status.node_name,
                stamp(row.time),
                age(row.time),
                size(row.size_bytes),
            ]
            for row in status.generations
        ]
        reason = f". {status.problem}. {status.remedy}" if status.problem else ""
        say(table("ID|Node|Time|Copied|Size", rows) if rows else f"No replica{reason}")
    return 0


@command(
    "volume replica restore [options] <volume> <generation>",
    "Undo a mistake by going back to a generation from `volume replica list`. The volume's jobs restart on the "
    "replica's node, with their other volumes from the same moment. The current files are set aside.",
    flags=(YES,),
    operands=(2, 2),
    examples=("nomadpy volume replica restore database 4f2a9c1e",),
)
def restore(call: Call) -> int:
    """Go back to one of a replica's generations."""
    client = call.client
    volume = read_volume(client, find_volume(client, call.operand()))
    route, query = (
        f"/v1/volume/host/{volume['ID']}/restore",
        {**in_namespace(volume), "replica": call.operand(1)},
    )
    plan = client.get(route, query, doing="planning the restore")
    say(
        pairs(
            [
                ("Volume", volume["Name"]),
                *source_rows(plan),
                ("Jobs", ", ".join(plan["Jobs"]) or "none"),
            ]
        )
        + "\n"
    )
    for warning in plan["Warnings"]:
        warn(f"Warning: {warning}")
    confirm_loss(call, f"Restart its jobs on {plan['NodeName']} with that copy?", [])
    follow_operation(client, volume, client.put(route, None, query, doing="starting the restore"))
    say(
        f'Restored volume "{volume["Name"]}" on {plan["NodeName"]}. To find the files that it replaced, '
        "run `nomadpy volume copy list`. To go back to them, run `nomadpy volume copy restore`."
    )
    return 0


def _volume(call: Call) -> HostVolumeStub:
    return view(HostVolumeStub, find_volume(call.client, call.operand()))


def _duration(call: Call, flag: str, default_ns: int) -> int:
    if flag not in call.options.given:
        return default_ns
    value = call.options.text(flag)
    if (duration_ns := 0 if value == "off" else duration_or_none(value)) is None:
        raise UsageError(f'Invalid -{flag} "{value}". Use a duration such as 5m.')
    return duration_ns
