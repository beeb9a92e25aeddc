"""The `backup` commands: one policy for the cluster's state, images, volumes and databases."""

from __future__ import annotations

import base64
import tempfile
from pathlib import Path

from nomadpy.api_client.errors import CliError
from nomadpy.backups import recovery_file
from nomadpy.backups.verification import run_scratch_server
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.output import age, pairs, say, warn
from nomadpy.runtime.errors import NomadError


@command(
    "backup verify <recovery file>",
    "Check that a recovery file still works. This downloads the newest state snapshot to this machine, and starts a "
    "scratch server from it. No cluster is contacted.",
    operands=(1, 1),
    general=False,
    examples=("nomadpy backup verify nomadpy-recovery.json",),
)
def verify(call: Call) -> int:
    """Verify a recovery file."""
    try:
        recovery = recovery_file.read(Path(call.operand()))
        newest = recovery_file.snapshots(recovery)[-1]
        with tempfile.TemporaryFile() as file:
            recovery_file.download(recovery, newest, file)
            report = run_scratch_server(file, file_key=base64.b64decode(recovery.keyring_key))
    except (NomadError, OSError, ValueError) as error:
        raise CliError(f"Verification failed: {error}") from error
    for need in recovery.also_needed:
        warn(f"Warning: {need}")
    if "Error" in report:
        raise CliError(f"Verification of {newest.key} failed: {report['Error']}")
    rows = [
        ("Cluster ID", recovery.cluster_id),
        ("Destination", recovery.storage.url),
        ("Newest snapshot", age(newest.saved_ms * 1_000_000)),
        ("Jobs", report["Jobs"]),
    ]
    say(f"{pairs(rows)}\n\nThe recovery file works.")
    return 0
