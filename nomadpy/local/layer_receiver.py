"""Get single layers out of Docker, by letting it push to a write-only registry on loopback.

`docker save` always writes a whole image, but a push can be limited to some layers:

- The containerd image store skips the blobs that the registry has, so this one claims to have them all. The manifest then
  shows which compressed blob is which layer, and a second push fetches the needed ones.
- The classic store has to compress a layer to learn its digest, which takes ten times as long as saving it. It starts with the
  top layers, which are the ones that change, so the push is canceled once they have arrived.

Other users of the machine can connect too, so only what the image's ID vouches for is used.
"""

import contextlib
import hashlib
import itertools
import socket
import socketserver
import subprocess
import threading
from collections import deque
from collections.abc import Callable, Collection, Iterator
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import msgspec

from nomadpy.api_client.errors import CliError
from nomadpy.local.docker_cli import Docker, LocalImage
from nomadpy.models.images import CHUNK_BYTES, DIGEST, MAX_CONFIG_BYTES, MAX_IMAGE_BYTES, MAX_LAYERS

REPOSITORY = "nomadpy-export"
CONTACT_S = 15.0
_POLL_S = 0.01
_STALL_S = 120.0
_MAX_FILES = 8 * MAX_LAYERS
_UPLOADS = f"/v2/{REPOSITORY}/blobs/uploads/"


class _Descriptor(msgspec.Struct):
    digest: str = ""


class _Manifest(msgspec.Struct):
    config: _Descriptor
    layers: list[_Descriptor]


def receive_layers(
    docker: Docker, image: LocalImage, layers: Collection[str], directory: Path
) -> tuple[Path, dict[str, Path]]:
    """Return the files of the configuration and of `layers`, from the containerd store. Raises CliError or OSError."""
    with _receiving(docker, image, directory) as (receiver, tag):
        receiver.wanted = set()
        _push(docker, tag, receiver)
        manifest = receiver.manifest_of(image)
        blobs = dict(zip(image.layers, (layer.digest for layer in manifest.layers), strict=True))
        receiver.wanted = {manifest.config.digest, *(blobs[layer] for layer in layers)}
        _push(docker, tag, receiver)
        files = receiver.blobs
        if receiver.wanted - files.keys():
            raise CliError("Docker did not push every layer")
        return files[manifest.config.digest], {layer: files[blobs[layer]] for layer in layers}


def receive_top_layers(
    docker: Docker, image: LocalImage, directory: Path, accept: Callable[[Path], bool]
) -> None:
    """Pass unverified blobs from the classic store to `accept`, until it returns True. Raises CliError or OSError."""
    with _receiving(docker, image, directory) as (receiver, tag):

        def has_enough() -> bool:
            return any(accept(receiver.arrivals.popleft()) for _ in range(len(receiver.arrivals)))

        _push(docker, tag, receiver, has_enough)


def _shares_loopback(docker: Docker) -> bool:
    """A rootless daemon, or one in a virtual machine such as Docker Desktop's, has its own loopback interface."""
    name, _, options = docker.run("info", "--format={{.Name}} {{.SecurityOptions}}").partition(" ")
    return "rootless" not in options and (bool(docker.ssh_url) or name == socket.gethostname())


def _push(
    docker: Docker, tag: str, receiver: Receiver, has_enough: Callable[[], bool] = bool
) -> None:
    command = ["docker", "push", tag]
    if docker.ssh_url:
        address = f"127.0.0.1:{receiver.port}"
        # Without its connection, the remote command exits at its next line of output.
        # A shared connection would keep the port forwarded after the push.
        options = ["-oExitOnForwardFailure=yes", "-oControlPath=none", "-oConnectTimeout=10"]
        command = ["ssh", *options, "-R", f"{address}:{address}", "--", docker.ssh_url, *command]
    quiet = subprocess.DEVNULL
    with subprocess.Popen(
        command, env=docker.environment, stdin=quiet, stdout=quiet, stderr=quiet
    ) as push:
        try:
            for polls in itertools.count():
                docker.cancellation.check()
                with contextlib.suppress(subprocess.TimeoutExpired):
                    push.wait(_POLL_S)
                if has_enough() or push.returncode == 0:
                    return
                if push.returncode or (polls * _POLL_S > CONTACT_S and not receiver.was_contacted):
                    raise CliError("docker push failed")
        finally:
            push.kill()


@contextlib.contextmanager
def _receiving(
    docker: Docker, image: LocalImage, directory: Path
) -> Iterator[tuple[Receiver, str]]:
    """Yield a running registry, and a temporary tag of the image that points to it."""
    # Removing that tag would delete an image that has no other.
    if not image.repo_tags or image.selector or not _shares_loopback(docker):
        raise CliError("this Docker cannot push the image to this machine")
    with Receiver(directory) as receiver:
        tag = f"127.0.0.1:{receiver.port}/{REPOSITORY}:latest"
        threading.Thread(target=receiver.serve_forever, args=(_POLL_S,), daemon=True).start()
        try:
            docker.run("tag", "--", image.id, tag)
            yield receiver, tag
        finally:
            receiver.shutdown()
            with contextlib.suppress(CliError):
                docker.run("image", "rm", "--no-prune", tag)


