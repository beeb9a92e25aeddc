"""The result of a check."""

from collections import Counter
from collections.abc import Sequence
from typing import Literal, NamedTuple

from nomadpy.runtime.printable import one_line

Status = Literal["ok", "warn", "fail", "skip"]
MAX_LISTED = 10


class Finding(NamedTuple):
    """check: a stable name for scripts. fix: the next step, for every status but "ok".

    "fail" means that something is broken now, "warn" that a feature is unavailable or something is at risk, and "skip" that
    the check could not run.
    """

    check: str
    status: Status
    message: str
    fix: str = ""

    @property
    def is_problem(self) -> bool:
        """Whether the operator should act on it."""
        return self.status in ("warn", "fail")


NO_BACKUPS = Finding(
    "backups",
    "warn",
    "This server takes no scheduled snapshots",
    "Run `nomadpy backup enable s3://BUCKET/PREFIX`.",
)


def describe(findings: Sequence[Finding]) -> str:
    """Format one line per finding, with its fix below it. Only the first few of each check and status are listed."""
    width = max(len(finding.check) for finding in findings)
    lines = []
    totals = Counter(finding[:2] for finding in findings)
    seen: Counter[tuple[str, Status]] = Counter()
    for check, status, message, fix in findings:
        seen[check, status] += 1
        if seen[check, status] > MAX_LISTED:
            continue
        label = status if status == "ok" else status.upper()
        lines.append(f"{label:4}  {check:{width}}  {one_line(message)}")
        if fix:
            lines.append(f"{'':{width + 8}}{one_line(fix)}")
        if seen[check, status] == MAX_LISTED < totals[check, status]:
            omitted = totals[check, status] - MAX_LISTED
            lines.append(
                f"{label:4}  {check:{width}}  And {omitted} more. To list them, add -json."
            )
    return "\n".join(lines)
