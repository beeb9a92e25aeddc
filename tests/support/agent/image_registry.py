"""An image registry on loopback for pull tests. Images are built from the host's busybox."""

import base64
import contextlib
import gzip
import hashlib
import io
import json
import select
import shutil
import socket
import tarfile
import threading
import uuid
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

_MANIFEST = "application/vnd.docker.distribution.manifest.v2+json"


def _digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


class Registry:
    """Serves pushed images, and records manifest request paths in `requests`.

    login: the required "user:password", or "" for anonymous access.
    flows: while unset, layer downloads stall halfway. `partial_downloads` counts the stalled downloads, and `dropped` those that
    the client abandoned.
    """

    def __init__(self, port: int) -> None:
        self.host = f"127.0.0.1:{port}"
        self.requests: list[str] = []
        self.login = ""
        self.flows = threading.Event()
        self.flows.set()
        self.partial_downloads = self.dropped = 0
        # Every layer contains this, so that no daemon has it from an earlier test or run.
        self._id = uuid.uuid4().hex
        self._blobs: dict[str, bytes] = {}
        self._manifests: dict[str, bytes] = {}

    def push(
        self,
        repository: str,
        tag: str,
        *,
        says: str = "",
        stop_signal: str = "",
        health: dict[str, Any] | None = None,
        volumes: tuple[str, ...] = (),
    ) -> str:
        """Build an image with this text in /says and return its name. `health` is its HEALTHCHECK."""
        layer = _layer(says, self._id)
        config = {
            "architecture": "amd64",
            "os": "linux",
            "config": {
                "Env": ["PATH=/bin"],
                "StopSignal": stop_signal,
                "Healthcheck": health,
                "Volumes": {path: {} for path in volumes} or None,
            },
            "rootfs": {"type": "layers", "diff_ids": [_digest(layer)]},
        }
        packed, settings = gzip.compress(layer, mtime=0), json.dumps(config).encode()
        manifest = {
            "schemaVersion": 2,
            "mediaType": _MANIFEST,
            "config": self._blob(settings, "application/vnd.docker.container.image.v1+json"),
            "layers": [self._blob(packed, "application/vnd.docker.image.rootfs.diff.tar.gzip")],
        }
        raw = json.dumps(manifest).encode()
        for reference in (tag, _digest(raw)):
            self._manifests[f"/v2/{repository}/manifests/{reference}"] = raw
        return f"{self.host}/{repository}:{tag}"

    def forget(self) -> None:
        """Remove all images."""
        self._manifests.clear()

    def _blob(self, data: bytes, kind: str) -> dict[str, Any]:
        self._blobs[_digest(data)] = data
        return {"mediaType": kind, "size": len(data), "digest": _digest(data)}

    def admits(self, authorization: str) -> bool:
        """Whether a request with this header may read."""
        expected = f"Basic {base64.b64encode(self.login.encode()).decode()}"
        return not self.login or authorization == expected

    def send(self, data: bytes, connection: socket.socket) -> None:
        """Send a layer. While stalled, trickle bytes to detect a daemon that has given up."""
        at = len(data) // 2
        connection.sendall(data[:at])
        self.partial_downloads += not self.flows.is_set()
        while not self.flows.wait(0.02):
            if not _is_sent(data[at : at + 1], connection):
                self.dropped += 1
                return
            at += 1
        connection.sendall(data[at:])

    def response_for(self, path: str) -> tuple[str, bytes] | None:
        """Return the content type and body for a path, or None."""
        if "/manifests/" in path:
            self.requests.append(path)
        if path == "/v2/":
            return "application/json", b"{}"
        if path in self._manifests:
            return _MANIFEST, self._manifests[path]
        blob = self._blobs.get(path.rsplit("/", 1)[-1])
        return None if blob is None else ("application/octet-stream", blob)


def _is_sent(data: bytes, connection: socket.socket) -> bool:
    """Return False if the peer has disconnected. A peer with unread bytes sends a reset."""
    try:
        readable, _, _ = select.select([connection], [], [], 0)
        if readable and not connection.recv(1, socket.MSG_PEEK):
            return False
        connection.sendall(data)
    except ConnectionError:
        return False
    return True


def _layer(says: str, registry_id: str) -> bytes:
    busybox = shutil.which("busybox")
    assert busybox is not None, "busybox-static is not installed"
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, data, mode in (
            ("bin/busybox", Path(busybox).read_bytes(), 0o755),
            ("says", says.encode(), 0o644),
            ("registry", registry_id.encode(), 0o644),
        ):
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(data), mode
            archive.addfile(entry, io.BytesIO(data))
        for applet in ("sh", "cat", "sleep", "echo"):
            entry = tarfile.TarInfo(f"bin/{applet}")
            entry.type, entry.linkname = tarfile.SYMTYPE, "busybox"
            archive.addfile(entry)
    return buffer.getvalue()


@contextlib.contextmanager
def registry() -> Iterator[Registry]:
    """Run a registry for the duration of the block."""

    class Handler(BaseHTTPRequestHandler):
        # Docker tries TLS first. The containerd image store falls back only if the error has a status line.
        default_request_version = "HTTP/1.0"

        def do_GET(self) -> None:
            if not served.admits(self.headers.get("Authorization", "")):
                self.send_response(401)
                self.send_header("WWW-Authenticate", 'Basic realm="images"')
                self.send_header("Content-Length", "0")
                self.end_headers()
                return
            response = served.response_for(self.path)
            if response is None:
                self.send_error(404)
                return
            kind, data = response
            self.send_response(200)
            self.send_header("Content-Type", kind)
            self.send_header("Content-Length", str(len(data)))
            self.send_header("Docker-Content-Digest", _digest(data))
            self.end_headers()
            if self.command == "GET" and kind == "application/octet-stream" and len(data) > 10_000:
                served.send(data, self.connection)
            elif self.command == "GET":
                self.wfile.write(data)

        do_HEAD = do_GET  # noqa: N815 - the name is the library's

        def log_message(self, *_: object) -> None:
            """Suppress request logging."""

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    served = Registry(server.server_port)
    thread = threading.Thread(target=server.serve_forever, daemon=True)
    thread.start()
    try:
        yield served
    finally:
        served.flows.set()
        server.shutdown()
        server.server_close()
        thread.join()
