"""Find the requests that have waited long for a response, which the access log does not have yet. Pure.

HAProxy counts requests in a table, under their starting second, route, method and path.
"""

import re
from collections.abc import Iterable, Iterator

from nomadpy.models.network.request_paths import path_group
from nomadpy.models.network.request_summary import Counts, Summary
from nomadpy.models.network.requests import STUCK_S, StuckRequests, merge_stuck

_TABLE = "waiting"
COMMAND = f"show table {_TABLE} data.conn_cur gt 0"
MAX_PATHS = 20
_MAX_BODY_BYTES = 1 << 20
_ENTRY = re.compile(
    r"key=(?P<start_s>\d+)\|route:(?P<namespace>[^:|]+):(?P<service>[^:|]+):\d+"
    r"\|(?P<method>[A-Z]{1,12})\|(?P<path>\S*) (?P<counters>.*)"
)

StuckByService = dict[tuple[str, str], list[StuckRequests]]
"""By namespace and service, the most frequent first."""


def table() -> Iterator[str]:
    """Yield the table's section. gpc0 counts responses, and gpc1 those that are streams."""
    yield f"backend {_TABLE}"
    yield "stick-table type string len 320 size 20k expire 1s store conn_cur,conn_cnt,gpc0,gpc1"


def track_request(backend: str) -> Iterator[str]:
    """Yield a route's rules. They leave out uploads and gRPC calls, where the instance may be waiting for the client."""
    is_upload = f"{{ req.hdr_val(content-length) gt {_MAX_BODY_BYTES} }} || {{ req.hdr(transfer-encoding) -m found }}"
    is_grpc = "{ req.hdr(content-type) -m beg application/grpc }"
    key = f"date,concat(|{backend}|,txn.method),concat(|,txn.path)"
    yield "http-request set-var(txn.method) method"
    yield f"http-request track-sc0 {key} table {_TABLE} unless {is_upload} || {is_grpc}"


def track_response() -> Iterator[str]:
    """Yield the frontend rules, which must follow those that track streams."""
    yield "http-response sc-inc-gpc0(0)"
    yield "http-response sc-inc-gpc1(0) if { sc1_tracked }"


def parse_stuck(outputs: Iterable[str], now_s: int) -> StuckByService:
    """Return the stuck requests in each worker's output for COMMAND."""
    services: StuckByService = {}
    for entry in (entry for output in outputs for entry in _ENTRY.finditer(output)):
        waited_s = now_s - int(entry["start_s"])
        if waited_s >= STUCK_S and (count := _unanswered(entry["counters"])):
            row = StuckRequests(
                method=entry["method"],
                path=path_group(entry["path"]),
                requests=count,
                longest_seconds=waited_s,
            )
            services.setdefault((entry["namespace"], entry["service"]), []).append(row)
    return {key: merge_stuck(rows)[:MAX_PATHS] for key, rows in services.items()}


def is_usual(stuck: StuckRequests, recent: Summary) -> bool:
    """Whether the path's successful requests normally wait this way, as long polls do."""
    counts = Counts()
    for (method, _, path), of_host in recent.paths.items():
        if (method, path) == (stuck.method, stuck.path):
            counts.merge(of_host)
    usual_s = counts.percentile_ms(50) / 1000
    return counts.errors * 2 < counts.requests and stuck.longest_seconds <= 2 * usual_s


def _unanswered(text: str) -> int:
    counters = {name: int(value) for name, value in re.findall(r"(\w+)=(\d+)", text)}
    if counters["gpc1"]:
        return 0
    # Requests that were abandoned have no response either, and those that are open may be downloads.
    return max(0, min(counters["conn_cur"], counters["conn_cnt"] - counters["gpc0"]))
