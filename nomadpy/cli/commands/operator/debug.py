"""The `operator debug` command, which collects cluster diagnostics into an archive.

The archive contains object lists, metrics, logs, stack traces, and host information. It contains no variables or
tokens, and the jobs and runs in captured events are redacted.
"""

import json
import re
import tarfile
import tempfile
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlencode

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.commands.alloc.files import frames
from nomadpy.cli.core.command import VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, many, number, text
from nomadpy.cli.core.output import now_ns, say, stamp
from nomadpy.hcl.durations import duration_or_none
from nomadpy.models.user_secrets import Redactor
from nomadpy.runtime.clock import SystemClock

MAX_NODES = 10
MAX_LOG_BYTES = 64 << 20
_RELEASES_PER_STACK = 3
_AGENTS_AT_ONCE = 32
_AGENT_TIMEOUT_S = 10

ONCE = {
    "agent-self.json": "/v1/agent/self",
    "members.json": "/v1/agent/members",
    "leader.json": "/v1/status/leader",
    "regions.json": "/v1/regions",
    "namespaces.json": "/v1/namespaces",
    "node-pools.json": "/v1/node/pools",
    "raft.json": "/v1/operator/raft/configuration",
    "autopilot.json": "/v1/operator/autopilot/configuration",
    "autopilot-health.json": "/v1/operator/autopilot/health",
    "scheduler.json": "/v1/operator/scheduler/configuration",
}
AGAIN = {
    "jobs.json": "/v1/jobs",
    "allocations.json": "/v1/allocations",
    "evaluations.json": "/v1/evaluations",
    "deployments.json": "/v1/deployments",
    "nodes.json": "/v1/nodes",
    "metrics.json": "/v1/metrics",
}
OF_AGENTS = {
    "agent-host.json": "/v1/agent/host",
    "cmdline.txt": "/v1/agent/pprof/cmdline",
    "goroutine.txt": "/v1/agent/pprof/goroutine",
}


class Target(NamedTuple):
    """One agent. `query` selects it in the API, and `folder` is its directory in the archive."""

    query: dict[str, str]
    folder: Path


@command(
    "operator debug [options]",
    "Collect object lists, metrics, logs, stack traces and the evidence of releases into an archive for "
    "troubleshooting. The archive contains no variables or tokens, and the jobs and runs in events are redacted. "
    "Anything that could not be collected is listed in errors.txt.",
    flags=(
        text(
            "duration",
            "How long to capture logs. Use 0s to skip log capture. Defaults to 2m.",
            "time",
        ),
        text("interval", "How often to collect object lists and metrics. Defaults to 30s.", "time"),
        text("log-level", "The log level to capture. Defaults to debug.", "level"),
        Flag("log-include-location", "Include the source file and line in each log message."),
        number(
            "event-index",
            "With -event-topic, also capture past events starting at this index.",
            "index",
        ),
        many(
            "event-topic",
            "Capture events for this topic, such as Job or Job:web. Use * for all topics.",
            "topic",
        ),
        Flag("log-file-export", "Include the agents' log files."),
        number(
            "max-nodes", f"The maximum number of nodes to collect from. Defaults to {MAX_NODES}."
        ),
        text("node-class", "Collect only from nodes in this class.", "class"),
        text(
            "node-id", "A comma-separated list of node IDs or ID prefixes to collect from.", "ids"
        ),
        text("server-id", "A comma-separated list of server names to collect from.", "names"),
        Flag("stale", "Allow any server to respond, even if there is no leader."),
        text("output", "Write the files to this directory instead of an archive.", "path"),
        VERBOSE,
    ),
    examples=("nomadpy operator debug -duration 5m",),
)
def debug(call: Call) -> int:
    """Collect a debug archive."""
    duration_s = _seconds(call, "duration", 120.0)
    interval_s = _seconds(call, "interval", 30.0)
    if interval_s <= 0:
        raise UsageError("-interval must be greater than zero")
    name = f"nomad-debug-{stamp(now_ns()).replace('T', '-').replace(':', '')}"
    output_dir = call.options.text("output")
    with tempfile.TemporaryDirectory(prefix="nomadpy-debug-") as temporary:
        root = Path(output_dir or temporary) / name
        root.mkdir(parents=True, mode=0o700)
        bundle = Bundle(call, root)
        bundle.gather(duration_s, interval_s)
        if output_dir:
            say(f"Created debug directory: {root}")
        else:
            archive = Path(f"{name}.tar.gz")
            with tarfile.open(archive, "w:gz") as file:
                file.add(root, name)
            archive.chmod(0o600)
            say(f"Created debug archive: {archive}")
    if bundle.errors:
        say(f"{len(bundle.errors)} requests failed. See errors.txt for details.")
    return 0


