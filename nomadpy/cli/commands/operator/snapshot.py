"""`operator snapshot save`, `key`, `restore`, `inspect`, `state`, `redact`."""

import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.settings import format_command
from nomadpy.cli.commands.operator.snapshot_source import KEY_FLAG, SOURCE_FLAGS, SOURCE_HELP
from nomadpy.cli.commands.restore_warnings import restore_warning
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag, text
from nomadpy.cli.core.output import pairs, say, section, table, warn
from nomadpy.local import snapshot_keys
from nomadpy.local.snapshots import (
    UPLOAD_S,
    SnapshotSource,
    save_redacted_snapshot,
    save_snapshot,
    write_redacted,
)
from nomadpy.models.base import wire_name
from nomadpy.runtime.errors import NomadError
from nomadpy.server.kernel.reads.filter_expression import parse
from nomadpy.state.persistence import archive


@command(
    "operator snapshot save [options] <file>",
    "Save the cluster's state to an encrypted file. It opens only with the snapshot key, which is saved next to your\n"
    "contexts, or with the recovery file. It does not include volumes or images.",
    flags=(
        Flag("stale", "Save the queried server's state, even if the cluster has no leader."),
        Flag(
            "redact",
            "Omit keys, tokens and job secrets, for sharing. The file is not encrypted, and cannot be restored.",
        ),
    ),
    operands=(1, 1),
    examples=("nomadpy operator snapshot save monday.snap",),
)
def save(call: Call) -> int:
    """Save a snapshot atomically."""
    path, stale = Path(call.operand()), call.options.on("stale")
    if call.options.on("redact"):
        save_redacted_snapshot(call.client, path, stale=stale)
        say(f"State file written to {path}")
        return 0
    key = save_snapshot(call.client, path, stale=stale)
    say(f"State file written to {path}")
    if key.is_at_risk:
        export = format_command(
            call.client.settings, "operator snapshot key", ["FILE"], namespace=""
        )
        warn(
            f"Warning: the snapshot opens only with the key in {key.path}, and this machine is a cluster host or a CI "
            f"runner. Run `{export}` here, and keep that file outside the cluster."
        )
    # A scheduled script's output on stderr often triggers an email.
    elif key.path and sys.stderr.isatty():
        warn(f"It is encrypted with the key in {key.path}, and does not include volumes or images.")
    return 0


@command(
    "operator snapshot key [options] [<file>]",
    "Save the key of the cluster's snapshots next to your contexts, and in a file if you name one. If the cluster has\n"
    "no key, this creates one. Keep a copy outside the cluster, and apart from the snapshots. On a cluster host or\n"
    "in CI, a new key requires the file. Requires a management token.",
    flags=(Flag("rotate", "Encrypt new snapshots with a new key. The earlier keys are kept."),),
    operands=(0, 1),
    examples=("nomadpy operator snapshot key snapshots.key",),
)
def key(call: Call) -> int:
    """Create, fetch or replace the snapshot key."""
    client, rotate = call.client, call.options.on("rotate")
    copy = Path(call.operand()) if call.operands else None
    if (status := snapshot_keys.read_status(client)) is None:
        raise CliError("The cluster is too old for this command. Run: nomadpy cluster upgrade")
    if status.keys is None:
        raise CliError("The snapshot key requires a management token.")
    is_new = rotate or not status.keys
    if is_new and not copy and not snapshot_keys.outlives_cluster(client.settings):
        raise CliError(
            "This machine is a cluster host or a CI runner, so a key that only it has could be lost. "
            "Name a file for the key, and move that file outside the cluster."
        )
    path = snapshot_keys.set_up(client, status, rotate=rotate, copy=copy)
    say(
        f"Snapshot key written to {copy or path}. Keep a copy outside the cluster, "
        "because snapshots cannot be restored without it."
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
    source.cluster = call.client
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
    "operator snapshot redact [options] <file>",
    "Remove keys, token secrets, and the values in jobs and runs from a snapshot file, in place, so that it can be shared. It is then no longer encrypted, and cannot be restored.",
    flags=(KEY_FLAG,),
    operands=(1, 1),
)
def redact(call: Call) -> int:
    """Remove keys and tokens from a snapshot."""
    path = Path(call.operand())
    if path.suffix == ".age":
        raise CliError(
            f"{path} is a backup, which redacting it in place would destroy. Redact a copy whose name ends in .snap."
        )
    source = SnapshotSource(str(path.absolute()), key_file=call.options.text("backup-key"))
    write_redacted(source.read(), path)
    say(f"Redacted keys, tokens and job secrets in {path}")
    return 0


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
