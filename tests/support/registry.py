"""Debian's `docker-registry`, with tags that a test can move and delete.

Docker accepts plain HTTP only on loopback, so the daemon must be in the same network namespace, or the registry needs `tls`.
For stalled downloads, use the mock in `agent/image_registry.py`.
"""

import base64
import contextlib
import gzip
import hashlib
import io
import json
import re
import shutil
import socket
import ssl
import subprocess
import tarfile
import tempfile
import urllib.request
from pathlib import Path

import bcrypt

from tests.support.waiting import wait

_MANIFEST = "application/vnd.docker.distribution.manifest.v2+json"
_INDEX = "application/vnd.docker.distribution.manifest.list.v2+json"
_CONFIG = "application/vnd.docker.container.image.v1+json"
_LAYER = "application/vnd.docker.image.rootfs.diff.tar.gzip"
_USER_AGENT = "test-publisher"


class Registry:
    """Create one with `running_registry`. Methods take names without the host, such as "app:1.0".

    host: the address and port that image names start with. ca_file: the self-signed certificate, or None.
    """

    def __init__(self, directory, address, port, login, tls):
        with socket.create_server((address, port)) as listener:
            self._address = listener.getsockname()
        self.host = f"{address}:{self._address[1]}"
        self.ca_file = directory / "ca.crt" if tls else None
        self._url = f"{'https' if tls else 'http'}://{self.host}/v2"
        self._directory, self._log, self._process = directory, directory / "log", None
        self.gzip_level = 1
        self._headers = {"User-Agent": _USER_AGENT}
        storage = {"filesystem": {"rootdirectory": str(directory)}, "delete": {"enabled": True}}
        config = {
            "version": "0.1",
            "log": {"level": "error"},
            "storage": storage,
            "http": {"addr": self.host},
        }
        if login:
            config["auth"] = self._require_login(login)
        if tls:
            config["http"]["tls"] = self._create_certificate(address)
        (directory / "config.yml").write_text(json.dumps(config))

    def start(self):
        """Start the registry, or end an outage. It keeps its address and its images."""
        if self._process:
            return
        with self._log.open("ab") as log:
            command = ["docker-registry", "serve", self._directory / "config.yml"]
            self._process = subprocess.Popen(command, stdout=log, stderr=log)

        def is_listening():
            assert self._process.poll() is None, self._log.read_text()
            with socket.socket() as probe:
                return probe.connect_ex(self._address) == 0

        wait(is_listening, "the registry to listen")

    def stop(self):
        if self._process:
            self._process.kill()
            self._process.wait()
            self._process = None

    @contextlib.contextmanager
    def outage(self):
        """Refuse connections during the block."""
        self.stop()
        try:
            yield
        finally:
            self.start()

    def publish(self, name, version, *, created="2024-01-01T00:00:00Z", architectures=()):
        """Point a tag at a busybox image with `version` in /version, and return its digest.

        architectures: such as ("arm64", "amd64"), for a multi-platform index. Each has this machine's busybox.
        """
        repository, tag = _split(name)
        layers = [_busybox_layer(), _layer({"version": f"{version}\n".encode()})]
        manifests = []
        for architecture in architectures or [_native_architecture()]:
            platform = {"os": "linux", "architecture": architecture}
            config = platform | {
                "created": created,
                "config": {"Env": ["PATH=/bin"], "Cmd": ["sleep", "3600"]},
                "rootfs": {"type": "layers", "diff_ids": [_digest(layer) for layer in layers]},
            }
            manifest = self._put_image(repository, "" if architectures else tag, config, layers)
            manifests.append(manifest | {"platform": platform})
        if not architectures:
            return manifests[0]["digest"]
        return self._put_manifest(repository, tag, _INDEX, manifests=manifests)["digest"]

    def delete_tag(self, name):
        """Delete a tag. Its image can still be pulled by digest."""
        repository, tag = _split(name)
        # Version 2 of the registry has no API for this.
        repositories = self._directory / "docker/registry/v2/repositories"
        shutil.rmtree(repositories / repository / "_manifests/tags" / tag)

    def delete_manifest(self, repository, digest):
        """Delete an image, and the tags that point at it."""
        self._send("DELETE", f"{self._url}/{repository}/manifests/{digest}")

    def requests(self):
        """Return the method, path and status of every request so far, except for this object's own."""
        rows = re.findall(r'"([A-Z]+) (\S+) HTTP/\S+" (\d+) (.*)', self._log.read_text())
        return [
            (method, path, int(status))
            for method, path, status, rest in rows
            if _USER_AGENT not in rest
        ]

    def _require_login(self, login):
        user, _, password = login.encode().partition(b":")
        file = self._directory / "htpasswd"
        file.write_bytes(user + b":" + bcrypt.hashpw(password, bcrypt.gensalt(4)))
        self._headers["Authorization"] = f"Basic {base64.b64encode(login.encode()).decode()}"
        return {"htpasswd": {"realm": "images", "path": str(file)}}

    def _create_certificate(self, address):
        key = self._directory / "private.key"
        request = f"req -x509 -newkey rsa:2048 -nodes -subj /CN=registry -addext subjectAltName=IP:{address}"
        command = ["openssl", *request.split(), "-keyout", key, "-out", self.ca_file]
        subprocess.run(command, check=True, capture_output=True)
        return {"certificate": str(self.ca_file), "key": str(key)}

    def _put_image(self, repository, tag, config, layers):
        compressed = (
            gzip.compress(layer, compresslevel=self.gzip_level, mtime=0) for layer in layers
        )
        return self._put_manifest(
            repository,
            tag,
            _MANIFEST,
            config=self._put_blob(repository, _CONFIG, json.dumps(config).encode()),
            layers=[self._put_blob(repository, _LAYER, layer) for layer in compressed],
        )

    def _put_manifest(self, repository, tag, media_type, **fields):
        data = json.dumps({"schemaVersion": 2, "mediaType": media_type, **fields}).encode()
        url = f"{self._url}/{repository}/manifests/{tag or _digest(data)}"
        self._send("PUT", url, data, media_type)
        return _descriptor(media_type, data)

    def _put_blob(self, repository, media_type, data):
        upload = self._send("POST", f"{self._url}/{repository}/blobs/uploads/")["Location"]
        self._send("PUT", f"{upload}&digest={_digest(data)}", data)
        return _descriptor(media_type, data)

    def _send(self, method, url, data=None, media_type="application/octet-stream"):
        handlers = [urllib.request.ProxyHandler({})]
        if self.ca_file:
            context = ssl.create_default_context(cafile=self.ca_file)
            handlers.append(urllib.request.HTTPSHandler(context=context))
        headers = self._headers | {"Content-Type": media_type}
        request = urllib.request.Request(url, data, headers, method=method)
        with urllib.request.build_opener(*handlers).open(request, timeout=120) as response:
            return response.headers


