"""Docker daemon endpoints and in-stream errors."""

from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from nomadpy.agent.drivers.docker.engine import DockerEngine, EngineError, EngineUnreachableError
from nomadpy.agent.drivers.docker.policy import TLSPolicy


@pytest.mark.parametrize(
    ("endpoint", "ca", "url"),
    [
        ("tcp://docker.test", "", "http://docker.test:2375"),
        ("tcp://docker.test", "ca.pem", "https://docker.test:2376"),
        ("tcp://docker.test:80", "", "http://docker.test:80"),
        ("tcp://docker.test:2375", "ca.pem", "https://docker.test:2375"),
        ("tcp://[::1]", "", "http://[::1]:2375"),
        ("tcp://:4243", "", "http://localhost:4243"),
        ("docker.test:4243", "", "http://docker.test:4243"),
        ("http://docker.test", "", "http://docker.test:80"),
        ("https://docker.test", "ca.pem", "https://docker.test:443"),
        ("https://docker.test:2376", "", "https://docker.test:2376"),
    ],
)
def test_an_endpoint_has_dockers_defaults(endpoint: str, ca: str, url: str) -> None:
    assert DockerEngine(endpoint, TLSPolicy(ca=ca))._tcp_base() == url


@pytest.mark.parametrize("endpoint", ["ssh://ann@docker.test", "tcp://docker.test:x", "tcp://[::1"])
def test_an_invalid_endpoint_is_rejected_by_name(endpoint: str) -> None:
    with pytest.raises(EngineUnreachableError, match="use unix:///PATH or tcp://HOST:PORT"):
        DockerEngine(endpoint)._tcp_base()


@pytest.mark.real_time
@pytest.mark.parametrize(
    "line", ['{"errorDetail": {"message": "no space left"}}', '{"error": "no space left"}']
)
async def test_a_pull_or_load_fails_with_either_error_field(tmp_path: Path, line: str) -> None:
    async def handle(request: web.BaseRequest) -> web.Response:
        await request.read()
        return web.Response(text=f"{line}\r\n")

    archive = tmp_path / "image.tar"
    archive.write_bytes(b"tar")
    async with RawTestServer(handle) as server:
        engine = DockerEngine(f"tcp://127.0.0.1:{server.port}")
        try:
            with pytest.raises(EngineError, match="no space left"):
                await anext(engine.pull("web:1"))
            with pytest.raises(EngineError, match="no space left"):
                await engine.load(str(archive))
        finally:
            await engine.close()


class VersionedDaemon:
    """Checks API versions as dockerd does, and records the versioned paths that it accepts."""

    def __init__(self, oldest, newest):
        self.oldest, self.newest, self.paths = oldest, newest, []

    async def handle(self, request):
        if request.path in ("/_ping", "/version"):
            body = {"ApiVersion": self.newest, "MinAPIVersion": self.oldest}
            return web.json_response(body, headers={"Api-Version": self.newest})
        version = request.path.split("/")[1].removeprefix("v")
        if version < self.oldest:
            message = f"client version {version} is too old. Minimum supported API version is {self.oldest}"
            return web.json_response({"message": message}, status=400)
        self.paths.append(request.path)
        return web.json_response({})


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("oldest", "newest", "chosen"),
    [("1.12", "1.41", "1.41"), ("1.44", "1.52", "1.47"), ("1.50", "1.60", "1.50")],
)
async def test_requests_use_a_version_that_the_daemon_supports(oldest, newest, chosen):
    daemon = VersionedDaemon(oldest, newest)
    async with RawTestServer(daemon.handle) as server:
        engine = DockerEngine(f"tcp://127.0.0.1:{server.port}")
        await engine.info()
        await engine.close()
    assert daemon.paths == [f"/v{chosen}/info"]


@pytest.mark.real_time
async def test_the_version_is_negotiated_again_after_a_docker_upgrade():
    daemon = VersionedDaemon("1.12", "1.41")
    async with RawTestServer(daemon.handle) as server:
        engine = DockerEngine(f"tcp://127.0.0.1:{server.port}")
        await engine.info()
        daemon.oldest, daemon.newest = "1.44", "1.52"
        with pytest.raises(EngineUnreachableError, match="too old") as raised:
            await engine.info()
        await engine.info()
        await engine.close()
    assert raised.value.recoverable
    assert daemon.paths == ["/v1.41/info", "/v1.47/info"]


@pytest.mark.real_time
async def test_a_failed_negotiation_is_not_mistaken_for_a_missing_container():
    async def handle(_request):
        return web.Response(status=404, text="no route")

    async with RawTestServer(handle) as server:
        engine = DockerEngine(f"tcp://127.0.0.1:{server.port}")
        with pytest.raises(EngineUnreachableError, match="API version negotiation: no route"):
            await engine.inspect("web")
        await engine.close()


@pytest.mark.real_time
async def test_an_inspection_is_retried_after_a_server_error_but_not_for_a_missing_container():
    # Podman 4.3 sent the first response for a container that had just exited.
    replies = [
        (500, {"message": "read /proc/19068/cgroup: no such process"}),
        (200, {"Id": "c"}),
        (404, {"message": "no such container"}),
    ]

    async def handle(request):
        status, body = replies.pop(0) if request.path.endswith("/json") else (200, {})
        return web.json_response(body, status=status)

    async with RawTestServer(handle) as server:
        engine = DockerEngine(f"tcp://127.0.0.1:{server.port}")
        assert await engine.inspect("c") == {"Id": "c"}
        with pytest.raises(EngineError, match="no such container"):
            await engine.inspect("c")
        await engine.close()
