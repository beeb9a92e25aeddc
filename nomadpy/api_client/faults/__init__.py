"""Describe faults, and inject them through the API."""

from nomadpy.api_client.faults.operations import (
    active,
    check,
    expect_failures,
    held_down,
    node_status,
    start,
    status,
    stop,
)
from nomadpy.api_client.faults.syntax import parse

__all__ = [
    "active",
    "check",
    "expect_failures",
    "held_down",
    "node_status",
    "parse",
    "start",
    "status",
    "stop",
]
