"""A minimal client for the Docker Engine API (version 1.41), over a Unix socket or TCP.

Every call can be canceled, including those that last for the life of a container, and a hung daemon never blocks a
thread. Also works with Podman's Docker-compatible socket.
"""

import asyncio
import base64
import json
import os
import re
import ssl
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import asynccontextmanager
from datetime import datetime
from typing import IO, Any
from urllib.parse import quote, urlsplit

import aiohttp
import msgspec

from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.docker.connection import Connection
from nomadpy.agent.drivers.docker.log_pacing import LogPacer
from nomadpy.agent.drivers.docker.policy import TLSPolicy
from nomadpy.pki.pem import client_context, load_certificate
from nomadpy.runtime import logs
from nomadpy.runtime.clock import SystemClock

log = logs.get(__name__)

DEFAULT_ENDPOINT = "unix:///var/run/docker.sock"
CALL_TIMEOUT_S = 60.0
CONNECT_TIMEOUT_S = 5.0
COPY_TIMEOUT_S = 3600.0
API_VERSION = (1, 47)
"""The newest API version that the driver requests. A daemon's own version applies if it is older."""
_FALLBACK_API_VERSION = (1, 41)
DAEMON_ERROR = "daemon"
"""The stream ID that the daemon uses to report that it could not read its log files."""
_STREAM_NAMES = {0: "stdin", 1: "stdout", 2: "stderr"}
_LOG_ERROR = b"Error grabbing logs: "
# By scheme: the port without TLS and with it.
_DEFAULT_PORTS = {"tcp": (2375, 2376), "http": (80, 443), "https": (443, 443)}
_FRAME_HEADER = 8
_DELETED = 2
_INSPECT_RETRIES_S = (0.05, 0.25)
_STAMP = re.compile(r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d+))?(Z|[+-]\d\d:\d\d)")


class EngineUnreachableError(DriverError):
    """The daemon is unreachable, or the connection dropped during a request."""

    code = "docker-unreachable"

    def __init__(self, message: str, *, recoverable: bool = True, **details: Any) -> None:
        super().__init__(message, recoverable=recoverable, **details)


class EngineError(DriverError):
    """The daemon returned an error. `answer_status` is the HTTP status."""

    code = "docker-engine"

    def __init__(
        self, message: str, *, answer_status: int = 500, recoverable: bool = False
    ) -> None:
        super().__init__(message, recoverable=recoverable, answer_status=answer_status)
        self.answer_status = answer_status


class LogFrame(msgspec.Struct, frozen=True):
    """A container log message: a line with its newline, or part of a very long line."""

    stream: str
    timestamp_ns: int
    data: bytes


