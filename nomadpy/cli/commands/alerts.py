"""The `alerts` commands: current problems, notification channels and silences."""

import base64
import shlex
from typing import Any
from urllib.parse import quote

from nomadpy.api_client.errors import ApiError, CliError, UsageError
from nomadpy.api_client.routes.silences import unmatched_warning
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.connection import settings_from
from nomadpy.cli.core.flags import Flag, text
from nomadpy.cli.core.hints import target_flags
from nomadpy.cli.core.output import age, say, stamp, table, warn
from nomadpy.hcl.durations import duration_or_none
from nomadpy.local.text_input import read_file
from nomadpy.models.cluster.alerts import LOST_HOST, RUNS_CHANNEL, SECRET_PREFIX
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.printable import each_line

Json = dict[str, Any]

_SCOPE = "With a namespace, it covers that namespace and requires submit-job. Without one, it covers the whole cluster and requires a management token."


@command(
    "alerts [options]",
    "List the current problems that your token can see, each with its cause and a next step. Without a namespace, it lists all namespaces.\n\n"
    "To be notified, see `nomadpy alerts channel add`. To pause notifications, see `nomadpy alerts silence add`.",
    flags=(JSON, Flag("check", "Exit with 2 if a problem is neither silenced nor recovering.")),
    examples=("nomadpy alerts", "nomadpy alerts -namespace shop -check"),
)
def list_(call: Call) -> int:
    """List alerts."""
    alerts = call.client.get("/v1/alerts", _scope(call), doing="listing alerts")
    if not call.formatted(alerts):
        say(describe(alerts))
    is_firing = any(not (alert["SilencedUntil"] or alert["ClearTime"]) for alert in alerts)
    return 2 if is_firing and call.options.on("check") else 0


def describe(alerts: list[Json]) -> str:
    """Format one paragraph per incident. The servers list a cause before its consequences."""
    incidents: dict[object, list[Json]] = {}
    for position, alert in enumerate(alerts):
        incidents.setdefault(alert.get("Incident") or position, []).append(alert)
    paragraphs = []
    for first, *related in incidents.values():
        lines = _alert_lines(first)
        if related:
            lines.append("  In the same incident:")
        for alert in related:
            heading, cause, next_step = _alert_lines(alert)
            is_same_host = alert["Kind"] in LOST_HOST and alert["Subject"] == first["Subject"]
            shown = [heading, cause] if is_same_host else [heading, cause, next_step]
            lines += [f"    {line}" for line in shown]
        paragraphs.append(each_line(lines))
    return "\n\n".join(paragraphs) or "No alerts"


def _alert_lines(alert: Json) -> list[str]:
    notes = [f"namespace {alert['Namespace']}"] if alert["Namespace"] else []
    notes.append(f"started {age(alert['StartTime'])}")
    if alert["ClearTime"]:
        notes.append("recovering")
    if alert["SilencedUntil"]:
        notes.append(f"silenced until {stamp(alert['SilencedUntil'])}")
    heading = (
        f"{alert['Severity'].upper()}  {alert['Kind']}  {alert['Subject']}  ({', '.join(notes)})"
    )
    if alert["ClearTime"]:
        return [heading, f"  Was: {alert['Cause']}", "  No action is needed unless it returns."]
    return [heading, f"  {alert['Cause']}", f"  {alert['NextStep']}"]


@command(
    "alerts channel add [options] <name> <url>",
    f"Add or replace a notification channel. {_SCOPE}\n\n"
    "Use an Apprise URL, such as mailtos://, slack://, discord://, tgram://, ntfys:// or pagerduty://, or the HTTP URL of a webhook. "
    "It is stored encrypted and cannot be read back. To keep it off the command line, use @file, or - for stdin.",
    flags=(
        text(
            "type",
            "apprise, webhook, alertmanager, heartbeat for a dead man's switch, or runs for signed notices of run results. By default, the URL decides between the first two.",
            "type",
        ),
        text("min-severity", "warning (the default) or critical.", "severity"),
        text(
            "secret-file",
            "A file with the signing secret of a runs channel. By default, a new secret is printed.",
            "path",
        ),
    ),
    operands=(2, 2),
    examples=(
        "nomadpy alerts channel add ops @url.txt",
        "nomadpy alerts channel add -type heartbeat watchdog @url.txt",
        "nomadpy alerts channel add -type runs -namespace default app @url.txt",
    ),
)
def add_channel(call: Call) -> int:
    """Add a channel."""
    name, url = call.operands
    path = _channel_path(name)
    if url == "-" or url.startswith("@"):
        url = read_file(url.removeprefix("@"), max_mb=1).strip()
    body = {
        "Name": name,
        "URL": url,
        "Type": call.options.text("type"),
        "MinSeverity": call.options.text("min-severity", "warning"),
    }
    if secret_file := call.options.text("secret-file"):
        body["Secret"] = read_file(secret_file, max_mb=1).strip()
    elif body["Type"] == RUNS_CHANNEL:
        body["Secret"] = SECRET_PREFIX + base64.b64encode(SystemEntropy().token_bytes(32)).decode()
    channel = _write(call, "PUT", path, body, "adding the channel")
    namespace = channel["Namespace"]
    say(f'Saved {channel["Type"]} channel "{name}" for {_scope_name(namespace)}')
    if "Secret" in body and not secret_file:
        say(f"Signing secret, which is not shown again: {body['Secret']}")
    if channel.get("Restricted"):
        warn(
            "Warning: this channel delivers only to public addresses outside the cluster. "
            "For a private address, ask an operator to add it with a management token."
        )
    words = target_flags(call.options)
    if call.options.text("namespace") == "*":
        words += ["-namespace", "*"]
    say(f"Test it with: nomadpy alerts channel test {shlex.join([*words, name])}")
    if namespace == "*" and channel["Type"] != "heartbeat" and _lacks_heartbeat(call):
        warn(
            "A cluster that is down cannot report it. To hear about that too, add an uptime monitor's ping URL: "
            f"nomadpy alerts channel add {shlex.join([*words, '-type', 'heartbeat'])} NAME URL"
        )
    return 0