class Bundle:
    """The files collected by one run."""

    def __init__(self, call: Call, root: Path) -> None:
        self._call = call
        self._client = call.client
        self._root = root
        self._clock = SystemClock()
        self.errors: list[str] = []

    def gather(self, duration_s: float, interval_s: float) -> None:
        """Collect everything once, then collect lists and metrics at each interval while capturing logs."""
        # Fail if no agent is reachable, because an empty archive is useless.
        members = self._client.get("/v1/agent/members", doing="querying the servers")["Members"]
        nodes = self._client.get("/v1/nodes", doing="querying the nodes")
        targets = self._targets(members or [], nodes)
        say(
            f"Collecting from {len(targets)} agent{'s' if len(targets) != 1 else ''} for {duration_s:g}s"
        )
        end_s = self._clock.monotonic() + duration_s
        readers = [
            threading.Thread(target=self._follow, args=(target, end_s), daemon=True)
            for target in targets
            if duration_s > 0
        ]
        if duration_s > 0 and self._call.options.many("event-topic"):
            readers.append(threading.Thread(target=self._events, args=(end_s,), daemon=True))
        for reader in readers:
            reader.start()
        collectors = ThreadPoolExecutor(_AGENTS_AT_ONCE)
        collected = [collectors.submit(self._capture_agent, target) for target in targets]
        self._capture(self._root / "cluster", ONCE)
        sample_count = 0
        while True:
            self._capture(
                self._root / "interval" / f"{sample_count:04d}", AGAIN, {"namespace": "*"}
            )
            sample_count += 1
            left_s = end_s - self._clock.monotonic()
            if left_s <= 0:
                break
            threading.Event().wait(min(interval_s, left_s))
        for reader in readers:
            reader.join(max(0, end_s + _AGENT_TIMEOUT_S - self._clock.monotonic()))
        self._capture_releases()
        for future in collected:
            future.result()
        collectors.shutdown()
        if self.errors:
            (self._root / "errors.txt").write_text(
                "".join(f"{message}\n" for message in self.errors)
            )

    def _capture_agent(self, target: Target) -> None:
        """Use a dedicated connection, and give up at the first request that the agent does not respond to."""
        client = Client(self._client.settings, answer_s=_AGENT_TIMEOUT_S)
        requests = [({name: path}, target.query) for name, path in OF_AGENTS.items()]
        if self._call.options.on("log-file-export"):
            query = {**target.query, "on_disk": "true", "plain": "true"}
            requests.append(({"agent.log": "/v1/agent/monitor/export"}, query))
        for paths, query in requests:
            started_s = self._clock.monotonic()
            is_saved = self._capture(target.folder, paths, query, client)
            if not is_saved and self._clock.monotonic() - started_s >= _AGENT_TIMEOUT_S:
                break
        client.close()

    def _capture_releases(self) -> None:
        """Save the evidence of each stack's newest releases, from which their verdicts can be replayed."""
        stale = {"stale": "true"} if self._call.options.on("stale") else {}
        try:
            for row in self._client.get("/v1/namespaces", stale, doing="listing namespaces"):
                query = {"namespace": row["Name"], **stale}
                counts: Counter[str] = Counter()
                for release in self._client.get("/v1/releases", query, doing="listing releases"):
                    counts[release["Stack"]] += 1
                    if counts[release["Stack"]] <= _RELEASES_PER_STACK:
                        name = _file_name(
                            f"{release['Stack']}-{release['Number']}-{release['ID'][:8]}"
                        )
                        paths = {f"{name}.json": f"/v1/release/{release['ID']}/evidence"}
                        self._capture(
                            self._root / "releases" / _file_name(row["Name"]), paths, query
                        )
        except CliError as error:
            self.errors.append(f"/v1/releases: {error}")

    def _targets(self, members: list[dict[str, Any]], nodes: list[dict[str, Any]]) -> list[Target]:
        options = self._call.options
        servers, requested = _list(options.text("server-id")), _list(options.text("node-id"))
        kind = options.text("node-class")
        chosen = [
            node["ID"]
            for node in nodes
            if (not requested or any(node["ID"].startswith(prefix) for prefix in requested))
            and (not kind or node["NodeClass"] == kind)
            and node["Status"] == "ready"
        ]
        max_nodes = options.number("max-nodes")
        return [
            *(
                Target({"server_id": name}, self._root / "server" / _file_name(name))
                for name in (member["Name"] for member in members if member["Status"] == "alive")
                if not servers or name in servers or name.partition(".")[0] in servers
            ),
            *(
                Target({"node_id": node_id}, self._root / "client" / node_id)
                for node_id in chosen[: MAX_NODES if max_nodes is None else max_nodes]
            ),
        ]

    def _capture(
        self,
        directory: Path,
        paths: dict[str, str],
        query: dict[str, str] | None = None,
        client: Client | None = None,
    ) -> bool:
        """Write each response to its file, and return whether all requests succeeded."""
        errors = []
        directory.mkdir(parents=True, exist_ok=True)
        if self._call.options.on("stale"):
            query = {**(query or {}), "stale": "true"}
        for name, path in paths.items():
            if self._call.options.on("verbose"):
                say(f"  {path} {query or ''}".rstrip())
            try:
                response = (client or self._client).raw("GET", path, query=query)
            except CliError as error:
                errors.append(f"{path} {query or ''}: {error}")
                continue
            if response.status in (200, 429):  # autopilot health returns 429 when unhealthy
                (directory / name).write_bytes(response.body)
            else:
                reason = response.body.decode("utf-8", "replace")
                errors.append(f"{path} {query or ''}: {response.status} {reason}")
        self.errors += errors
        return not errors

    def _follow(self, target: Target, end_s: float) -> None:
        """Capture a log to its file for the duration, using a dedicated thread and connection."""
        options = self._call.options
        query = {
            **target.query,
            "log_level": options.text("log-level") or "debug",
            "log_include_location": "true" if options.on("log-include-location") else None,
        }
        self._record(target.folder / "monitor.log", "/v1/agent/monitor", query, frames, end_s)

    def _events(self, end_s: float) -> None:
        """Capture events to their file for the duration, one JSON object per line."""
        options = self._call.options
        topics = urlencode([("topic", topic) for topic in options.many("event-topic")])
        query = {"index": options.number("event-index"), "namespace": "*"}
        path = f"/v1/event/stream?{topics}"
        self._record(self._root / "cluster" / "events.ndjson", path, query, _redacted_events, end_s)

    def _record(
        self,
        target: Path,
        path: str,
        query: dict[str, Any],
        decoded: Callable[[Iterator[bytes]], Iterator[bytes]],
        end_s: float,
    ) -> None:
        """Write a stream to a file, using a dedicated thread and connection."""
        target.parent.mkdir(parents=True, exist_ok=True)
        client, written = Client(self._client.settings), 0
        try:
            with (
                target.open("wb") as file,
                client.stream(path, query, doing="reading the stream") as chunks,
            ):
                for data in decoded(chunks):
                    written += file.write(data)
                    if self._clock.monotonic() >= end_s or written > MAX_LOG_BYTES:
                        return
        except (CliError, OSError) as error:
            self.errors.append(f"{path} {query}: {error}")


def _redacted_events(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Yield the complete lines after each chunk of the event stream, without the secrets in their payloads."""
    pending = b""
    for chunk in chunks:
        *lines, pending = (pending + chunk).split(b"\n")
        yield b"".join(_redacted_batch(line) for line in lines if line.strip())


def _redacted_batch(line: bytes) -> bytes:
    try:
        batch = json.loads(line)
    except ValueError as error:
        raise CliError("the event stream has a line that is not JSON") from error
    for event in batch.get("Events") or ():
        event["Payload"] = Redactor().redact(event.get("Payload"))
    return f"{json.dumps(batch)}\n".encode()


def _seconds(call: Call, flag: str, default: float) -> float:
    value = call.options.text(flag)
    if not value:
        return default
    duration_ns = duration_or_none(value)
    if duration_ns is None or duration_ns < 0:
        raise UsageError(f'-{flag} must be a duration such as 30s, not "{value}"')
    return duration_ns / 1e9


def _list(text: str) -> list[str]:
    return [item.strip() for item in text.split(",") if item.strip() not in ("", "all")]


def _file_name(name: str) -> str:
    """Convert a member name to a file name that cannot escape the archive."""
    return re.sub(r"[^A-Za-z0-9_.-]|^\.+", "_", name)
