"""Export the member's measurements to Prometheus, and keep a day of them for the UI."""

from __future__ import annotations

import contextlib
import json
import time
from pathlib import Path

from .local import Json, write_file

SAMPLE_S = 30
_HISTORY = Path("/local/history.json")


def exposition(status: Json) -> str:
    """Return a member's status in Prometheus's text format."""
    gauges = {
        "primary": int(status.get("role") == "primary"),
        "problems": len(status["problems"]),
        "connections": status.get("connections"),
        "connection_limit": status.get("connection_limit"),
        "size_bytes": status.get("size_bytes"),
        "replication_lag_bytes": _lag_bytes(status),
        "archive_delay_seconds": status.get("archive_delay_s"),
        "last_backup_timestamp_seconds": status.get("last_backup_s"),
    }
    return "".join(
        f"# TYPE nomadpy_postgres_{name} gauge\nnomadpy_postgres_{name} {value}\n"
        for name, value in gauges.items()
        if value is not None
    )


def record(status: Json) -> None:
    """Add a sample of the primary. Each member keeps those from its own time in that role."""
    samples, now_s = [], int(time.time())
    with contextlib.suppress(FileNotFoundError, ValueError):
        samples = [row for row in json.loads(_HISTORY.read_text()) if row[0] > now_s - 86400]
    samples.append([now_s, status["connections"], status["size_bytes"], _lag_bytes(status)])
    write_file(_HISTORY, json.dumps(samples, separators=(",", ":")))


def _lag_bytes(status: Json) -> int | None:
    lags = (max(replica["lag_bytes"], 0) for replica in status.get("replicas", {}).values())
    return max(lags, default=None)
