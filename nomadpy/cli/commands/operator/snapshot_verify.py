"""`operator snapshot verify` and `keygen`."""

import os

from nomadpy.api_client.errors import CliError
from nomadpy.backups.encryption import generate_key
from nomadpy.backups.verification import run_scratch_server
from nomadpy.cli.commands.operator.snapshot import source_of
from nomadpy.cli.commands.operator.snapshot_source import SOURCE_FLAGS, SOURCE_HELP
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import text
from nomadpy.cli.core.output import pairs, say
from nomadpy.config.keyring import KeyringSettings, keyring_settings
from nomadpy.runtime.errors import ConfigError
lazy from nomadpy.daemon.setup.transit_keys import derive_keys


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
        report = run_scratch_server(file, keyring_file, transit_keys)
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
    try:
        return derive_keys(settings.transit)
    except ConfigError as error:
        raise CliError(f"Error opening the keyring: {error.message}") from error
