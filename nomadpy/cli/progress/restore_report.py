"""Print what a restore has brought back, and from what time."""

from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.output import say, stamp, table
from nomadpy.restore.journal import Part
from nomadpy.runtime.printable import one_line


def print_parts(parts: list[Part]) -> None:
    """Print one row for each part."""
    rows = [
        [
            part.kind,
            part.namespace or "-",
            part.name,
            stamp(part.time_ns) if part.is_done and part.time_ns else "-",
            (part.note or "restored") if part.is_done else "FAILED",
        ]
        for part in parts
    ]
    say(f"\n{table('Part|Namespace|Name|Restored To|Status', rows)}\n")


def check_complete(parts: list[Part], heading: str) -> None:
    """Raise CliError with the reason for each part that failed."""
    if lines := [
        one_line(f"{part.kind} {part.namespace}/{part.name}: {part.error}")
        for part in parts
        if not part.is_done
    ]:
        raise CliError("\n  ".join([heading, *lines]))
