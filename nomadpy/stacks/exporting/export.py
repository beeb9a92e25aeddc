"""Download a stack's data into a new directory, which appears only once all of it is verified and on disk."""

import contextlib
import hashlib
import os
import shlex
import shutil
import tempfile
from collections.abc import Collection, Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError, UsageError, if_interrupted
from nomadpy.api_client.routes.moving import Events, export_volumes
from nomadpy.api_client.routes.nodes import list_nodes
from nomadpy.api_client.routes.volumes import volume_details
from nomadpy.api_client.settings import format_command
from nomadpy.importers.model import slug
from nomadpy.models.nodes.volume_transfer import TransferEvent
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.files.atomic_file import replace_file, sync_path
from nomadpy.runtime.printable import each_line, one_line, size
from nomadpy.runtime.units import SECOND
from nomadpy.stacks.data_changes import written_files
from nomadpy.stacks.deployed import read_stack
from nomadpy.stacks.exporting import compose_files
from nomadpy.stacks.exporting.archives import check_archive, file_archive
from nomadpy.stacks.exporting.plan import ExportPlan, Part, plan_export
from nomadpy.stacks.lock import DeployLock

_NEVER_INCLUDED = (
    "the project's files and images, which Docker Compose builds or pulls again",
    "variables and secrets that only the cluster has, so compare `nomadpy env list` with your .env",
    "host names, HTTPS certificates and schedules, so add `ports` or a proxy",
    "databases of `nomadpy postgres`, and whatever containers wrote outside their mounts",
)


class Export(NamedTuple):
    """times_ns: the moment of each capture."""

    plan: ExportPlan
    times_ns: Sequence[int]

    def describe(self, directory: str) -> str:
        """Return how to start from the export in `directory`, and what it lacks."""
        script = shlex.quote(os.path.join(directory, compose_files.SCRIPT))
        lines = []
        if self.plan.is_running and self.times_ns:
            lines += [
                f"The stack is running, and writes made after {_utc(min(self.times_ns)):%F %T} UTC may be missing.",
                "For a final move, run `nomadpy down`, and export it again.",
            ]
        if self.plan.is_running and len(self.times_ns) > 1:
            span_s = (max(self.times_ns) - min(self.times_ns)) / SECOND
            lines.append(
                f"The volumes are on several hosts, and were captured within {span_s:.1f}s, databases first."
            )
        lines += [
            *self.plan.notes,
            "The export does not include:",
            *(f"  - {omission}" for omission in (*self.plan.omissions, *_NEVER_INCLUDED)),
            "",
            "To start it with Docker Compose, here or on a machine that you copy it to, run in the project's directory:",
            f"  sh {script}",
            "  docker compose up -d",
        ]
        return each_line(lines)


@if_interrupted("Nothing was exported, and the stack is unchanged.")
def export_stack(
    client: Client,
    name: str,
    destination: str,
    lock: DeployLock,
    service_names: Collection[str] = (),
) -> Export:
    """Export a stack that is running or down. service_names: see `plan_export`. Raises CliError.

    The lock keeps deployments away until every volume is captured.
    """
    if client.settings.namespace == "*":
        raise UsageError("Specify a single namespace instead of *")
    if not destination or os.path.lexists(destination):
        raise CliError(one_line(f'"{destination}" exists. Name a new directory for the export.'))
    _check_access(client)
    try:
        with _new_directory(Path(destination)) as directory, contextlib.ExitStack() as transfers:
            with lock:
                namespace = client.settings.namespace or "default"
                lock.acquire(namespace, slug(name))
                state = read_stack(client, namespace, slug(name))
                plan = plan_export(state, written_files(client, state, state.specs), service_names)
                hosts = _check_volumes(client, plan)
                started = [_capture(client, parts, transfers) for parts in plan.captures]
            export = Export(plan, [time_ns for time_ns, _ in started])
            for parts, (_, events) in zip(plan.captures, started, strict=True):
                for part in parts:
                    _download(client, part, events, directory, hosts)
            _write_rest(client, export, directory)
    except OSError as error:
        raise CliError(
            one_line(f"Nothing was exported: cannot write {destination}: {error}")
        ) from error
    except CliError as error:
        raise CliError(f"{error}\nNothing was exported.") from error
    return export


