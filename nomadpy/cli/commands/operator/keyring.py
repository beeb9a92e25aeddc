"""The `operator root keyring` commands, which manage the keys that sign identities and encrypt variables."""

from typing import Any

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, text
from nomadpy.cli.core.output import now_ns, say, short, stamp, table, warn
from nomadpy.hcl.durations import duration_or_none

_KEYS = "/v1/operator/keyring/keys"


@command("operator root keyring list [options]", "List root keys.", flags=(JSON, VERBOSE))
def list_(call: Call) -> int:
    """List root keys."""
    rows = call.client.get(_KEYS, doing="listing keys")
    if call.formatted(rows):
        return 0
    say(_table(rows, call.id_length))
    return 0


@command(
    "operator root keyring rotate [options]",
    "Generate a new root key and use it for all future signing and encryption.",
    flags=(
        Flag("full", "Also re-encrypt all existing variables and KV values in the background."),
        Flag("now", "Activate the new key immediately. This is the default."),
        text(
            "prepublish",
            "Publish the new key now and activate it after this duration, so that signature verifiers "
            "have time to fetch it.",
            "duration",
        ),
        VERBOSE,
    ),
)
def rotate(call: Call) -> int:
    """Rotate the root key."""
    options = call.options
    after = options.text("prepublish")
    if after and (options.on("now") or options.on("full")):
        raise UsageError("-prepublish cannot be used with -now or -full")
    query: dict[str, Any] = {"full": options.on("full") or None}
    if after:
        wait_ns = duration_or_none(after)
        if wait_ns is None or wait_ns <= 0:
            raise UsageError(f'-prepublish must be a duration such as 48h, not "{after}"')
        query["publish_time"] = now_ns() + wait_ns
    key = call.client.put("/v1/operator/keyring/rotate", None, query, doing="rotating key")["Key"]
    say(_table([key], 36))
    return 0


@command(
    "operator root keyring remove [options] <key>",
    "Remove an inactive root key. With -force, any variables and KV values encrypted with it are lost.",
    flags=(
        Flag(
            "force",
            "Remove the key even if variables or KV values are encrypted with it. They become permanently unreadable.",
        ),
    ),
    operands=(1, 1),
)
def remove(call: Call) -> int:
    """Remove a root key."""
    requested = call.operand()
    rows = call.client.get(_KEYS, doing="listing keys")
    matches = [row["KeyID"] for row in rows if row["KeyID"].startswith(requested)]
    if len(matches) != 1:
        raise CliError(
            f'No root key matches the ID prefix "{requested}"'
            if not matches
            else f'Multiple root keys match the ID prefix "{requested}": {", ".join(matches)}'
        )
    query = {"force": "true"} if call.options.on("force") else None
    call.client.delete(
        f"/v1/operator/keyring/key/{escaped(matches[0])}", query, doing="removing key"
    )
    say(f"Removed root key {matches[0]}")
    warn(
        "Task certificates and workload identities that it signed are rejected until they are renewed. "
        "To renew a job's now, run: nomadpy job restart -reschedule JOB"
    )
    if query:
        warn("Any variables and KV values that it still encrypted are now unreadable.")
    return 0


def _table(rows: list[dict[str, Any]], length: int) -> str:
    header = "Key|State|Create Time|Publish Time"
    return table(
        header,
        [
            [
                short(row["KeyID"], length),
                row["State"],
                stamp(row["CreateTime"]),
                stamp(row["PublishTime"]),
            ]
            for row in rows
        ],
    )