def _lacks_heartbeat(call: Call) -> bool:
    try:
        channels = call.client.get("/v1/alerts/channels", _scope(call))
    except CliError:  # The channel was saved regardless.
        return False
    return all(channel["Type"] != "heartbeat" for channel in channels)


@command(
    "alerts channel list [options]",
    "List notification channels, and why any of them is failing.",
    flags=(JSON,),
)
def list_channels(call: Call) -> int:
    """List channels."""
    channels = call.client.get("/v1/alerts/channels", _scope(call), doing="listing channels")
    if not call.formatted(channels):
        rows = [
            [
                row["Name"],
                row["Namespace"],
                row["Scheme"] if row["Type"] == "apprise" else row["Type"],
                "" if row["Type"] == "runs" else row["MinSeverity"],
                f"failing: {row['Error']}"
                if row["Error"]
                else "ok"
                if row["LastDeliveryTime"]
                else "untested",
            ]
            for row in channels
        ]
        say(
            table("Name|Namespace|Type|Min Severity|Status", rows)
            if rows
            else "No channels. See: nomadpy alerts channel add -help"
        )
    return 0


@command(
    "alerts channel test [options] <name>",
    "Send a test message from the leader, and report whether the receiver accepted it.",
    operands=(1, 1),
    examples=("nomadpy alerts channel test ops",),
)
def test_channel(call: Call) -> int:
    """Test a channel."""
    _write(call, "PUT", f"{_channel_path(call.operands[0])}/test", None, "testing the channel")
    say(f'Channel "{call.operands[0]}" accepted the test message')
    return 0


@command(
    "alerts channel delete [options] <name>",
    "Delete a notification channel and its undelivered messages.",
    operands=(1, 1),
    examples=("nomadpy alerts channel delete ops",),
)
def delete_channel(call: Call) -> int:
    """Delete a channel."""
    _write(call, "DELETE", _channel_path(call.operands[0]), None, "deleting the channel")
    say(f'Deleted channel "{call.operands[0]}"')
    return 0


@command(
    "alerts silence add [options] <subject>",
    f"Suppress notifications about a subject, such as job/web or host/db1. A final * matches any text. {_SCOPE}",
    flags=(
        text("for", "How long the silence lasts, up to 8760h. Defaults to 2h.", "duration"),
        text("kind", "Silence only this kind of alert.", "kind"),
        text("comment", "The reason for the silence.", "text"),
    ),
    operands=(1, 1),
    examples=("nomadpy alerts silence add -for 4h host/db1",),
)
def add_silence(call: Call) -> int:
    """Add a silence."""
    options = call.options
    if (duration := duration_or_none(options.text("for", "2h"))) is None:
        raise UsageError("-for must be a duration, such as 30m or 48h")
    body = {
        "Subject": call.operands[0],
        "Kind": options.text("kind"),
        "Duration": duration,
        "Comment": options.text("comment"),
    }
    silence = _write(call, "PUT", "/v1/alerts/silences", body, "adding the silence")
    say(
        f"Silence {silence['ID']} covers {silence['Subject']} in {_scope_name(silence['Namespace'])} until {stamp(silence['EndTime'])}"
    )
    namespace = _scope(call)["namespace"]
    if warning := unmatched_warning(
        call.client, namespace, silence["Subject"], options.text("kind")
    ):
        warn(f"Warning: {warning}")
    return 0


@command("alerts silence list [options]", "List the silences in effect.", flags=(JSON,))
def list_silences(call: Call) -> int:
    """List silences."""
    silences = call.client.get("/v1/alerts/silences", _scope(call), doing="listing silences")
    if not call.formatted(silences):
        rows = [
            [
                row["ID"],
                row["Namespace"],
                row["Subject"],
                row["Kind"] or "*",
                stamp(row["EndTime"]),
                row["Comment"],
            ]
            for row in silences
        ]
        say(table("ID|Namespace|Subject|Kind|Until|Comment", rows) if rows else "No silences")
    return 0


@command(
    "alerts silence delete [options] <id>",
    "End a silence. Channels are then notified of the problems that it covered.",
    operands=(1, 1),
    examples=("nomadpy alerts silence delete 5f2c81d0",),
)
def delete_silence(call: Call) -> int:
    """Delete a silence."""
    _write(
        call,
        "DELETE",
        f"/v1/alerts/silence/{quote(call.operands[0], safe='')}",
        None,
        "deleting the silence",
    )
    say(f"Deleted silence {call.operands[0]}")
    return 0


def _scope(call: Call) -> dict[str, str]:
    return {"namespace": settings_from(call.options).namespace or "*"}


def _scope_name(namespace: str) -> str:
    return "the whole cluster" if namespace == "*" else f'namespace "{namespace}"'


def _channel_path(name: str) -> str:
    # With the operands swapped, the URL would end up in the request path, and so in the audit log.
    if not name or "/" in name:
        raise UsageError("The first argument must be the channel's name, such as ops")
    return f"/v1/alerts/channel/{quote(name, safe='')}"


def _write(call: Call, method: str, path: str, body: Json | None, doing: str) -> Any:
    scope = _scope(call)
    try:
        return call.client.request(method, path, body=body, query=scope, doing=doing)[0]
    except ApiError as error:
        if error.code == 403 and scope["namespace"] == "*":
            raise CliError(f"{error}\nTo cover only your own namespace, add -namespace.") from error
        raise