@contextlib.contextmanager
def _new_directory(destination: Path) -> Iterator[Path]:
    """Only its owner can read it."""
    parent = destination.absolute().parent
    partial = Path(tempfile.mkdtemp(prefix=f"{destination.name}.incomplete-", dir=parent))
    try:
        yield partial
        sync_path(partial)
        partial.rename(destination)
        sync_path(parent)
    finally:
        shutil.rmtree(partial, ignore_errors=True)


def _check_access(client: Client) -> None:
    """A token that cannot see some of the data must not get an export that looks complete."""
    try:
        token = client.get("/v1/acl/token/self", doing="checking the token")
    except CliError as error:
        if error.has_code("acl-disabled"):
            return
        raise
    if token["Type"] != "management":
        raise CliError("Exporting a stack's data requires a management token.")


def _check_volumes(client: Client, plan: ExportPlan) -> dict[str, str]:
    """Return the nodes' names by ID, unless a volume lacks its data right now."""
    hosts = {node.id: node.name for node in list_nodes(client)}
    for stub in filter(None, (part.volume for part in plan.parts)):
        volume = volume_details(client, stub)
        operation = volume.operation
        problem = ""
        if operation and operation.step and operation.kind != "backup":
            problem = f"has a {operation.kind} in progress"
        elif volume.restore_incomplete:
            problem = "has an unfinished restore"
        elif volume.state != "ready":
            problem = f"is {volume.state} on {hosts.get(volume.node_id, volume.node_id)}"
        if problem:
            hint = format_command(
                client.settings, "volume status", [stub.id[:8]], namespace=stub.namespace
            )
            raise CliError(one_line(f'The volume "{stub.name}" {problem}. See: {hint}'))
    return hosts


def _capture(
    client: Client, parts: Sequence[Part], transfers: contextlib.ExitStack
) -> tuple[int, Events]:
    """Wait until a node has captured its volumes. It keeps them until their download, so that the next can start now."""
    volumes = [part.volume for part in parts if part.volume]
    client.report(one_line(f"Capturing {', '.join(volume.name for volume in volumes)}"))
    events = transfers.enter_context(contextlib.closing(export_volumes(client, volumes)))
    captured, _ = next(events)
    return captured.time, events


def _download(
    client: Client, part: Part, events: Events, directory: Path, hosts: dict[str, str]
) -> None:
    assert part.volume is not None
    path = _archive_path(directory, part)
    done = TransferEvent()
    with path.open("xb") as file:
        while done.kind != "done":
            done, data = next(events)
            file.write(data)
        file.flush()
        os.fsync(file.fileno())
    received = part.volume.id, _digest(path), check_archive(path, part.file_name)
    if received != (done.volume_id, done.sha256, done.entries):
        raise CliError(f"The archive {path.name} differs from what its host sent. Try again.")
    host = hosts.get(part.volume.node_id, part.volume.node_id)
    text = f'Exported volume "{part.volume.name}" from {host} ({size(done.size)}, verified)'
    client.report(one_line(text), "volume", part.volume.name)
    if done.skipped:
        client.warn(
            f"Sockets and devices hold no data, and were left out of {path.name}: {done.skipped}"
        )


def _write_rest(client: Client, export: Export, directory: Path) -> None:
    plan = export.plan
    now_ns = SystemClock.now_ns()
    for part in plan.files:
        assert part.written is not None
        archive = file_archive(part.written, part.file_name, now_ns // SECOND)
        replace_file(_archive_path(directory, part), archive, 0o600)
        client.report(one_line(f'Exported what "{part.written.task}" wrote to {part.written.path}'))
    suffix = f"{_utc(now_ns):%Y%m%d-%H%M%S}"
    texts = {
        compose_files.OVERRIDE: compose_files.override_file(plan, suffix),
        compose_files.SCRIPT: compose_files.load_script(plan, suffix),
        "README.txt": f'The data of stack "{plan.stack}".\n\n{export.describe("THIS_DIRECTORY")}\n',
    }
    for name, text in texts.items():
        replace_file(directory / name, text.encode(), 0o644)
    # With a truncated override file, the services would start without their data.
    paths = [_archive_path(directory, part) for part in plan.parts]
    paths.append(directory / compose_files.OVERRIDE)
    checksums = "".join(f"{_digest(path)}  {path.name}\n" for path in paths)
    replace_file(directory / compose_files.CHECKSUMS, checksums.encode(), 0o644)


def _archive_path(directory: Path, part: Part) -> Path:
    return directory / f"{part.name}.tar.gz"


def _digest(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def _utc(time_ns: int) -> datetime:
    return datetime.fromtimestamp(time_ns // SECOND, UTC)
