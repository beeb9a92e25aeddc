"""Prove that a state snapshot is usable, by starting a scratch server from it in another process."""

import json
import os
import subprocess
import sys
from collections.abc import Sequence
from typing import IO, Any

from nomadpy.version import ROOT

TIMEOUT_S = 3600
_CHILD = "import sys; sys.path.insert(0, sys.argv.pop(1)); from nomadpy.simulator.scratch_restore import main; main()"


def run_scratch_server(
    snapshot: IO[bytes],
    keyring_file: str = "",
    transit_keys: Sequence[bytes] = (),
    file_key: bytes = b"",
    password: str | None = None,
    earlier_passwords: Sequence[str] = (),
) -> dict[str, Any]:
    """Return the report of simulator/scratch_restore.py, or {"Error": ...}. `file_key` stands in for `keyring_file`.

    password: a recovery file's, which must be the one that the snapshot's volume and database backups use.
    A snapshot from before a key rotation has one of the `earlier_passwords` instead.
    """
    snapshot.flush()
    os.lseek(snapshot.fileno(), 0, os.SEEK_SET)
    try:
        done = subprocess.run(
            # -P: modules in the current directory must not see the decrypted snapshot.
            [sys.executable, "-P", "-c", _CHILD, str(ROOT), keyring_file],
            stdin=snapshot,
            env={
                **os.environ,
                "NOMADPY_BACKUP_PASSWORD": json.dumps(password),
                "NOMADPY_EARLIER_PASSWORDS": json.dumps(list(earlier_passwords)),
                "NOMADPY_FILE_KEY": file_key.hex(),
                "NOMADPY_TRANSIT_KEYS": " ".join(key.hex() for key in transit_keys),
            },
            capture_output=True,
            timeout=TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return {"Error": f"the scratch server did not finish within {TIMEOUT_S} seconds"}
    if done.returncode:
        last_line = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        reason = last_line or "it may have run out of memory"
        return {"Error": f"the scratch server exited with status {done.returncode}: {reason}"}
    report: dict[str, Any] = json.loads(done.stdout)
    return report
