"""Endpoints of the daemon, and errors within its streams."""

from __future__ import annotations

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
def test_an_endpoint_of_another_form_is_refused_by_name(endpoint: str) -> None:
    with pytest.raises(EngineUnreachableError, match="use unix:///PATH or tcp://HOST:PORT"):
        DockerEngine(endpoint)._tcp_base()


@pytest.mark.real_time
@pytest.mark.parametrize(
    "line", ['{"errorDetail": {"message": "no space left"}}', '{"error": "no space left"}']
)
async def test_a_pull_or_load_fails_with_either_error_field(tmp_path: Path, line: str) -> None:
    async def answer(request: web.BaseRequest) -> web.Response:
        await request.read()
        return web.Response(text=f"{line}\r\n")

    archive = tmp_path / "image.tar"
    archive.write_bytes(b"tar")
    async with RawTestServer(answer) as server:
        engine = DockerEngine(f"tcp://127.0.0.1:{server.port}")
        try:
            with pytest.raises(EngineError, match="no space left"):
                await anext(engine.pull("web:1"))
            with pytest.raises(EngineError, match="no space left"):
                await engine.load(str(archive))
        finally:
            await engine.close()
