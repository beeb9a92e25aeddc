"""The `event stream` command, which prints one line per cluster event until interrupted."""

import json
import re
import threading
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlencode

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import Flag, number
from nomadpy.cli.core.output import say, short, stamp, stamp_text, warn
from nomadpy.runtime.printable import one_line

RETRY_S = 1.0
RETRIES = 30
_LISTS = {
    "Allocation": "/v1/allocations",
    "Deployment": "/v1/deployments",
    "Evaluation": "/v1/evaluations",
    "Node": "/v1/nodes",
}

Row = dict[str, Any]


@command(
    "event stream [options] [<topic>[:<key>]...]",
    "Stream cluster events, starting with those still in the server's buffer.\n\n"
    "Topics include Job, Evaluation, Allocation, Deployment, and Node. See the manual for the full list. "
    "A key is the ID or short ID of an object, or the ID of its job. If you specify no topics, all events are shown, which "
    "requires a management token when ACLs are enabled.",
    flags=(
        Flag("json", "Print each event as one line of JSON."),
        number("index", "Start streaming at this Raft index.", "index"),
    ),
    operands=(0, None),
    examples=("nomadpy event stream Job:web Deployment",),
)
def stream(call: Call) -> int:
    """Stream events, reconnecting and resuming after the last event if the connection drops."""
    index, remaining = call.options.number("index") or 0, RETRIES
    topics = [_with_full_id(call.client, topic) for topic in call.operands]
    while True:
        try:
            for frame in _frames(call, topics, index):
                remaining = RETRIES
                _show(call, frame)
                index = frame.get("Index", index - 1) + 1
            reason = "the agent closed the stream"
        except ApiError as error:
            if error.is_rejection or remaining == RETRIES:
                raise
            reason = str(error)
        except ConnectionError as error:
            reason = str(error)
        if remaining == 0:
            raise CliError(f"Event stream closed: {reason}")
        if remaining == RETRIES:
            warn(f"{reason}; resuming from index {index}")
        remaining -= 1
        threading.Event().wait(RETRY_S)


def _with_full_id(client: Client, topic: str) -> str:
    """Expand a short ID in a topic's key. Any other key, which may be a job ID, is left unchanged."""
    name, _, key = topic.partition(":")
    if name not in _LISTS or not re.fullmatch(r"[0-9a-f]{8}", key):
        return topic
    query = {"prefix": key, "namespace": client.settings.namespace or "*"}
    rows = client.get(_LISTS[name], query, doing=f"looking up {topic}")
    return f"{name}:{rows[0]['ID']}" if len(rows) == 1 else topic


def _frames(call: Call, topics: list[str], index: int) -> Iterator[Row]:
    """Yield one connection's lines. Raises CliError on a server error and ConnectionError on a disconnect."""
    path = "/v1/event/stream?" + urlencode([("topic", topic) for topic in topics])
    started, pending = False, b""
    try:
        with call.client.stream(path, {"index": index}, doing="reading events") as chunks:
            for chunk in chunks:
                started = True
                *lines, pending = (pending + chunk).split(b"\n")
                for line in lines:
                    yield _decoded(line)
    except ApiError:
        raise
    except _StreamClosedError as error:
        raise CliError(f"Event stream closed: {error}") from error
    except CliError as error:
        if not started and index == 0:
            raise
        raise ConnectionError(str(error).splitlines()[0]) from error


class _StreamClosedError(CliError):
    """The server closed the stream with an error message."""


def _decoded(line: bytes) -> Row:
    try:
        frame: Row = json.loads(line)
    except ValueError as cause:
        raise _StreamClosedError(line.decode("utf-8", "replace")) from cause
    return frame


def _show(call: Call, frame: Row) -> None:
    if until := frame.get("MissedUntil"):
        warn(f"Events up to index {until} are no longer available.")
    events = frame.get("Events") or []
    # All changes from one log entry share a timestamp.
    timestamp = max(map(_event_time, events), default="")
    for event in events:
        as_json = call.options.on("json")
        say(json.dumps(event, ensure_ascii=False) if as_json else line_of(event, timestamp))


def _event_time(event: Row) -> str:
    """Return the event's time from the changed object, or "" if it has none."""
    (payload,) = (event.get("Payload") or {"": {}}).values()
    index = event["Index"]
    if payload.get("ModifyIndex") != index:
        return ""  # a deleted object carries the time of an earlier change
    if event["Topic"] == "Job":
        timestamp = payload.get("SubmitTime") if payload.get("JobModifyIndex") == index else None
    elif event["Topic"] == "Node":
        is_first = payload.get("CreateIndex") == index or event["Type"] in (
            "NodeStreamEvent",
            "NodeDrain",
        )
        timestamp = payload["StatusUpdatedAt"] * 1_000_000_000 if is_first else None
    else:
        timestamp = payload.get("ModifyTime")
    if isinstance(timestamp, str):
        return stamp_text(timestamp)
    return stamp(timestamp) if timestamp else ""


def line_of(event: Row, when: str) -> str:
    """Format an event as one line: time, index, type, topic, key, and a summary of the object."""
    prefix = f"{event['Namespace']}/" if event.get("Namespace") not in ("", None, "default") else ""
    key = event["Key"]
    if event["Topic"] in ("Allocation", "Evaluation", "Deployment", "Node"):
        key = short(key, 8)
    (payload,) = (event.get("Payload") or {"": {}}).values()
    if event["Topic"] == "JobHealth":
        payload = payload["Health"]
    summary_fields = _SUMMARY_FIELDS.get(event["Topic"], ())
    words = [f"{name}={payload[field]}" for name, field in summary_fields if payload.get(field)]
    return one_line(
        f"{when or '-':20}  {event['Index']}  {event['Type']}  {event['Topic']} {prefix}{key}  {' '.join(words)}".rstrip()
    )


_SUMMARY_FIELDS = {
    "Job": (("type", "Type"), ("status", "Status"), ("version", "Version")),
    "JobHealth": (("health", "State"), ("reason", "Reason")),
    "Evaluation": (("job", "JobID"), ("by", "TriggeredBy"), ("status", "Status")),
    "Allocation": (
        ("name", "Name"),
        ("node", "NodeName"),
        ("desired", "DesiredStatus"),
        ("status", "ClientStatus"),
    ),
    "Deployment": (("job", "JobID"), ("status", "Status")),
    "Node": (("name", "Name"), ("status", "Status"), ("eligibility", "SchedulingEligibility")),
    "HostVolume": (("name", "Name"), ("state", "State")),
    "ACLToken": (("name", "Name"), ("type", "Type")),
    "ACLRole": (("name", "Name"),),
}
