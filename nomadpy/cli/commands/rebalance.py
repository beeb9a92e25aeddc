"""The `rebalance` command, which proposes and applies allocation moves that improve cluster balance."""

from nomadpy.api_client.errors import UsageError
from nomadpy.api_client.settings import format_command
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, Options, number, text
from nomadpy.cli.core.output import say, section, short, table, warn


@command(
    "rebalance [options]",
    "Show which allocations should move to balance the cluster. Use -run to move them.\n\n"
    "Only stable, stateless allocations of service jobs are moved. Each move is a migration: "
    "the allocation is stopped, and the scheduler places a replacement.",
    flags=(
        Flag("run", "Apply the moves. Without this flag, the command is a dry run."),
        text(
            "goal",
            "The goal: pack (use fewer nodes), spread, or relieve (take work off nodes under pressure). "
            "Defaults to relieve if a node needs it, and otherwise to the scheduler's algorithm.",
            "goal",
        ),
        number("max-moves", "The maximum number of moves. Defaults to 10.", "num"),
        number("max-per-job", "The maximum number of moves per job. Defaults to 1.", "num"),
        text("job", "Move only this job's allocations.", "job"),
        JSON,
        VERBOSE,
    ),
    examples=("nomadpy rebalance", "nomadpy rebalance -run -max-moves 5"),
)
def rebalance(call: Call) -> int:
    """Rebalance allocations across nodes."""
    options = call.options
    goal = options.text("goal")
    if goal not in ("", "pack", "spread", "relieve"):
        raise UsageError(f'invalid value "{goal}" for flag -goal: use pack, spread or relieve')
    body = {
        "Goal": goal,
        "MaxMoves": _limit(options, "max-moves", 10),
        "MaxPerJob": _limit(options, "max-per-job", 1),
        "JobID": options.text("job"),
        "Namespace": call.client.settings.namespace if options.text("job") else "",
        "DryRun": not options.on("run"),
    }
    result = call.client.put("/v1/rebalance", body, doing="rebalancing")
    if call.formatted(result):
        return 0
    if warning := result.get("Warning"):
        warn(f"Warning: {warning}")
    moves = result["Moves"] or []
    if not moves:
        say(f"No moves would improve the cluster's balance (goal: {result['Goal']}).")
        return 0
    verb = "Moving" if options.on("run") else "Would move"
    noun = "allocation" if len(moves) == 1 else "allocations"
    say(f"{verb} {len(moves)} {noun} (goal: {result['Goal']}).")
    rows = [
        [short(move["AllocID"], call.id_length), move["Name"], move["FromNode"], move["ToNode"]]
        for move in moves
    ]
    section("Moves", table("Alloc|Name|From|To", rows))
    say("")
    before, after = result["ScoreBefore"], result["ScoreAfter"]
    digits = next(
        (digits for digits in range(3, 9) if round(before, digits) != round(after, digits)), 3
    )
    say(
        f"Nodes in use: {result['NodesUsedBefore']} -> {result['NodesUsedAfter']}; "
        f"{result['Goal']} score: {before:.{digits}f} -> {after:.{digits}f}"
    )
    if not options.on("run"):
        names = ("goal", "max-moves", "max-per-job", "job")
        flags = [f"-{name}={options.text(name)}" for name in names if name in options.given]
        hint = format_command(call.client.settings, "rebalance", ["-run", *flags])
        say(f"To apply these moves, run: {hint}")
    return 0


def _limit(options: Options, flag: str, default: int) -> int:
    value = options.number(flag)
    if value == 0:
        warn(f"Warning: -{flag}=0 selects the default of {default}. To move nothing, omit -run.")
    return value or default
