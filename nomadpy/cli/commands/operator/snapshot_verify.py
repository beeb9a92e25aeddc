"""`operator snapshot verify` and `keygen`."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from typing import IO, Any

from nomadpy.api_client.errors import CliError
from nomadpy.backups.encryption import generate_key
from nomadpy.cli.commands.operator.snapshot import source_of
from nomadpy.cli.commands.operator.snapshot_source import SOURCE_FLAGS, SOURCE_HELP
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import text
from nomadpy.cli.core.output import pairs, say
from nomadpy.config.keyring import KeyringSettings, keyring_settings
from nomadpy.runtime.errors import ConfigError
from nomadpy.version import ROOT

TIMEOUT_S = 3600
_CHILD = "import sys; sys.path.insert(0, sys.argv.pop(1)); from nomadpy.simulator.scratch_restore import main; main()"


@command(
    "operator snapshot verify [options] <snapshot>",
    "Prove that a snapshot is usable. A scratch server starts from it in a separate process, without network access or\n"
    "tasks. It must elect itself, decrypt the keyring and every variable, sign a certificate with the CA, and accept a\n"
    f"write. No cluster is contacted.\n\n{SOURCE_HELP}",
    flags=(
        *SOURCE_FLAGS,
        text(
            "keyring-file", 'The key of the cluster\'s keyring "file" block, if it has one.', "path"
        ),
        JSON,
    ),
    operands=(1, 1),
    general=False,
    examples=(
        "nomadpy operator snapshot verify monday.snap",
        "nomadpy operator snapshot verify -config /etc/nomadpy s3://backups/nomad-snapshot/",
    ),
)
def verify(call: Call) -> int:
    """Verify that a snapshot can be restored."""
    source = source_of(call)
    settings = keyring_settings(source.config)
    keyring_file = call.options.text("keyring-file") or settings.file
    transit_keys = _transit_keys(settings)
    with source.open() as file:
        report = _run_scratch_server(file, keyring_file, transit_keys)
    if "Error" in report:
        raise CliError(f"Verification of {source.location} failed: {report['Error']}")
    if call.formatted({"Snapshot": source.location, "Encrypted": source.is_encrypted, **report}):
        return 0
    ca = report["CAExpiry"]
    rows = [
        ("Snapshot", source.location),
        ("Created", report["Created"]),
        ("Cluster ID", report["ClusterID"]),
        ("Log Format", report["LogFormat"]),
        ("Jobs", report["Jobs"]),
        ("Nodes", report["Nodes"]),
        ("Root Keys", f"{report['RootKeys']} decrypted"),
        ("Variables", f"{report['Variables']} decrypted"),
        ("KV Entries", f"{report['KVEntries']} decrypted"),
        ("CA", f"decrypted, expires {ca}" if ca else "none (certificates are issued manually)"),
    ]
    say(f"{pairs(rows)}\n\nThe snapshot is usable.")
    return 0


@command(
    "operator snapshot keygen <file>",
    "Create the key file that encrypts S3 backups. Copy it to every server, and keep a copy outside the cluster:\n"
    "backups cannot be restored without it.",
    operands=(1, 1),
    general=False,
    examples=("nomadpy operator snapshot keygen /etc/nomadpy/backup.key",),
)
def keygen(call: Call) -> int:
    """Create a key file. An existing one is never replaced."""
    path, key = call.operand(), generate_key()
    try:
        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
            file.write(key)
            file.flush()
            os.fsync(file.fileno())
    except FileExistsError as error:
        raise CliError(
            f"{path} already exists, and backups may depend on it. Choose another name."
        ) from error
    except OSError as error:
        raise CliError(f"Error creating {path}: {error.strerror}") from error
    say(f"Backup key written to {path}. Keep a copy outside the cluster.")
    return 0


def _transit_keys(settings: KeyringSettings) -> list[bytes]:
    if settings.transit is None:
        return []
    from nomadpy.daemon.setup.transit_keys import derive_keys

    try:
        return derive_keys(settings.transit)
    except ConfigError as error:
        raise CliError(f"Error opening the keyring: {error.message}") from error


def _run_scratch_server(
    snapshot: IO[bytes], keyring_file: str, transit_keys: list[bytes]
) -> dict[str, Any]:
    snapshot.flush()
    os.lseek(snapshot.fileno(), 0, os.SEEK_SET)
    try:
        done = subprocess.run(
            # -P: modules in the current directory must not see the decrypted snapshot.
            [sys.executable, "-P", "-c", _CHILD, str(ROOT), keyring_file],
            stdin=snapshot,
            env={**os.environ, "NOMADPY_TRANSIT_KEYS": " ".join(key.hex() for key in transit_keys)},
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