class DockerEngine:
    """A client for the daemon at `endpoint` (unix:///path or tcp://host:port); "" uses DOCKER_HOST or the default socket."""

    product = "docker"
    call_timeout_s: float | None = None
    """Replaces CALL_TIMEOUT_S for the calls that have that timeout."""

    def __init__(self, endpoint: str = "", tls: TLSPolicy | None = None) -> None:
        self.endpoint = endpoint or os.environ.get("DOCKER_HOST", "") or DEFAULT_ENDPOINT
        self._tls = tls or TLSPolicy()
        self._session: aiohttp.ClientSession | None = None
        self._prefix = ""
        self.dropped_waits = 0
        """How often the daemon went away during `wait`."""

    async def close(self) -> None:
        """Drop all connections."""
        if self._session is not None:
            await self._session.close()
            self._session = None

    # -- calls ---------------------------------------------------------------------------------

    async def ping(self) -> None:
        """Return once the daemon responds."""
        async with self._request("GET", "/_ping", versioned=False) as response:
            await response.read()

    async def version(self) -> dict[str, Any]:
        """Version, ApiVersion, Os and more."""
        return await self._json("GET", "/version")

    async def info(self) -> dict[str, Any]:
        """Runtimes, storage, cgroups and more."""
        return await self._json("GET", "/info")

    async def network(self, name: str) -> dict[str, Any]:
        """Inspect a network. Raises EngineError 404."""
        return await self._json("GET", f"/networks/{quote(name)}")

    async def image(self, name: str) -> dict[str, Any] | None:
        """Inspect a local image by name or ID. Returns None if it does not exist."""
        try:
            return await self._json("GET", f"/images/{quote(name, safe='/:@')}/json")
        except EngineError as error:
            if error.answer_status == 404:
                return None
            raise

    async def remote_digest(self, name: str, auth_header: str) -> str:
        """Return the digest that a tag has at its registry. Registries count this as a pull."""
        headers = {"X-Registry-Auth": auth_header} if auth_header else {}
        path = f"/distribution/{quote(name, safe='/:@')}/json"
        async with self._request("GET", path, headers=headers, timeout_s=10) as response:
            return str(json.loads(await response.read())["Descriptor"]["digest"])

    async def images(self) -> list[dict[str, Any]]:
        """List local images, including untagged ones."""
        return await self._list("/images/json", {"all": "1"})

    async def images_with(self, label: str) -> list[dict[str, Any]]:
        """List the local images that have a label, given as `NAME=VALUE`."""
        filters = json.dumps({"label": [label]})
        return await self._list("/images/json", {"all": "1", "filters": filters})

    async def remove_image(self, name: str, *, prune: bool = True) -> None:
        """Remove a tag, and the image if that was its last tag. Raises EngineError 409 if a container uses it.

        prune: also remove its untagged parents.
        """
        params = None if prune else {"noprune": "1"}
        await self._delete_if_exists(f"/images/{quote(name, safe='/:@')}", params)

    async def commit(self, container: str, labels: dict[str, str]) -> str:
        """Save a stopped container as an untagged image, and return its ID."""
        params = {"container": container, "pause": "0"}
        response = await self._json(
            "POST", "/commit", params, {"Labels": labels}, timeout_s=COPY_TIMEOUT_S
        )
        return str(response["Id"])

    async def flatten(self, container: str, labels: dict[str, str]) -> str:
        """Like `commit`, but the image has a single layer and none of the container's settings."""
        pairs = " ".join(f"{name}={json.dumps(value)}" for name, value in labels.items())
        params = {"fromSrc": "-", "changes": f"LABEL {pairs}"}
        image = ""
        async with (
            self._request(
                "GET", f"/containers/{container}/export", timeout_s=COPY_TIMEOUT_S
            ) as files,
            self._request(
                "POST", "/images/create", params, data=files.content, timeout_s=COPY_TIMEOUT_S
            ) as response,
        ):
            async for message in _json_lines(response):
                if reason := _failure(message):
                    raise EngineError(reason, recoverable=True)
                image = message.get("status", image)
        return image

    async def volumes(self) -> list[dict[str, Any]]:
        """List all volumes."""
        return (await self._json("GET", "/volumes")).get("Volumes") or []

    async def create_volume(self, body: dict[str, Any]) -> dict[str, Any]:
        """Create a volume and return its description."""
        return await self._json("POST", "/volumes/create", body=body)

    async def remove_volume(self, name: str) -> None:
        """Remove a volume, if it exists. Raises EngineError 409 if a container uses it."""
        await self._delete_if_exists(f"/volumes/{quote(name)}")

    async def containers(self) -> list[dict[str, Any]]:
        """List all containers, including stopped ones."""
        return await self._list("/containers/json", {"all": "1"})

    async def containers_of(self, image: str) -> list[dict[str, Any]]:
        """List the containers created from an image ID, including stopped ones."""
        filters = json.dumps({"ancestor": [image]})
        return await self._list("/containers/json", {"all": "1", "filters": filters})

    async def containers_with(self, label: str, *, stopped: bool = False) -> list[dict[str, Any]]:
        """List the running containers that have a label, whatever its value. stopped: also all others."""
        params = {"all": str(int(stopped)), "filters": json.dumps({"label": [label]})}
        return await self._list("/containers/json", params)

    async def create(
        self, name: str, body: dict[str, Any], *, timeout_s: float = CALL_TIMEOUT_S
    ) -> str:
        """Create a container and return its ID."""
        response = await self._json(
            "POST", "/containers/create", {"name": name}, body, timeout_s=timeout_s
        )
        return str(response["Id"])

    async def start(self, container: str) -> None:
        """Start a container, unless it is already running."""
        await self._json("POST", f"/containers/{container}/start")

    async def rename(self, container: str, name: str) -> None:
        """Rename a container."""
        await self._json("POST", f"/containers/{container}/rename", {"name": name})

    async def update(self, container: str, limits: dict[str, Any]) -> None:
        """Change a container's resource limits."""
        await self._json("POST", f"/containers/{container}/update", None, limits)

    async def kill(self, container: str, signal: str) -> None:
        """Signal a container's init process. Raises EngineError 409 if it is not running."""
        await self._json("POST", f"/containers/{container}/kill", {"signal": signal})

    async def inspect(self, container: str, *, size: bool = False) -> dict[str, Any]:
        """Inspect a container by ID or name. size: also measure its files. Raises EngineError 404."""
        params = {"size": "1"} if size else None
        path = f"/containers/{quote(container)}/json"
        # Podman returns 500 if the container exits during the request. A task that has run must not count as a failed start.
        for delay_s in _INSPECT_RETRIES_S:
            try:
                return await self._json("GET", path, params)
            except EngineError as error:
                if not error.recoverable:
                    raise
            await asyncio.sleep(delay_s)
        return await self._json("GET", path, params)

    async def changes(self, container: str) -> list[str]:
        """Return the added and modified paths in about the first MiB of a container's list of changes."""
        async with self._request("GET", f"/containers/{quote(container)}/changes") as response:
            raw = b""
            while len(raw) < 1 << 20 and (chunk := await response.content.readany()):
                raw += chunk
        rows = map(json.loads, re.findall(rb'(\{(?="[KP])(?:"(?:\\.|[^"\\])*+"|[:,\d])++\})', raw))
        return [row["Path"] for row in rows if row["Kind"] != _DELETED]

    async def archive(self, container: str, path: str, most_bytes: int) -> bytes:
        """Return a container's file as a tar archive, truncated at most_bytes. Raises EngineError 404."""
        async with self._request(
            "GET", f"/containers/{container}/archive", {"path": path}
        ) as response:
            try:
                return await response.content.readexactly(most_bytes)
            except asyncio.IncompleteReadError as shorter:
                return shorter.partial

    async def read_files(self, container: str, path: str) -> AsyncGenerator[bytes]:
        """Yield a container's file or directory as a tar archive. Raises EngineError 404."""
        route = f"/containers/{container}/archive"
        async with self._request("GET", route, {"path": path}, timeout_s=None) as response:
            async for chunk in response.content.iter_any():
                yield chunk

    async def export(self, container: str) -> AsyncGenerator[bytes]:
        """Yield a container's file system, without its mounts, as a tar archive."""
        route = f"/containers/{container}/export"
        async with self._request("GET", route, timeout_s=COPY_TIMEOUT_S) as response:
            async for chunk in response.content.iter_any():
                yield chunk

    async def write_files(self, container: str, directory: str, archive: IO[bytes]) -> None:
        """Extract a tar archive in a container. A file never replaces a directory, or the reverse."""
        route, params = (
            f"/containers/{container}/archive",
            {"path": directory, "noOverwriteDirNonDir": "1"},
        )
        async with self._request("PUT", route, params, data=archive, timeout_s=None):
            pass

    async def is_directory(self, container: str, path: str) -> bool:
        """Whether a container has a directory, or a link to one, at a path."""
        status = await self._stat(container, f"{path}/.")
        return bool(status.get("mode", 0) >> 31)  # This is Go's os.ModeDir.

    async def real_path(self, container: str, path: str) -> str:
        """Resolve the links in a container's path, which does not have to exist."""
        real = "/"
        for name in filter(None, path.split("/")):
            real = f"{real.rstrip('/')}/{name}"
            real = (await self._stat(container, real)).get("linkTarget") or real
        return real

    async def _stat(self, container: str, path: str) -> dict[str, Any]:
        try:
            async with self._request(
                "HEAD", f"/containers/{container}/archive", {"path": path}
            ) as response:
                status: dict[str, Any] = json.loads(
                    base64.urlsafe_b64decode(response.headers["X-Docker-Container-Path-Stat"])
                )
        except EngineError:
            return {}
        return status

    async def remove(self, container: str, *, volumes: bool = True) -> None:
        """Force-remove a container, by default with its anonymous volumes. A missing container is not an error.

        If the daemon stops the container but cannot delete its files, the container is only renamed.
        """
        try:
            params = {"force": "1", "v": str(int(volumes))}
            await self._json("DELETE", f"/containers/{container}", params)
        except EngineError as error:
            # 409: removal is already in progress.
            if error.answer_status in (404, 409):
                return
            if not await self._rename_if_dead(container):
                raise
            log.warning(
                "docker cannot delete a stopped container's files",
                container=container[:12],
                reason=error.message,
            )

    async def _rename_if_dead(self, container: str) -> bool:
        """Free the name of a container that can never run again. Returns False for any other container.

        A daemon that exits during a start can leak a mount, which blocks the removal until the host reboots. The new
        name ends like the old one, so the search for dangling containers still finds it.
        """
        try:
            facts = await self.inspect(container)
        except EngineError:
            return False
        if not facts["State"].get("Dead") or facts["State"].get("Running"):
            return False
        prefix, name = f"dead-{facts['Id'][:12]}-", facts["Name"].lstrip("/")
        if not name.startswith(prefix):
            await self.rename(facts["Id"], prefix + name)
        return True

    async def wait(self, container: str) -> int:
        """Wait for the container to exit, with no timeout, and return its exit code."""
        try:
            response = await self._json("POST", f"/containers/{container}/wait", timeout_s=None)
        except EngineUnreachableError:
            self.dropped_waits += 1
            raise
        return int(response["StatusCode"])

    async def signals_sent(self, container: str, since_ns: int, until_ns: int) -> set[str]:
        """Return the signal numbers sent to the container between two times. The daemon keeps only its last 256 events."""
        filters = {"container": [container], "event": ["kill"]}
        params = {
            "since": f"{since_ns // 10**9}.{since_ns % 10**9:09d}",
            "until": f"{until_ns // 10**9}.{until_ns % 10**9:09d}",
            "filters": json.dumps(filters),
        }
        async with self._request("GET", "/events", params) as response:
            return {
                str(event["Actor"]["Attributes"].get("signal"))
                async for event in _json_lines(response)
            }

    async def stats(self, container: str) -> dict[str, Any]:
        """Return one stats sample, skipping the daemon's one-second wait for a second sample."""
        params = {"stream": "0", "one-shot": "1"}
        return await self._json("GET", f"/containers/{container}/stats", params)

    async def exec_create(self, container: str, body: dict[str, Any]) -> str:
        """Create an exec instance and return its ID."""
        return str((await self._json("POST", f"/containers/{container}/exec", None, body))["Id"])

    async def exec_inspect(self, exec_id: str) -> dict[str, Any]:
        """Return an exec instance's state, including Running and ExitCode."""
        return await self._json("GET", f"/exec/{exec_id}/json")

    async def exec_resize(self, exec_id: str, height: int, width: int) -> None:
        """Resize an exec instance's terminal."""
        params = {"h": str(height), "w": str(width)}
        await self._json("POST", f"/exec/{exec_id}/resize", params)

    async def load(self, path: str) -> None:
        """Load images from a tar file on the host."""
        file = await asyncio.to_thread(open, path, "rb")
        with file:
            await self.load_archive(file)

    async def load_archive(self, data: IO[bytes] | AsyncIterator[bytes]) -> None:
        """Load images from a tar stream."""
        async with self._request(
            "POST", "/images/load", {"quiet": "1"}, data=data, timeout_s=None
        ) as response:
            async for message in _json_lines(response):
                if reason := _failure(message):
                    raise EngineError(reason)

    # -- streams -------------------------------------------------------------------------------

    async def pull(self, image: str, auth_header: str = "") -> AsyncIterator[dict[str, Any]]:
        """Pull an image, yielding its progress. Raises EngineError with the registry's reason."""
        headers = {"X-Registry-Auth": auth_header} if auth_header else {}
        params = {"fromImage": image}
        async with self._request(
            "POST", "/images/create", params, headers=headers, timeout_s=None
        ) as response:
            async for message in _json_lines(response):
                if reason := _failure(message):
                    raise EngineError(reason, recoverable=True)
                yield message

    async def save(self, image: str) -> AsyncGenerator[bytes]:
        """Yield an image as a tar archive."""
        path = f"/images/{quote(image, safe='/:@')}/get"
        async with self._request("GET", path, timeout_s=None) as response:
            async for chunk in response.content.iter_any():
                yield chunk

    async def logs(
        self, container: str, *, since_ns: int, tty: bool
    ) -> AsyncIterator[list[LogFrame]]:
        """Stream log batches from `since_ns` (inclusive) until the container exits."""
        params = {"follow": "1", "stdout": "1", "stderr": "1", "timestamps": "1"}
        if since_ns:
            params["since"] = f"{since_ns // 10**9}.{since_ns % 10**9:09d}"
        parser = _TerminalLog() if tty else _FramedLog()
        pacer = LogPacer()
        async with self._request(
            "GET", f"/containers/{container}/logs", params, timeout_s=None
        ) as response:
            async for chunk in response.content.iter_any():
                if frames := parser.feed(chunk):
                    pause_s = pacer.pause_s(frames[-1].timestamp_ns, SystemClock.now_ns())
                    yield frames
                    if pause_s:
                        await _pause_reading(response, pause_s)
        if frames := parser.end():
            yield frames

    async def exec_attach(self, exec_id: str, *, tty: bool) -> Connection:
        """Start an exec instance and return the connection for its input and output.

        Output is raw with a terminal, and framed otherwise; see `read_frame`.
        """
        body = json.dumps({"Detach": False, "Tty": tty}).encode()
        return await self._upgrade(f"/exec/{exec_id}/start", body)

    async def attach(self, container: str) -> Connection:
        """Connect to a container's main process, in the format of `exec_attach`."""
        streams = "stream=1&stdin=1&stdout=1&stderr=1"
        return await self._upgrade(f"/containers/{container}/attach?{streams}", b"")

    async def resize(self, container: str, height: int, width: int) -> None:
        """Resize the terminal of a container's main process."""
        params = {"h": str(height), "w": str(width)}
        await self._json("POST", f"/containers/{container}/resize", params)

    async def _upgrade(self, path: str, body: bytes) -> Connection:
        prefix = await self._versioned()
        head = (
            f"POST {prefix}{path} HTTP/1.1\r\nHost: docker\r\nContent-Type: application/json\r\n"
            f"Connection: Upgrade\r\nUpgrade: tcp\r\nContent-Length: {len(body)}\r\n\r\n"
        )
        connection = await self._connect()
        try:
            async with asyncio.timeout(CALL_TIMEOUT_S):
                await connection.write(head.encode() + body)
                response = (await connection.read_until(b"\r\n\r\n")).decode("latin-1")
                status = int(response.split(" ", 2)[1])
                if status not in (101, 200):
                    text = (await connection.read()).decode("utf-8", "replace")
                    raise EngineError(_message(text), answer_status=status)
        except (OSError, TimeoutError, asyncio.IncompleteReadError) as error:
            connection.close()
            raise self._unreachable(error) from error
        except BaseException:
            connection.close()
            raise
        return connection

    # -- internals ---------------------------------------------------------------------------------

    async def _delete_if_exists(self, path: str, params: Mapping[str, str] | None = None) -> None:
        try:
            await self._json("DELETE", path, params)
        except EngineError as error:
            if error.answer_status != 404:
                raise

    async def _list(self, path: str, params: Mapping[str, str]) -> list[dict[str, Any]]:
        async with self._request("GET", path, params) as response:
            items: list[dict[str, Any]] = json.loads(await response.read())
        return items

    async def _json(
        self,
        method: str,
        path: str,
        params: Mapping[str, str] | None = None,
        body: dict[str, Any] | None = None,
        *,
        timeout_s: float | None = CALL_TIMEOUT_S,
    ) -> dict[str, Any]:
        data = None if body is None else json.dumps(body).encode()
        headers = {"Content-Type": "application/json"}
        async with self._request(
            method, path, params, data=data, headers=headers, timeout_s=timeout_s
        ) as response:
            raw = await response.read()
        if not raw.strip():
            return {}
        decoded: dict[str, Any] = json.loads(raw)
        return decoded

    @asynccontextmanager
    async def _request(
        self,
        method: str,
        path: str,
        params: Mapping[str, str] | None = None,
        *,
        data: Any = None,
        headers: Mapping[str, str] | None = None,
        timeout_s: float | None = CALL_TIMEOUT_S,
        versioned: bool = True,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        if versioned:
            path = await self._versioned() + path
        if timeout_s == CALL_TIMEOUT_S:
            timeout_s = self.call_timeout_s or timeout_s
        timeout = aiohttp.ClientTimeout(total=timeout_s, sock_connect=CONNECT_TIMEOUT_S)
        try:
            async with self._open_session().request(
                method,
                f"http://docker{path}" if self._is_unix() else f"{self._tcp_base()}{path}",
                params=params,
                data=data,
                headers=headers,
                timeout=timeout,
            ) as response:
                if response.status >= 400:
                    message = _message(await response.text())
                    if response.status == 400 and message.startswith("client version "):
                        # Docker was upgraded or downgraded; the caller's retry negotiates again.
                        raise self._unreachable(ValueError(message))
                    raise EngineError(
                        message, answer_status=response.status, recoverable=response.status >= 500
                    )
                yield response
        except (aiohttp.ClientError, OSError, TimeoutError) as error:
            raise self._unreachable(error) from error

    async def _versioned(self) -> str:
        """The path prefix of the negotiated API version, such as /v1.45."""
        if not self._prefix:
            try:
                major, minor = await self._negotiate()
            except (EngineError, ValueError) as error:
                # Callers would take a 404 to mean that their container is gone.
                raise self._unreachable(ValueError(f"API version negotiation: {error}")) from error
            self._prefix = f"/v{major}.{minor}"
        return self._prefix

    async def _negotiate(self) -> tuple[int, int]:
        async with self._request("GET", "/_ping", versioned=False) as response:
            await response.read()
            newest = _api_version(response.headers.get("Api-Version")) or _FALLBACK_API_VERSION
        if newest <= API_VERSION:
            return newest
        async with self._request("GET", "/version", versioned=False) as response:
            oldest = _api_version(json.loads(await response.read()).get("MinAPIVersion"))
        return max(API_VERSION, oldest or API_VERSION)

    def _unreachable(self, error: Exception) -> EngineUnreachableError:
        # The daemon may restart with a different version.
        self._prefix = ""
        reason = str(error) or ("timed out" if isinstance(error, TimeoutError) else repr(error))
        return EngineUnreachableError(f"{self.product} at {self.endpoint}: {reason}")

    def _open_session(self) -> aiohttp.ClientSession:
        if self._session is None:
            # Every running container holds a connection or two, so there is no limit.
            connector: aiohttp.BaseConnector
            if self._is_unix():
                connector = aiohttp.UnixConnector(self._path(), limit=0)
            else:
                connector = aiohttp.TCPConnector(limit=0, ssl=self._ssl() or False)
            self._session = aiohttp.ClientSession(connector=connector, auto_decompress=True)
        return self._session

    async def _connect(self) -> Connection:
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                if self._is_unix():
                    return Connection(*await asyncio.open_unix_connection(self._path()))
                parts = urlsplit(self._tcp_base())
                context = self._ssl()
                connection = Connection(*await asyncio.open_connection(parts.hostname, parts.port))
                try:
                    if context is not None:
                        await connection.start_tls(context, str(parts.hostname))
                except BaseException:
                    connection.close()
                    raise
                return connection
        except (OSError, TimeoutError) as error:
            raise self._unreachable(error) from error

    async def is_listening(self) -> bool:
        """Whether the daemon accepts connections. While it shuts down, it serves only those that are already open."""
        try:
            (await self._connect()).close()
        except EngineUnreachableError as error:
            return not isinstance(error.__cause__, ConnectionRefusedError | FileNotFoundError)
        return True

    def is_absent(self) -> bool:
        """Whether this host has no daemon, as opposed to one that is temporarily down."""
        return self._is_unix() and not os.path.exists(self._path())

    def is_local(self) -> bool:
        """Whether the daemon is reached through a Unix socket, and so runs on this host."""
        return self._is_unix()

    def _is_unix(self) -> bool:
        return self.endpoint.startswith(("unix:", "/"))

    def _path(self) -> str:
        return self.endpoint.removeprefix("unix://")

    def _tcp_base(self) -> str:
        """The URL with host and port, Docker's defaults filled in. Raises EngineUnreachableError."""
        tls = self._uses_tls()
        try:
            parts = urlsplit(self.endpoint if "://" in self.endpoint else f"tcp://{self.endpoint}")
            port = parts.port or _DEFAULT_PORTS[parts.scheme][tls]
            supported = parts.scheme in _DEFAULT_PORTS
        except ValueError, KeyError:
            supported = False
        if not supported:
            raise EngineUnreachableError(
                f"docker endpoint {self.endpoint!r} is not supported: use unix:///PATH or tcp://HOST:PORT"
            )
        login, at, _ = parts.netloc.rpartition("@")
        host = parts.hostname or "localhost"
        if ":" in host:
            host = f"[{host}]"
        return f"{'https' if tls else 'http'}://{login}{at}{host}:{port}"

    def _uses_tls(self) -> bool:
        return bool(self._tls.cert or self._tls.ca) or self.endpoint.startswith("https://")

    def _ssl(self) -> ssl.SSLContext | None:
        if not self._uses_tls():
            return None
        context = client_context(self._tls.ca)
        if self._tls.cert:
            load_certificate(context, self._tls.cert, self._tls.key)
        return context


async def read_frame(connection: Connection) -> tuple[str, bytes] | None:
    """Read one (stream, bytes) frame from a connection without a terminal. Returns None at EOF."""
    try:
        header = await connection.read_exactly(_FRAME_HEADER)
        data = await connection.read_exactly(int.from_bytes(header[4:], "big"))
    except asyncio.IncompleteReadError:
        return None
    return _STREAM_NAMES.get(header[0], "stdout"), data


def parse_timestamp(text: str) -> int:
    """Parse `2026-11-23T06:40:45.488790819Z` to exact nanoseconds. Raises ValueError.

    Some log drivers report the daemon's local time, with a UTC offset such as `+02:00`.
    """
    match = _STAMP.fullmatch(text)
    if match is None:
        raise ValueError(f"invalid timestamp {text!r}")
    date_time, fraction, zone = match.groups()
    parsed = datetime.fromisoformat(date_time + zone.replace("Z", "+00:00"))
    return int(parsed.timestamp()) * 10**9 + int((fraction or "0").ljust(9, "0")[:9])


async def _pause_reading(response: aiohttp.ClientResponse, pause_s: float) -> None:
    """Sleeping alone would still wake the event loop for each chunk."""
    transport = response.connection.transport if response.connection else None
    if transport is None or not transport.is_reading():
        return
    transport.pause_reading()
    try:
        await asyncio.sleep(pause_s)
    finally:
        transport.resume_reading()


class _FramedLog:
    """The log of a container without a terminal: each message has a header that names its stream."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, chunk: bytes) -> list[LogFrame]:
        """Buffer a chunk and return the complete messages."""
        self._buffer += chunk
        frames = []
        while len(self._buffer) >= _FRAME_HEADER:
            end = _FRAME_HEADER + int.from_bytes(self._buffer[4:8], "big")
            if len(self._buffer) < end:
                break
            stream = _STREAM_NAMES.get(self._buffer[0], "stdout")
            frames.append(_parse_frame(stream, bytes(self._buffer[_FRAME_HEADER:end])))
            del self._buffer[:end]
        return frames

    def end(self) -> list[LogFrame]:
        """Drop a truncated message, which the next connection replays."""
        return []


class _TerminalLog:
    """The log of a container with a TTY: plain lines, each with a timestamp.

    The daemon splits long lines into messages, usually of 16 KiB, with no line break between them. All messages of
    a line have the same nanosecond timestamp, so a repeated timestamp marks the start of the next message.
    """

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, chunk: bytes) -> list[LogFrame]:
        """Buffer a chunk and return the complete lines."""
        self._buffer += chunk
        frames = []
        while (end := self._end_of_first()) > 0:
            frames.append(_parse_frame("stdout", bytes(self._buffer[:end])))
            del self._buffer[:end]
        return frames

    def _end_of_first(self) -> int:
        """Return the end offset of the first message, or 0 if it is incomplete."""
        line = self._buffer.find(b"\n") + 1
        stamp = bytes(self._buffer[: self._buffer.find(b" ", 0, _MAX_TIMESTAMP_BYTES) + 1])
        next_stamp = self._buffer.find(stamp, len(stamp), line or None) if stamp else -1
        return next_stamp if next_stamp > 0 else line

    def end(self) -> list[LogFrame]:
        """Flush output that has no trailing newline."""
        rest = bytes(self._buffer)
        self._buffer.clear()
        return [_parse_frame("stdout", rest)] if b" " in rest else []


_MAX_TIMESTAMP_BYTES = 40


def _parse_frame(stream: str, message: bytes) -> LogFrame:
    # A terminal's log has no stream IDs, so check the text: container output starts with a timestamp.
    if message.startswith(_LOG_ERROR):
        return LogFrame(DAEMON_ERROR, 0, message)
    stamp, _, data = message.partition(b" ")
    try:
        return LogFrame(stream, parse_timestamp(stamp.decode("ascii")), data)
    except ValueError, UnicodeDecodeError:
        # Some log drivers omit the timestamp. 0 sorts first and never causes a line to be skipped.
        return LogFrame(stream, 0, message)


async def _json_lines(response: aiohttp.ClientResponse) -> AsyncIterator[dict[str, Any]]:
    buffer = b""
    async for chunk in response.content.iter_any():
        *lines, buffer = (buffer + chunk).split(b"\n")
        for line in lines:
            if line.strip():
                yield json.loads(line)
    if buffer.strip():
        yield json.loads(buffer)


def _api_version(text: str | None) -> tuple[int, int] | None:
    match = re.fullmatch(r"(\d+)\.(\d+)", text or "")
    return (int(match[1]), int(match[2])) if match else None


def _failure(message: dict[str, Any]) -> str:
    """The error in a progress message, "" for none. API 1.48 deprecates `error` for `errorDetail`."""
    return str((message.get("errorDetail") or {}).get("message") or message.get("error") or "")


def _message(text: str) -> str:
    try:
        return str(json.loads(text)["message"])
    except ValueError, KeyError, TypeError:
        return text.strip() or "no reason given"