@contextlib.contextmanager
def running_registry(address="127.0.0.1", port=0, *, login="", tls=False):
    """Yield an empty registry in this thread's network namespace. login: the required "user:password"."""
    assert shutil.which("docker-registry"), "needs the Debian package docker-registry"
    with tempfile.TemporaryDirectory(prefix="nomadpy-registry-") as directory:
        registry = Registry(Path(directory), address, port, login, tls)
        try:
            registry.start()
            yield registry
        finally:
            registry.stop()


def _split(name):
    repository, _, tag = name.partition(":")
    return repository, tag or "latest"


def _digest(data):
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def _descriptor(media_type, data):
    return {"mediaType": media_type, "size": len(data), "digest": _digest(data)}


def _native_architecture():
    return subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()


def _busybox_layer():
    applets = set(subprocess.check_output(["busybox", "--list"], text=True).split()) - {"busybox"}
    return _layer({"bin/busybox": Path(shutil.which("busybox")).read_bytes()}, sorted(applets))


def _layer(files, applets=()):
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, mode in (("bin", 0o755), ("tmp", 0o1777)):
            entry = tarfile.TarInfo(name)
            entry.type, entry.mode = tarfile.DIRTYPE, mode
            archive.addfile(entry)
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(data), 0o755
            archive.addfile(entry, io.BytesIO(data))
        for applet in applets:
            entry = tarfile.TarInfo(f"bin/{applet}")
            entry.type, entry.linkname = tarfile.SYMTYPE, "busybox"
            archive.addfile(entry)
    return buffer.getvalue()
