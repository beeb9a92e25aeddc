"""Find a running Docker daemon or start a private one, and build a test image without a registry."""

import io
import os
import shutil
import subprocess
import tarfile
from pathlib import Path
from typing import Any

from nomadpy.demo.client import until
from nomadpy.runtime.files.presence import exists

DEFAULT_SOCKET = "/var/run/docker.sock"
IMAGE = "nomadpy/busybox:local"
BUSYBOX = "/bin/busybox"
APPLETS = ("sh", "sleep", "echo", "cat", "ls", "httpd", "nc", "wget", "id", "env", "kill", "true")


class DockerUnavailableError(Exception):
    """No daemon is reachable and none could be started. The message gives the reason."""


class Docker:
    """A reachable Docker daemon. `close` stops it if this module started it."""

    def __init__(self, endpoint: str, process: subprocess.Popen[bytes] | None = None) -> None:
        self.endpoint = endpoint
        self._process = process

    def client(self) -> Any:
        """Return a Docker SDK client, which the caller must close."""
        import docker

        return docker.DockerClient(base_url=self.endpoint, timeout=20)

    def close(self) -> None:
        """Stop the daemon and its containers if this module started it."""
        if self._process is None or self._process.poll() is not None:
            return
        self._process.terminate()
        try:
            self._process.wait(20)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()


def find_or_start(folder: Path) -> Docker:
    """Return the daemon at DOCKER_HOST or the system daemon. If it is unreachable, start a private one under `folder`.

    Raises DockerUnavailableError.
    """
    endpoint = os.environ.get("DOCKER_HOST") or f"unix://{DEFAULT_SOCKET}"
    if _responds(endpoint):
        return Docker(endpoint)
    return start_private(folder)


def start_private(folder: Path) -> Docker:
    """Start an isolated daemon under `folder`. Raises DockerUnavailableError with the end of its log."""
    # Debian leaves these directories, which also have iptables, off an ordinary user's PATH.
    path = f"{os.environ.get('PATH', os.defpath)}:/usr/local/sbin:/usr/sbin:/sbin"
    binary = shutil.which("dockerd", path=path)
    if binary is None:
        raise DockerUnavailableError(
            "no Docker daemon is reachable, and dockerd is not installed (Debian: docker.io)"
        )
    if os.geteuid() != 0:
        raise DockerUnavailableError(
            "no Docker daemon is reachable, and starting one requires root"
        )
    folder.mkdir(parents=True, exist_ok=True)
    log_file = folder / "dockerd.log"
    # Unix socket paths have a short length limit, and the directory may be deeply nested.
    socket_file = Path("/run") / f"nomadpy-docker-{os.getpid()}.sock"
    failures: list[str] = []
    for extra in (
        [],
        ["--iptables=false", "--ip6tables=false", "--storage-driver=vfs"],
        ["--iptables=false", "--bridge=none", "--storage-driver=vfs"],
    ):
        with log_file.open("wb") as log:
            process = subprocess.Popen(
                [
                    binary,
                    f"--host=unix://{socket_file}",
                    f"--data-root={folder / 'data'}",
                    f"--exec-root={folder / 'exec'}",
                    f"--pidfile={folder / 'dockerd.pid'}",
                    *extra,
                ],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=os.environ | {"PATH": path},
                start_new_session=True,
            )
        endpoint = f"unix://{socket_file}"
        try:
            until(
                lambda p=process, e=endpoint: p.poll() is not None or _responds(e),  # type: ignore[misc]
                seconds=30,
                what="dockerd",
                every_s=0.1,
            )
        except TimeoutError as error:
            failures.append(str(error))
        if process.poll() is None and _responds(endpoint):
            return Docker(endpoint, process)
        if process.poll() is None:
            process.kill()
            process.wait()
        failures.append(_last_log_line(log_file))
    raise DockerUnavailableError("dockerd failed to start: " + " / ".join(failures))


def make_image(docker: Docker, tag: str = IMAGE) -> str:
    """Build a small image from the host's static busybox if it does not exist yet, and return its tag.

    Raises DockerUnavailableError if there is no static busybox.
    """
    busybox = Path(BUSYBOX)
    if not exists(busybox):
        raise DockerUnavailableError(f"{BUSYBOX} is missing (Debian: busybox-static)")
    client = docker.client()
    try:
        if any(tag in image.tags for image in client.images.list()):
            return tag
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w") as archive:
            archive.add(busybox, arcname="bin/busybox")
            for applet in APPLETS:
                link = tarfile.TarInfo(f"bin/{applet}")
                link.type, link.linkname = tarfile.SYMTYPE, "busybox"
                archive.addfile(link)
            for name in ("tmp", "etc", "proc", "sys", "dev"):
                directory = tarfile.TarInfo(name)
                directory.type = tarfile.DIRTYPE
                directory.mode = 0o1777 if name == "tmp" else 0o755
                archive.addfile(directory)
        repository, _, label = tag.rpartition(":")
        client.api.import_image_from_data(packed.getvalue(), repository=repository, tag=label)
    finally:
        client.close()
    return tag


def _responds(endpoint: str) -> bool:
    import docker
    import requests

    if endpoint.startswith("unix://") and not exists(endpoint.removeprefix("unix://")):
        return False
    client: Any = None
    try:
        client = docker.DockerClient(base_url=endpoint, timeout=5)
        return bool(client.ping())
    except docker.errors.DockerException, requests.RequestException, OSError:
        return False
    finally:
        if client is not None:
            client.close()


def _last_log_line(log_file: Path) -> str:
    lines = log_file.read_text(encoding="utf-8", errors="replace").strip().splitlines()
    return lines[-1][:300] if lines else "no log output"