class Receiver(socketserver.ThreadingTCPServer):
    """wanted: the blobs that it admits to lacking, or None for all. blobs, manifests: the received files, by their verified digest."""

    daemon_threads = True
    request_queue_size = MAX_LAYERS

    def __init__(self, directory: Path) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.port = self.server_address[1]
        self.wanted: set[str] | None = None
        self.arrivals = deque[Path]()
        self.blobs: dict[str, Path] = {}
        self.manifests: dict[str, Path] = {}
        self.uploads: dict[str, Path] = {}
        self.remaining_bytes = 2 * MAX_IMAGE_BYTES
        self.was_contacted = False
        self._directory, self._numbers = directory, itertools.count()

    def new_file(self) -> Path:
        """Raises ValueError above the limit."""
        if (number := next(self._numbers)) >= _MAX_FILES:
            raise ValueError("too many uploads")
        return self._directory / f"upload-{number}"

    def manifest_of(self, image: LocalImage) -> _Manifest:
        """Return the manifest whose digest is the image's ID. Raises CliError, also if that is an index."""
        with (
            contextlib.suppress(KeyError, msgspec.DecodeError),
            self.manifests[image.id].open("rb") as file,
        ):
            return msgspec.json.decode(file.read(MAX_CONFIG_BYTES), type=_Manifest)
        raise CliError("Docker did not push the image's manifest")


class _Handler(BaseHTTPRequestHandler):
    """The push half of the OCI distribution API. Each connection carries one request."""

    server: Receiver
    timeout = _STALL_S

    def handle(self) -> None:
        with contextlib.suppress(OSError, ValueError, KeyError):
            if self.connection.recv(1, socket.MSG_PEEK) == b"\x16":
                # Docker tries TLS first, and falls back when the response is HTTP.
                self.connection.recv(CHUNK_BYTES)
                self.wfile.write(b"HTTP/1.0 400 Bad Request\r\n\r\n")
            else:
                self.server.was_contacted = True
                super().handle()

    def log_message(self, *_: object, **__: object) -> None:
        pass

    def do_GET(self) -> None:
        self._respond(200 if self.path == "/v2/" else 404, {})

    def do_HEAD(self) -> None:
        digest = self.path.removeprefix(f"/v2/{REPOSITORY}/blobs/")
        received = self.server.blobs.get(digest)
        is_declined = self.server.wanted is not None and digest not in self.server.wanted
        if DIGEST.fullmatch(digest) and (received or is_declined):
            size = received.stat().st_size if received else 1
            self._respond(200, {"Docker-Content-Digest": digest, "Content-Length": str(size)})
        else:
            self._respond(404, {})

    def do_POST(self) -> None:
        self._continue(self.server.new_file(), 0)

    def do_PATCH(self) -> None:
        path = self.server.uploads.pop(self.path)
        self._continue(path, self._append(path))

    def do_PUT(self) -> None:
        url, server = urlsplit(self.path), self.server
        is_blob = url.path.startswith(_UPLOADS)
        path = server.uploads.pop(url.path) if is_blob else server.new_file()
        self._append(path)
        with path.open("rb") as file:
            digest = f"sha256:{hashlib.file_digest(file, 'sha256').hexdigest()}"
        if is_blob and parse_qs(url.query).get("digest") != [digest]:
            self._respond(400, {})
            return
        (server.blobs if is_blob else server.manifests)[digest] = path
        if is_blob:
            server.arrivals.append(path)
        self._respond(201, {"Docker-Content-Digest": digest})

    def _continue(self, path: Path, size: int) -> None:
        """An upload is listed only between requests, so that nothing can append to a file after it is hashed."""
        location = _UPLOADS + path.name
        self.server.uploads[location] = path
        self._respond(
            202,
            {
                "Location": location,
                "Docker-Upload-UUID": path.name,
                "Range": f"0-{max(size - 1, 0)}",
            },
        )

    def _append(self, path: Path) -> int:
        with path.open("ab") as file:
            for size in self._body_parts():
                if not 0 <= size <= self.server.remaining_bytes:
                    raise ValueError("invalid size")
                self.server.remaining_bytes -= size
                for start in range(0, size, CHUNK_BYTES):
                    if not file.write(self.rfile.read(min(CHUNK_BYTES, size - start))):
                        raise ValueError("incomplete body")
            return file.tell()

    def _body_parts(self) -> Iterator[int]:
        """Yield the size of each part, which the caller then reads."""
        if self.headers.get("Transfer-Encoding") != "chunked":
            yield int(self.headers.get("Content-Length", 0))
            return
        while size := int(self.rfile.readline(32), 16):
            yield size
            self.rfile.readline(2)
        self.rfile.readline(2)

    def _respond(self, status: int, headers: dict[str, str]) -> None:
        self.send_response_only(status)
        defaults = {
            "Content-Length": "0",
            "Content-Type": "application/octet-stream",
            "Docker-Distribution-API-Version": "registry/2.0",
        }
        for name, value in (defaults | headers).items():
            self.send_header(name, value)
        self.end_headers()
