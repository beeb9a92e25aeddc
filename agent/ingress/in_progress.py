"""Count the requests that HAProxy's removed instances are still serving. Pure.

WebSockets, event streams and gRPC streams can stay open indefinitely, so HAProxy tracks them in a table, and they are left out.
"""

import collections
import csv
import re
from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from nomadpy.models.network.requests import InstanceRequests

_TABLE = "streams"
COMMANDS = ("show stat -1 4 -1", f"show table {_TABLE}")
_ENTRY = re.compile(r"key=(\S+) .*conn_cur=(\d+)")


class WorkerOutput(NamedTuple):
    """outputs: one for each command. is_finished: the worker was replaced, and had no connection left before they ran."""

    pid: int
    is_current: bool
    is_finished: bool
    outputs: list[str]


def track_streams() -> Iterator[str]:
    """Yield the frontend rules. An event stream that answers a POST, such as generated text, does end."""
    is_event_stream = "METH_GET { res.hdr(content-type) -i -m beg text/event-stream }"
    is_grpc = "METH_POST { res.hdr(content-type) -m beg application/grpc }"
    condition = f"{{ status 101 }} || {is_event_stream} || {is_grpc}"
    yield f"http-response track-sc1 srv_name table {_TABLE} if {condition}"


def table() -> Iterator[str]:
    """Yield the section that counts each server's streams."""
    yield f"backend {_TABLE}"
    yield "stick-table type string len 160 size 100k expire 10s store conn_cur"


def count_requests(
    workers: Sequence[WorkerOutput], alloc_ids: Collection[str]
) -> dict[str, InstanceRequests]:
    """Return the state of those allocations that are busy or still routed, from each worker's output for COMMANDS."""
    requests, enabled = _by_server(workers)
    unfinished: collections.Counter[str] = collections.Counter()
    for server, count in requests.items():
        if count > 0 and server not in enabled:
            unfinished[_alloc_id(server)] += count
    routed = set(map(_alloc_id, enabled))
    return {
        alloc_id: InstanceRequests(unfinished=unfinished[alloc_id], is_routed=alloc_id in routed)
        for alloc_id in alloc_ids
        if unfinished[alloc_id] or alloc_id in routed
    }


def has_requests(workers: Sequence[WorkerOutput]) -> bool:
    """Whether any server has a request in progress."""
    return any(count > 0 for count in _by_server(workers)[0].values())


def _by_server(workers: Sequence[WorkerOutput]) -> tuple[collections.Counter[str], set[str]]:
    """Return each server's requests, and the servers that get new ones."""
    enabled: set[str] = set()
    requests: collections.Counter[str] = collections.Counter()
    for worker in workers:
        statistics, streams = worker.outputs
        for row in csv.DictReader(statistics.splitlines()):
            # The other backends pass whole connections to a second frontend.
            if (row.get("# pxname") or "").startswith(("route:", "auth:", "hosts:")):
                requests[row["svname"]] += int(row["scur"] or 0)
                if worker.is_current and not row["status"].startswith("MAINT"):
                    enabled.add(row["svname"])
        for server, count in _ENTRY.findall(streams):
            requests[server] -= int(count)
    return requests, enabled


def _alloc_id(server: str) -> str:
    return server.partition(":")[0]
