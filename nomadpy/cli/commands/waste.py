"""The `waste` command, which compares reserved with used resources."""

from typing import Any

from nomadpy.cli.commands.usage import SINCE_HELP, UNTIL, say_empty, warn_of_unreachable
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import text
from nomadpy.cli.core.output import say, section, stamp, table
from nomadpy.runtime.units import SECOND


@command(
    "waste [options]",
    "Compare the CPU and memory that jobs reserved with what they used, most waste first.\n\n"
    "Amounts are in GHz-hours and GiB-hours: a task that reserves 500 MHz for a day counts as 12 GHz-hours. "
    "Usage is an average, so check peaks with `nomadpy job usage` before you lower a reservation.",
    flags=(
        text("cpu-price", "The price of one GHz for one hour, in any currency.", "price"),
        text("job", "Show only this job.", "job"),
        JSON,
        text("memory-price", "The price of one GiB for one hour.", "price"),
        text("since", f"{SINCE_HELP} Defaults to 1d.", "time"),
        UNTIL,
    ),
    examples=(
        "nomadpy waste",
        "nomadpy waste -namespace '*' -since 7d -cpu-price 0.012 -memory-price 0.004",
    ),
)
def waste(call: Call) -> int:
    """Show the waste report."""
    flags = ("since", "until", "job", "cpu-price", "memory-price")
    query = {name.replace("-", "_"): call.options.text(name) or None for name in flags}
    report = call.client.get("/v1/usage/waste", query, doing="querying usage")
    warn_of_unreachable(report["Unreachable"])
    if call.formatted(report):
        return 0
    if not report["Jobs"]:
        say_empty(call, "No usage recorded in this period", report["Unreachable"])
        return 0
    amounts = "CPU Reserved|CPU Used|Memory Reserved|Memory Used"
    if report["Total"]["Cost"] is not None:
        amounts += "|Cost|Idle Cost"
    say(f"Usage from {stamp(report['Since'] * SECOND)} to {stamp(report['Until'] * SECOND)}")
    jobs = [[row["JobID"], row["Namespace"], *_cells(row)] for row in report["Jobs"]]
    section("Jobs", table(f"Job|Namespace|{amounts}", jobs))
    namespaces = [[row["Namespace"], *_cells(row)] for row in report["Namespaces"]]
    if len(namespaces) > 1:
        namespaces.append(["(total)", *_cells(report["Total"])])
    section("Namespaces", table(f"Namespace|{amounts}", namespaces))
    return 0


def _cells(row: dict[str, Any]) -> list[str]:
    cells = []
    for resource, unit, ratio in ((row["CPU"], "Hz-h", 1000), (row["Memory"], "iB-h", 1024)):
        reserved, used = resource["Reserved"], resource["Used"]
        amount = (
            f"{_amount(reserved * ratio)} M" if 0 < reserved < 0.1 else f"{_amount(reserved)} G"
        )
        cells += [amount + unit, f"{used / reserved:.0%}" if reserved else "-"]
    if row["Cost"] is not None:
        cells += [_amount(row["Cost"]), _amount(row["IdleCost"])]
    return cells


def _amount(value: float) -> str:
    """Format with two decimals, or up to six if the value would otherwise look like zero."""
    decimals = next((n for n in range(2, 6) if not 0 < value < 10 ** (1 - n)), 6)
    return f"{value:,.{decimals}f}"
