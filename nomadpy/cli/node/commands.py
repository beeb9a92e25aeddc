"""`node drain` and `node eligibility`: commands that change a node."""

from __future__ import annotations

import sys
from typing import Any

from nomadpy.cli.command import VERBOSE, Call, command
from nomadpy.cli.errors import CliError, UsageError
from nomadpy.cli.files.text_input import agreed
from nomadpy.cli.flags import Flag, many, text
from nomadpy.cli.lookup import find_node
from nomadpy.cli.node.drain_progress import follow_drain
from nomadpy.cli.node.status import self_node
from nomadpy.cli.output import parse_duration, say, short

_HOUR_NS = 3_600_000_000_000
_SELF = Flag("self", "The node of the agent that is asked.")


@command(
    "node eligibility [options] <node>",
    "Allow a node new work, or forbid it. What runs there stays.",
    flags=(Flag("enable", "Allow."), Flag("disable", "Forbid."), _SELF),
    operands=(0, 1),
    examples=("nomadpy node eligibility -disable 9d1f6a20",),
)
def eligibility(call: Call) -> int:
    """Change it."""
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
    "Move all work off a node (-enable), or end that (-disable). Follows until the node is empty.",
    flags=(
        Flag("enable", "Drain."),
        Flag("disable", "End the drain and make the node eligible."),
        text(
            "deadline",
            "After this time what is left is stopped by force; 1h without the flag.",
            "duration",
        ),
        Flag("detach", "Do not follow."),
        Flag("force", "Stop everything at once."),
        Flag("ignore-system", "Leave allocations of system jobs."),
        Flag("keep-ineligible", "With -disable: the node stays ineligible."),
        text("m", "A note kept with the drain.", "message"),
        many("meta", "key=value kept with the drain.", "key=value"),
        Flag("monitor", "Follow a drain that goes on."),
        Flag("no-deadline", "Wait without an end."),
        _SELF,
        Flag("yes", "Do not ask."),
        VERBOSE,
    ),
    operands=(0, 1),
    examples=(
        "nomadpy node drain -enable -deadline 30m 9d1f6a20",
        "nomadpy node drain -disable 9d1f6a20",
    ),
)
def drain(call: Call) -> int:
    """Drain and follow."""
    if call.options.on("monitor") and not call.options.on("enable"):
        return follow_drain(call, _node(call)["ID"])
    enable = _one_of(call, "enable", "disable")
    spec = _spec(call) if enable else None
    meta = dict(_pair(word) for word in call.options.many("meta"))
    if note := call.options.text("m"):
        meta["message"] = note
    node = _node(call)
    # Whoever shortened the id may mean another node. A script has nobody to ask.
    unsure = bool(call.operands) and call.operand() != node["ID"] and sys.stdin.isatty()
    if unsure and not call.options.on("yes"):
        verb = "enable" if enable else "disable"
        name = f"{node['ID']} ({node.get('Name', '')})"
        if not agreed(f"Are you sure you want to {verb} drain mode for node {name}?"):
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


def _spec(call: Call) -> dict[str, Any]:
    options = call.options
    chosen = [n for n in ("deadline", "force", "no-deadline") if options.given.get(n)]
    if len(chosen) > 1:
        raise UsageError(f"-{chosen[0]} and -{chosen[1]} exclude each other")
    deadline = _HOUR_NS
    if options.on("force"):
        deadline = -1
    elif options.on("no-deadline"):
        deadline = 0
    elif given := options.text("deadline"):
        parsed = parse_duration(given)
        if parsed is None or parsed <= 0:
            raise UsageError(f'The deadline "{given}" is not a duration such as 30m or 1h')
        deadline = parsed
    return {"Deadline": deadline, "IgnoreSystemJobs": options.on("ignore-system")}


def _node(call: Call) -> dict[str, Any]:
    if call.options.on("self"):
        if call.operands:
            raise UsageError("-self and a node exclude each other")
        return {"ID": self_node(call)}
    if not call.operands:
        raise UsageError("A node is needed, or -self")
    return find_node(call.client, call.operand())


def _one_of(call: Call, yes: str, no: str) -> bool:
    on, off = call.options.on(yes), call.options.on(no)
    if on == off:
        raise UsageError(f"Either -{yes} or -{no} is needed")
    return on


def _pair(word: str) -> tuple[str, str]:
    key, equals, value = word.partition("=")
    if not equals or not key:
        raise CliError(f'-meta "{word}" is not key=value')
    return key, value
