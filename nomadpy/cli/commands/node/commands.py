"""The `node drain` and `node eligibility` commands."""

import sys
from typing import Any

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.commands.node.drain_progress import follow_drain
from nomadpy.cli.commands.node.status import self_node
from nomadpy.cli.core.command import VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, many, text
from nomadpy.cli.core.id_lookup import find_node
from nomadpy.cli.core.output import agreed, say, short, warn
from nomadpy.hcl.durations import duration_or_none
lazy from nomadpy.api_client.monitoring.volume_operations import move_volumes
lazy from nomadpy.api_client.routes.drain_volumes import volume_warnings

_HOUR_NS = 3_600_000_000_000
_SELF = Flag("self", "Use the node of the agent at -address.")


@command(
    "node eligibility [options] <node>",
    "Enable or disable scheduling on a node. Running allocations are not affected.",
    flags=(
        Flag("enable", "Mark the node as eligible for new allocations."),
        Flag("disable", "Mark the node as ineligible for new allocations."),
        _SELF,
    ),
    operands=(0, 1),
    examples=("nomadpy node eligibility -disable 9d1f6a20",),
)
def eligibility(call: Call) -> int:
    """Enable or disable scheduling on a node."""
    enable = _one_of(call, "enable", "disable")
    node = _node(call)
    word = "eligible" if enable else "ineligible"
    body = {"NodeID": node["ID"], "Eligibility": word}
    call.client.put(
        f"/v1/node/{node['ID']}/eligibility", body, doing="updating scheduling eligibility"
    )
    say(f'Node "{short(node["ID"])}" scheduling eligibility set: {word}')
    return 0


@command(
    "node drain [options] <node>",
    "Start (-enable) or cancel (-disable) a node drain. A drain migrates all allocations off the node. "
    "By default, the command monitors the drain until it finishes.",
    flags=(
        Flag("enable", "Start draining the node."),
        Flag("disable", "Cancel the drain and mark the node as eligible."),
        text(
            "deadline",
            "How long to wait before force-stopping the remaining allocations. Defaults to 1h.",
            "duration",
        ),
        Flag("detach", "Exit immediately instead of monitoring the drain."),
        Flag("force", "Stop all allocations immediately."),
        Flag("ignore-system", "Leave system job allocations running."),
        Flag("keep-ineligible", "With -disable, keep the node ineligible."),
        text("m", "A message to store with the drain.", "message"),
        many("meta", "Metadata to store with the drain, as key=value.", "key=value"),
        Flag("monitor", "Monitor a drain that is already in progress."),
        Flag(
            "move-volumes",
            "Move the node's dynamic host volumes and their jobs first. The drain starts once all have moved.",
        ),
        Flag("no-deadline", "Wait indefinitely for allocations to migrate."),
        _SELF,
        Flag("yes", "Skip the confirmation prompt."),
        VERBOSE,
    ),
    operands=(0, 1),
    examples=(
        "nomadpy node drain -enable -deadline 30m 9d1f6a20",
        "nomadpy node drain -disable 9d1f6a20",
    ),
)
def drain(call: Call) -> int:
    """Migrate all allocations off a node."""
    if call.options.on("monitor") and not call.options.on("enable"):
        return follow_drain(call, _node(call)["ID"])
    enable = _one_of(call, "enable", "disable")
    if call.options.on("move-volumes") and not enable:
        raise UsageError("-move-volumes requires -enable")
    spec = _spec(call) if enable else None
    meta = dict(_pair(word) for word in call.options.many("meta"))
    if note := call.options.text("m"):
        meta["message"] = note
    node = _node(call)
    # An ID prefix may match a different node than the user intended. Scripts cannot be prompted.
    needs_confirmation = bool(call.operands) and call.operand() != node["ID"] and sys.stdin.isatty()
    if needs_confirmation and not call.options.on("yes"):
        verb = "enable" if enable else "disable"
        name = f"{node['ID']} ({node.get('Name', '')})"
        if not agreed(f"Are you sure you want to {verb} drain mode for node {name}?"):
            say("Canceling drain toggle")
            return 0
    if enable and not _prepare_volumes(call, node["ID"], may_prompt=needs_confirmation):
        say("Canceling drain toggle")
        return 0
    body: dict[str, Any] = {
        "NodeID": node["ID"],
        "DrainSpec": spec,
        "MarkEligible": not enable and not call.options.on("keep-ineligible"),
        "Meta": meta,
    }
    call.client.put(f"/v1/node/{node['ID']}/drain", body, doing="updating drain specification")
    if not enable:
        say(f'Node "{node["ID"]}" drain strategy unset')
        return 0
    say(f'Node "{node["ID"]}" drain strategy set')
    return 0 if call.options.on("detach") else follow_drain(call, node["ID"])


def _prepare_volumes(call: Call, node_id: str, *, may_prompt: bool) -> bool:
    """Move the node's volumes or warn about them, and return whether to start the drain."""
    is_moving = call.options.on("move-volumes")
    if is_moving:
        move_volumes(call.client, node_id)
    if not (warnings := volume_warnings(call.client, node_id)):
        return True
    warn("Warning: the drain stops these jobs on this node, but their data stays here:")
    for warning in warnings:
        warn(f"  {warning}")
    warn(
        "They stay down until the node is eligible again, unless another node has a volume that they can use."
    )
    if not is_moving:
        warn("To move dynamic host volumes along with their jobs, add -move-volumes.")
    if not may_prompt or call.options.on("yes"):
        return True
    if not is_moving and agreed("Move the volumes first?"):
        move_volumes(call.client, node_id)
        if not volume_warnings(call.client, node_id):
            return True
    return agreed("Drain the node and leave volumes behind?")


def _spec(call: Call) -> dict[str, Any]:
    options = call.options
    chosen = [n for n in ("deadline", "force", "no-deadline") if options.given.get(n)]
    if len(chosen) > 1:
        raise UsageError(f"-{chosen[0]} and -{chosen[1]} are mutually exclusive")
    deadline = _HOUR_NS
    if options.on("force"):
        deadline = -1
    elif options.on("no-deadline"):
        deadline = 0
    elif value := options.text("deadline"):
        parsed = duration_or_none(value)
        if parsed is None or parsed <= 0:
            raise UsageError(f'-deadline must be a duration such as 30m or 1h, not "{value}"')
        deadline = parsed
    return {"Deadline": deadline, "IgnoreSystemJobs": options.on("ignore-system")}


def _node(call: Call) -> dict[str, Any]:
    if call.options.on("self"):
        if call.operands:
            raise UsageError("Specify a node or -self, not both")
        return {"ID": self_node(call)}
    if not call.operands:
        raise UsageError("Specify a node or -self")
    return find_node(call.client, call.operand())


def _one_of(call: Call, yes: str, no: str) -> bool:
    on, off = call.options.on(yes), call.options.on(no)
    if on == off:
        raise UsageError(f"Specify either -{yes} or -{no}")
    return on


def _pair(word: str) -> tuple[str, str]:
    key, equals, value = word.partition("=")
    if not equals or not key:
        raise CliError(f'-meta must be key=value, not "{word}"')
    return key, value
