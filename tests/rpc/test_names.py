"""Dialing by name: multiple addresses, invalid names and unresponsive DNS servers."""

import asyncio
import contextlib
import os
import socket
import threading
from collections.abc import AsyncIterator, Callable, Iterator

import pytest

from nomadpy.rpc.network import ByteStream
from nomadpy.rpc.tls_network import TLSNetwork
from nomadpy.runtime.errors import ConfigError, UnreachableError
from nomadpy.runtime.event_loop.first_success import first_success

Row = tuple[int, int, int, str, tuple[str, int]]


def mock_resolver(monkeypatch: pytest.MonkeyPatch, lookup: Callable[[str], list[str]]) -> None:
    """Resolve every name under `example` with `lookup`."""
    real = socket.getaddrinfo

    def getaddrinfo(host: str, port: int, *args: int, **kwargs: int) -> list[Row]:
        if not host.endswith(".example"):
            return real(host, port, *args, **kwargs)  # type: ignore[arg-type,return-value]
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (a, port)) for a in lookup(host)]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)


@contextlib.contextmanager
def unresponsive_host(address: str, port: int) -> Iterator[None]:
    """Simulate an unresponsive host with a socket whose accept backlog is full."""
    with contextlib.ExitStack() as sockets:
        off = sockets.enter_context(socket.socket())
        off.bind((address, port))
        off.listen(0)
        for _ in range(3):
            waiting = sockets.enter_context(socket.socket())
            waiting.setblocking(False)
            waiting.connect_ex((address, port))
        yield


async def hold(stream: ByteStream) -> None:
    await stream.read(1)


@contextlib.asynccontextmanager
async def listening(address: str) -> AsyncIterator[int]:
    """Yield an open port, and close its streams on exit."""
    held: list[ByteStream] = []

    async def accept(stream: ByteStream) -> None:
        held.append(stream)
        await hold(stream)
        held.remove(stream)

    port = await TLSNetwork(None).listen(address, accept)
    try:
        yield int(port.address.rpartition(":")[2])
    finally:
        await port.close()
        async with asyncio.timeout(5):
            while held:
                await asyncio.sleep(0.01)


@pytest.mark.real_time
async def test_down_host_does_not_hide_the_other_addresses(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    network = TLSNetwork(None)
    mock_resolver(monkeypatch, lambda _host: ["127.0.0.2", "127.0.0.3"])
    async with listening("127.0.0.3:0") as port:
        with unresponsive_host("127.0.0.2", port):
            stream = await network.dial(f"servers.example:{port}", role="server")
            assert stream.raw.get_extra_info("peername") == ("127.0.0.3", port)
            stream.close()
    # Both addresses are down, and the error names each.
    with pytest.raises(UnreachableError, match=r"127\.0\.0\.2:.*refused; 127\.0\.0\.3:.*refused"):
        await network.dial(f"servers.example:{port}", role="server")


@pytest.mark.real_time
async def test_unresponsive_dns_server_does_not_exhaust_threads(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    release = threading.Event()

    def silent(_host: str) -> list[str]:
        release.wait(60)
        return ["127.0.0.1"]

    mock_resolver(monkeypatch, silent)
    network = TLSNetwork(None, handshake_timeout_s=0.2)
    async with listening("127.0.0.1:0") as port:
        try:
            # More than the event loop has threads, and each name twice.
            hosts = [f"s{n}.example:{port}" for n in range((os.cpu_count() or 1) + 8)]
            for _ in range(2):
                tried = await asyncio.gather(
                    *(network.dial(host, role="server") for host in hosts), return_exceptions=True
                )
                assert all("its name could not be resolved within 0.2" in str(e) for e in tried)
            assert sum(t.name.startswith("lookup ") for t in threading.enumerate()) == len(hosts)
            async with asyncio.timeout(10):
                assert await asyncio.to_thread(int) == 0
        finally:
            release.set()
        # The response is too late for the first attempts, but is available to the next.
        async with asyncio.timeout(10):
            while True:
                with contextlib.suppress(UnreachableError):
                    stream = await network.dial(hosts[0], role="server")
                    break
        stream.close()


@pytest.mark.real_time
@pytest.mark.parametrize("host", ["node-b..example.com", "a" * 64 + ".example.com"])
async def test_a_mistyped_name_is_an_error_that_names_it(host: str) -> None:
    network = TLSNetwork(None)
    with pytest.raises(ConfigError, match=r"is not a valid host name .* correct the address"):
        await network.dial(f"{host}:4647", role="server")
    with pytest.raises(ConfigError, match="is not a valid host name"):
        await network.listen(f"{host}:4647", hold)


async def test_first_success_wins_and_cancels_the_other_attempts() -> None:
    discarded: list[str] = []
    finished: list[str] = []

    async def attempt(name: str, after_s: float, *, fails: bool = False) -> str:
        try:
            await asyncio.sleep(after_s)
        finally:
            finished.append(name)
        if fails:
            raise UnreachableError(name)
        return name

    def attempts(*outcomes: tuple[str, float, bool]) -> list[Callable[[], object]]:
        return [lambda n=n, s=s, f=f: attempt(n, s, fails=f) for n, s, f in outcomes]

    loop = asyncio.get_running_loop()
    started = loop.time()
    slow, quick = ("slow", 9.0, False), ("quick", 1.0, False)
    winner = await first_success(
        attempts(slow, quick),  # type: ignore[arg-type]
        head_start_s=0.5,
        discard=discarded.append,
    )
    assert (winner, loop.time() - started) == ("quick", 1.5)
    assert (finished, discarded) == (["quick", "slow"], [])
    # The second fails before the first: errors are in the order of the attempts.
    errors = await first_success(
        attempts(("a", 2.0, True), ("b", 0.5, True)),  # type: ignore[arg-type]
        head_start_s=0.5,
        discard=discarded.append,
    )
    assert [str(error) for error in errors] == ["a", "b"]
