"""The routes that move data from Docker Compose into volumes, and out of them. Functions raise CliError."""

import contextlib
import http.client
from collections.abc import Generator, Iterator, Sequence

import msgspec

from nomadpy.api_client.client import Client, Query
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.views import view
from nomadpy.models.nodes.compose_project import ComposeProject
from nomadpy.models.nodes.host_volume import HostVolumeStub
from nomadpy.models.nodes.volume_contents import VolumeDigest
from nomadpy.models.nodes.volume_transfer import MAX_CHUNK_BYTES, TransferEvent
from nomadpy.runtime.printable import one_line

_SILENCE_S = 120
_MAX_LINE_BYTES = 64 << 10

Events = Generator[tuple[TransferEvent, bytes]]
"""Each event with the bytes that follow it. Closing this cancels the transfer."""


def compose_project(
    client: Client, node_id: str, project: str, *, change_times: bool = False
) -> ComposeProject:
    """Return what a Compose project has on a node."""
    query = {"node_id": node_id, "project": project, "change_times": change_times}
    doing = "looking for the project under Docker Compose"
    return view(ComposeProject, client.get("/v1/client/compose-project", query, doing=doing))


def copy_compose_data(
    client: Client, volume: HostVolumeStub, project: str, source: str, file_name: str = ""
) -> TransferEvent:
    """Fill an empty volume from a project's data on its node, and return the node's confirmation."""
    query = {
        "node_id": volume.node_id,
        "project": project,
        "source": source,
        "volume_id": volume.id,
        "file_name": file_name,
    }
    doing = f'copying {one_line(source)} to volume "{volume.name}"'
    path = "/v1/client/compose-project/copy"
    with contextlib.closing(_transfer(client, "POST", path, query, doing)) as events:
        return next(event for event, _ in events if event.kind == "done")


def volume_digest(
    client: Client, volume: HostVolumeStub, mount_points: Sequence[str], max_bytes: int | None
) -> VolumeDigest:
    """Have a volume's node summarize its files. See `DigestRequest`."""
    query = {
        "namespace": volume.namespace,
        "node_id": volume.node_id,
        "volume_id": volume.id,
        "mount_points": ":".join(mount_points),
        "max_bytes": None if max_bytes is None else str(max_bytes),
    }
    doing = f'reading volume "{volume.name}"'
    return view(VolumeDigest, client.get("/v1/client/volumes/digest", query, doing=doing))


def export_volumes(client: Client, volumes: Sequence[HostVolumeStub]) -> Events:
    """Export volumes of one node. The first event is `captured`, and each volume in turn has its `data` and a `done`."""
    query = {"node_id": volumes[0].node_id, "volume_ids": ",".join(volume.id for volume in volumes)}
    doing = one_line(f"exporting {', '.join(volume.name for volume in volumes)}")
    return _transfer(client, "GET", "/v1/client/volumes/export", query, doing)


def _transfer(client: Client, method: str, path: str, query: Query, doing: str) -> Events:
    with client.stream(path, query, doing=doing, timeout_s=_SILENCE_S, method=method) as chunks:
        yield from decode_events(chunks, doing)


def decode_events(chunks: Iterator[bytes], doing: str) -> Events:
    """Yield all but the `working` events. The caller stops after the last that it expects, so the stream's end is an error."""
    buffer = b""

    def receive() -> bool:
        nonlocal buffer
        try:
            chunk = next(chunks, b"")
        except (OSError, http.client.HTTPException) as error:
            raise CliError(f"Error {doing}: the connection was lost ({error}).") from error
        buffer += chunk
        return bool(chunk)

    while True:
        while b"\n" not in buffer and len(buffer) < _MAX_LINE_BYTES and receive():
            pass
        line, _, buffer = buffer.partition(b"\n")
        try:
            event = msgspec.json.decode(line, type=TransferEvent)
        except msgspec.DecodeError, UnicodeError:
            # An error that occurs after the response has begun is appended as text.
            reason = line[:_MAX_LINE_BYTES].decode(errors="replace") or "the transfer ended early"
            raise CliError(one_line(f"Error {doing}: {reason}.")) from None
        size = event.size if event.kind == "data" else 0
        while size <= MAX_CHUNK_BYTES and len(buffer) < size and receive():
            pass
        if not 0 <= size <= len(buffer):
            raise CliError(f"Error {doing}: the transfer ended early.")
        data, buffer = buffer[:size], buffer[size:]
        if event.kind != "working":
            yield event, data
