"""Fit an imported health check's start period or initial delay into the range that a job allows."""

from nomadpy.importers.source import Field
from nomadpy.jobspec.validation.service import MAX_CHECK_DELAY_S


def capped_delay_s(delay_s: float, check: Field) -> float:
    """The source formats have no such limit, so a longer delay is reported instead of rejected."""
    if delay_s > MAX_CHECK_DELAY_S:
        check.differs("the check's startup delay is shortened to the maximum of one year")
    return min(delay_s, MAX_CHECK_DELAY_S)
