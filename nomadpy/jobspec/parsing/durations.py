"""Durations in jobs, which follow the HCL rules in hcl/durations.py."""

from __future__ import annotations

from nomadpy.hcl.durations import (
    HOUR,
    MICROSECOND,
    MILLISECOND,
    MINUTE,
    NANOSECOND,
    format_duration,
    go_quote,
    parse_duration,
)
from nomadpy.runtime.units import SECOND

__all__ = [
    "HOUR",
    "MICROSECOND",
    "MILLISECOND",
    "MINUTE",
    "NANOSECOND",
    "SECOND",
    "format_duration",
    "go_quote",
    "parse_duration",
]
