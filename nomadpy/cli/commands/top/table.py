"""Pure functions that turn `top` metrics into sorted, filtered rows of jobs, allocations, tasks, or nodes."""

from typing import Any, NamedTuple

from nomadpy.cli.commands.top.figures import Sample, Use, given_to, given_to_tasks, had_by
from nomadpy.cli.core.output import short
from nomadpy.runtime.printable import size

VIEWS = ("jobs", "allocs", "tasks", "nodes")
ORDERS = ("cpu", "memory", "name")
_HEADERS = {
    "jobs": "Job|Namespace|Allocs",
    "allocs": "ID|Job|Group|Node",
    "tasks": "ID|Job|Group|Task|Node",
    "nodes": "ID|Name|Allocs|Status",
}
_USAGE_COLUMNS = "CPU|CPU %|Memory|Memory %"
_UNHEALTHY = ("failed", "failing", "blocked", "degraded")


class TopRow(NamedTuple):
    """One row: an object's labels and usage. `identity` holds its identifying fields for -json."""

    identity: str
    words: tuple[str, ...]
    use: Use
    health: str = ""
    """Set only for jobs. A hyphen means unknown."""


def rows_of(sample: Sample, view: str) -> list[TopRow]:
    """All rows of a view in no particular order."""
    if view == "nodes":
        return _nodes(sample)
    if view == "tasks":
        return [task for row in sample.allocs for task in _tasks(sample, row)]
    allocs = [_alloc(sample, row) for row in sample.allocs]
    if view == "allocs":
        return allocs
    # A job that is down has no running allocation, but must still be shown.
    jobs: dict[tuple[str, str], list[Use]] = {
        job: [] for job, state in sample.health.items() if state in _UNHEALTHY
    }
    for row, alloc in zip(sample.allocs, allocs, strict=True):
        jobs.setdefault((row["JobID"], row["Namespace"]), []).append(alloc.use)
    return [
        TopRow(
            name,
            (name, namespace, str(len(usages))),
            _sum(usages),
            sample.health.get((name, namespace), "-"),
        )
        for (name, namespace), usages in jobs.items()
    ]


def chosen(rows: list[TopRow], order: str, wanted: str = "") -> list[TopRow]:
    """Return the rows that contain a string, sorted by descending usage or ascending name."""
    kept = [row for row in rows if wanted.lower() in " ".join((*row.words, row.health)).lower()]
    by_name = sorted(kept, key=lambda row: (row.words[0], row.identity))
    if order == "cpu":
        return sorted(by_name, key=lambda row: -row.use.cpu_mhz)
    if order == "memory":
        return sorted(by_name, key=lambda row: -row.use.memory)
    return by_name


def header_of(view: str) -> str:
    """Return the header in the format that `output.table` expects."""
    return f"{_HEADERS[view]}|{_USAGE_COLUMNS}" + ("|Health" if view == "jobs" else "")


def cells(row: TopRow) -> tuple[str, ...]:
    """Format a row for display. Unknown values appear as a hyphen."""
    use = row.use
    return (
        *row.words,
        f"{use.cpu_mhz:.0f} MHz" if use.cpu_mhz >= 0 else "-",
        _share(use.cpu_mhz, use.cpu_given),
        size(use.memory) if use.memory >= 0 else "-",
        _share(use.memory, use.memory_given),
        *([row.health] if row.health else []),
    )


def as_json(row: TopRow, view: str) -> dict[str, Any]:
    """Format a row for -json and -t. Unknown values are null."""
    names = (name.replace(" ", "") for name in _HEADERS[view].split("|"))
    use = row.use
    return {
        **{
            name: int(word) if name == "Allocs" else word
            for name, word in zip(names, row.words, strict=True)
        },
        "ID": row.identity,
        "CPUMHz": round(use.cpu_mhz, 1) if use.cpu_mhz >= 0 else None,
        "CPUMHzGiven": use.cpu_given,
        "MemoryBytes": use.memory if use.memory >= 0 else None,
        "MemoryBytesGiven": use.memory_given,
        **({"Health": None if row.health == "-" else row.health} if row.health else {}),
    }


def summary(sample: Sample) -> str:
    """Summarize the cluster in one line."""
    total = _sum([row.use for row in _nodes(sample) if row.use.cpu_mhz >= 0])
    silent = f"; {len(sample.silent)} not responding" if sample.silent else ""
    return (
        f"{len(sample.nodes)} node{'' if len(sample.nodes) == 1 else 's'}{silent}, {len(sample.allocs)} running "
        f"allocation{'' if len(sample.allocs) == 1 else 's'}"
        f"  CPU {_share(total.cpu_mhz, total.cpu_given)} of {total.cpu_given / 1000:.1f} GHz"
        f"  memory {_share(total.memory, total.memory_given)} of {size(total.memory_given)}"
    )


def _nodes(sample: Sample) -> list[TopRow]:
    counts: dict[str, int] = {}
    for alloc in sample.allocs:
        counts[alloc["NodeID"]] = counts.get(alloc["NodeID"], 0) + 1
    rows = []
    for node in sample.nodes:
        identity = node["ID"]
        status = "no response" if identity in sample.silent else node["Status"]
        words = (short(identity), node["Name"], str(counts.get(identity, 0)), status)
        cpu, memory = had_by(node)
        use = sample.used.get(identity, Use())
        rows.append(TopRow(identity, words, use._replace(cpu_given=cpu, memory_given=memory)))
    return rows


def _alloc(sample: Sample, row: dict[str, Any]) -> TopRow:
    words = (short(row["ID"]), row["JobID"], row["TaskGroup"], row["NodeName"])
    cpu, memory = given_to(row)
    use = sample.used.get(row["ID"], Use())
    return TopRow(row["ID"], words, use._replace(cpu_given=cpu, memory_given=memory))


def _tasks(sample: Sample, row: dict[str, Any]) -> list[TopRow]:
    """Return an allocation's running tasks, or all of them if its client did not report any."""
    measured = sample.tasks.get(row["ID"])
    return [
        TopRow(
            row["ID"],
            (short(row["ID"]), row["JobID"], row["TaskGroup"], name, row["NodeName"]),
            (measured[name] if measured else Use())._replace(cpu_given=cpu, memory_given=memory),
        )
        for name, (cpu, memory) in sorted(given_to_tasks(row).items())
        if not measured or name in measured
    ]


def _sum(usages: list[Use]) -> Use:
    """Sum the known values. The result is unknown if all of them are."""
    known = [use for use in usages if use.cpu_mhz >= 0]
    return Use(
        sum(use.cpu_mhz for use in known) if known else -1,
        sum(use.memory for use in known) if known else -1,
        sum(use.cpu_given for use in usages),
        sum(use.memory_given for use in usages),
    )


def _share(used: float, allocated: float) -> str:
    return f"{100 * used / allocated:.0f}%" if used >= 0 and allocated else "-"
