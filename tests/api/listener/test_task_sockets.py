"""Task API sockets: long paths, reopening, and access when client certificates are required."""

import contextlib
import socket
import ssl
import stat
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path

import aiohttp
import pytest

from nomadpy.api import ApiConfig, create_app
from nomadpy.api.listener.task_sockets import TaskSockets, admit_task
from tests.support.api.serving import FakeCaller, FakeLocal, json_answer

pytestmark = pytest.mark.real_time


async def get_regions(directory: Path, token: str = "t") -> tuple[int, str]:
    """GET /v1/regions through the socket."""
    link = Path(tempfile.mkdtemp()) / "s"
    link.symlink_to(directory)
    headers = {"X-Nomad-Token": token} if token else {}
    try:
        async with (
            aiohttp.ClientSession(connector=aiohttp.UnixConnector(f"{link}/api.sock")) as session,
            session.get("http://task/v1/regions", headers=headers) as response,
        ):
            return response.status, await response.text()
    finally:
        link.unlink()
        link.parent.rmdir()


@contextlib.asynccontextmanager
async def serving(**config: object) -> AsyncIterator[TaskSockets]:
    sockets = TaskSockets()
    settings = ApiConfig(addresses=(), **config)
    sockets.serve(
        create_app(
            FakeCaller(Status__Regions=json_answer(["global"])),
            FakeLocal(),
            settings,
            admit=admit_task,
        )
    )
    try:
        yield sockets
    finally:
        await sockets.stop()


async def test_a_directory_with_a_long_name_is_served_until_it_is_closed(tmp_path: Path) -> None:
    directory = tmp_path / ("x" * 120) / "secrets"
    directory.mkdir(parents=True)
    async with serving() as sockets:
        for _ in range(2):
            await sockets.open(str(directory), "api.sock")
            await sockets.open(str(directory), "api.sock")
            assert (await get_regions(directory))[0] == 200
            assert await get_regions(directory, token="") == (401, "Unauthorized")
            sockets.close(str(directory))
            sockets.close(str(directory))
            assert list(directory.iterdir()) == []


async def test_a_socket_whose_directory_was_renamed_is_closed_too(tmp_path: Path) -> None:
    own, moved = tmp_path / "own", tmp_path / "moved"
    own.mkdir()
    async with serving() as sockets:
        await sockets.open(str(own), "api.sock")
        own.rename(moved)
        assert (await get_regions(moved))[0] == 200
        sockets.close(str(own))
        with pytest.raises(aiohttp.ClientConnectorError):
            await get_regions(moved)


async def test_a_socket_that_a_killed_agent_left_is_served_again(tmp_path: Path) -> None:
    async with serving() as killed, serving() as sockets:
        await killed.open(str(tmp_path), "api.sock")
        await sockets.open(str(tmp_path), "api.sock")
        assert (await get_regions(tmp_path))[0] == 200


async def test_without_acls_a_task_is_treated_as_a_client_without_a_certificate(
    tmp_path: Path,
) -> None:
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.verify_mode = ssl.CERT_REQUIRED
    async with serving(tls=context) as sockets:
        await sockets.open(str(tmp_path), "api.sock")
        status, text = await get_regions(tmp_path)
        assert status == 403
        assert "only if ACLs are enabled" in text


async def test_a_link_that_replaces_the_new_socket_does_not_open_a_file_of_the_host(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A running task can write to the directory while a restarted agent creates the socket."""
    private, directory = tmp_path / "private", tmp_path / "secrets"
    private.touch(0o600)
    directory.mkdir()
    bind = socket.socket.bind

    def bind_and_replace(listening: socket.socket, address: str) -> None:
        bind(listening, address)
        (directory / "api.sock").unlink()
        (directory / "api.sock").symlink_to(private)

    monkeypatch.setattr(socket.socket, "bind", bind_and_replace)
    async with serving() as sockets:
        with pytest.raises(OSError, match=r"api\.sock was replaced"):
            await sockets.open(str(directory), "api.sock")
    assert stat.S_IMODE(private.stat().st_mode) == 0o600


async def test_a_directory_that_became_a_link_leaves_the_socket_of_another_task_alone(
    tmp_path: Path,
) -> None:
    own, other = tmp_path / "own", tmp_path / "other"
    async with serving() as sockets:
        for directory in (own, other):
            directory.mkdir()
            await sockets.open(str(directory), "api.sock")
        own.rename(tmp_path / "moved")
        own.symlink_to(other)
        sockets.close(str(own))
        with pytest.raises(NotADirectoryError):
            await sockets.open(str(own), "api.sock")
        assert (await get_regions(other))[0] == 200
        assert stat.S_IMODE((other / "api.sock").stat().st_mode) == 0o666


async def test_a_directory_in_the_place_of_the_socket_does_not_fail_the_stop(
    tmp_path: Path,
) -> None:
    async with serving() as sockets:
        await sockets.open(str(tmp_path), "api.sock")
        (tmp_path / "api.sock").unlink()
        (tmp_path / "api.sock").mkdir()
        sockets.close(str(tmp_path))
    assert (tmp_path / "api.sock").is_dir()
