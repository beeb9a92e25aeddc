"""`operator snapshot save`, `restore`, `inspect`, `state`, `redact`."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.backups.encryption import MAGIC
from nomadpy.cli.commands.operator.snapshot_source import SOURCE_FLAGS, SOURCE_HELP
from nomadpy.cli.commands.restore_warnings import restore_warning
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag, text
from nomadpy.cli.core.output import pairs, say, section, table, warn
from nomadpy.local.snapshots import UPLOAD_S, SnapshotSource, save_snapshot
from nomadpy.models.base import wire_name
from nomadpy.runtime.errors import CorruptionError, NomadError
from nomadpy.server.kernel.reads.filter_expression import parse
from nomadpy.state.persistence import archive, persist
from nomadpy.state.persistence.sharing import shareable

"""A new cluster first extends its log past the snapshot's index, at about 10,000 entries a second."""


@command(
    "operator snapshot save [options] <file>",
    "Save the cluster's state to a file. The file is not encrypted, and contains tokens, variables, and keys.",
    flags=(
        Flag("stale", "Save the queried server's state, even if the cluster has no leader."),
        Flag(
            "redact", "Omit keys, tokens and job secrets, for sharing. The file cannot be restored."
        ),
    ),
    operands=(1, 1),
    examples=("nomadpy operator snapshot save monday.snap",),
)
def save(call: Call) -> int:
    """Save a snapshot atomically."""
    path = Path(call.operand())
    edit = _redact if call.options.on("redact") else None
    save_snapshot(call.client, path, stale=call.options.on("stale"), edit=edit)
    say(f"State file written to {path}")
    # A scheduled script's output on stderr often triggers an email.
    if sys.stderr.isatty() and not call.options.on("redact"):
        warn(
            "The file is not encrypted, and has the cluster's tokens and keys, so protect it like a password. "
            "It does not include volumes or images."
        )
    return 0


@command(
    "operator snapshot restore [options] <snapshot>",
    f"Replace the cluster's state with a snapshot. Every change made since it was saved is lost.\n\n{SOURCE_HELP}",
    flags=SOURCE_FLAGS,
    operands=(1, 1),
    examples=("nomadpy operator snapshot restore monday.snap",),
)
def restore(call: Call) -> int:
    """Restore a snapshot."""
    source = source_of(call)
    with source.open() as file:
        contents = source.check(file)
        data = file.read()
    warning = restore_warning(call.client, contents)
    headers = {"Content-Type": "application/octet-stream"}
    uploader = Client(call.client.settings, answer_s=UPLOAD_S)
    response = uploader.raw("PUT", "/v1/operator/snapshot", data=data, headers=headers)
    if response.status != 200:
        raise call.client.failed(response, "restoring snapshot")
    say("Snapshot Restored")
    if sys.stderr.isatty():
        warn(
            f"Changes made since {contents.meta.created} are undone. Review `nomadpy acl token list` and your policies. The data in volumes is unchanged."
        )
    if response.body:
        warn(f"Warning: {msgspec.json.decode(response.body)['Warnings']}")
    if warning:
        warn(warning)
    return 0


@command(
    "operator snapshot inspect [options] <snapshot>",
    f"Check a snapshot's integrity and summarize its contents.\n\n{SOURCE_HELP}",
    flags=(*SOURCE_FLAGS, JSON),
    operands=(1, 1),
)
def inspect(call: Call) -> int:
    """Show a snapshot's metadata."""
    contents = source_of(call).read()
    contents.state.close()
    meta = contents.meta
    rows = [[name, count] for name, count in sorted(contents.counts.items()) if count]
    facts = {
        "ID": meta.id,
        "Size": contents.size,
        "Index": meta.index,
        "Term": meta.term,
        "Version": meta.version,
        "Created": meta.created,
        "By": meta.by,
        "SHA256": contents.sha256,
        "Tables": {name: count for name, count in contents.counts.items() if count},
    }
    if call.formatted(facts):
        return 0
    say(
        pairs(
            [
                ("ID", meta.id),
                ("Size", contents.size),
                ("Index", meta.index),
                ("Term", meta.term),
                ("Version", meta.version),
                ("Created", meta.created),
                ("Taken by", meta.by),
                ("SHA256", contents.sha256),
            ]
        )
    )
    section("Tables", table("Table|Rows", rows))
    return 0


@command(
    "operator snapshot state [options] <snapshot>",
    f"Print a snapshot's tables as JSON. Keys and tokens are omitted, but secrets in jobs are not.\n\n{SOURCE_HELP}",
    flags=(
        text("filter", "Print only rows that match this expression.", "expression"),
        *SOURCE_FLAGS,
    ),
    operands=(1, 1),
)
def state(call: Call) -> int:
    """Print a snapshot's state."""
    expression = call.options.text("filter")
    row_filter = _filter(expression) if expression else None
    snapshot = archive.without_secrets(archive.state_of(source_of(call).read()))
    dump: dict[str, Any] = {"Index": snapshot.index}
    for name, rows in sorted(snapshot.tables.items()):
        values = [rows.get(key) for key in rows.keys()]  # noqa: SIM118 - in order, by name
        if row_filter is not None:
            values = [row for row in values if row_filter(row)]
        dump[wire_name(name)] = values
    say(msgspec.json.format(msgspec.json.encode(dump), indent=4).decode())
    return 0


@command(
    "operator snapshot redact <file>",
    "Remove keys, token secrets, and the values in jobs and runs from a snapshot file, in place, so that it can be shared. It can no longer be restored.",
    operands=(1, 1),
)
def redact(call: Call) -> int:
    """Remove keys and tokens from a snapshot."""
    path = Path(call.operand())
    _redact(path)
    say(f"Redacted keys, tokens and job secrets in {path}")
    return 0


def _redact(path: Path) -> None:
    """Atomically replace a file with a copy that has no secrets."""
    contents = _open(path)
    meta, snapshot = contents.meta, shareable(archive.state_of(contents))
    temporary = path.with_name(f"{path.name}.{os.getpid()}.redacting")
    try:
        with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
            archive.write(file, meta, persist.write(snapshot))
            file.flush()
            os.fsync(file.fileno())
        _open(temporary).state.close()
        temporary.rename(path)
    except OSError as error:
        raise CliError(f"Error redacting {path}: {error.strerror}") from error
    finally:
        temporary.unlink(missing_ok=True)


def _filter(expression: str) -> Callable[[Any], bool]:
    try:
        predicate = parse(expression)
    except NomadError as error:
        raise CliError(f"Error in -filter: {error.message}") from error

    def accepts(row: Any) -> bool:
        try:
            return predicate(row)
        except NomadError:
            # The filter names a field that this table lacks.
            return False

    return accepts


def source_of(call: Call) -> SnapshotSource:
    """Return the snapshot that a command with SOURCE_FLAGS names."""
    return SnapshotSource(
        call.operand(),
        key_file=call.options.text("backup-key"),
        config_path=call.options.text("config"),
    )


def _open(path: Path) -> archive.Contents:
    try:
        with path.open("rb") as file:
            if file.peek(len(MAGIC)).startswith(MAGIC):
                raise CliError(
                    f"{path} is encrypted, and redacting it in place would destroy the backup. "
                    "Use `nomadpy operator snapshot save -redact`, or decrypt a copy with `age`."
                )
            return archive.read(file)
    except OSError as error:
        raise CliError(f"Error reading {path}: {error.strerror}") from error
    except CorruptionError as error:
        raise CliError(f"Error reading {path}: {error.message}") from error
