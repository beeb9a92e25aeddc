"""Relay one TCP connection between an RPC stream and a port of an allocation.

Messages are JSON. The node sends {} once it accepts the port, and connects when the caller's first message arrives. Both sides
then send {"data": BASE64} and finally {"close": true}, and the caller sends {} as a keepalive. The node's {"done": true} tells the
caller that it can disconnect without losing data.
"""

import asyncio
import os
import socket
from collections.abc import Callable
from typing import NamedTuple

import msgspec

from nomadpy.agent.namespace_sockets import socket_in
from nomadpy.agent.services.addresses import Place, port_inside
from nomadpy.rpc.caller import Stream
from nomadpy.runtime.errors import DefiniteError, InvalidRequestError, NomadError

CONNECT_S = 10.0
_CHUNK_BYTES = 64 * 1024


class Target(NamedTuple):
    """Where to connect, and from which network namespace ("" for the host's)."""

    address: str
    port: int
    namespace: str = ""


class _Message(msgspec.Struct, frozen=True, omit_defaults=True):
    data: bytes = b""
    close: bool = False
    done: bool = False


def target_of(places: list[Place], port: str) -> Target:
    """Resolve a port label or number, given the networks of the running tasks. Raises NomadError.

    Every port of a private network is the allocation's own. On the host, only those that the scheduler assigned are.
    """
    if not places:
        raise InvalidRequestError("the allocation has no running task")
    for location in places:
        if location.inside and location.network:
            address = location.network.address or "127.0.0.1"
            return Target(address, port_inside(location, port), location.inside)
        for mapping in location.ports:
            numbers = [str(number) for number in (mapping.value, mapping.to) if number > 0]
            if port in (mapping.label, *numbers) and mapping.host_ip:
                return Target(mapping.host_ip, mapping.value)
    containers = [
        location.driver.ip for location in places if location.driver and location.driver.ip
    ]
    if len(containers) == 1:
        return Target(containers[0], port_inside(places[0], port))
    labels = ", ".join(sorted({mapping.label for location in places for mapping in location.ports}))
    raise InvalidRequestError(
        f'port "{port[:32]}" does not belong to the allocation; its ports are: {labels or "none"}'
    )


async def serve(stream: Stream, resolve: Callable[[], Target]) -> None:
    """Relay until the caller disconnects. Raises NomadError."""
    resolve()
    await _send(stream, _Message())
    if (first := await _receive(stream)) is None:
        return
    # The allocation may have stopped in the meantime, and another may have its port.
    target = resolve()
    family = socket.AF_INET6 if ":" in target.address else socket.AF_INET
    try:
        with socket_in(target.namespace, family, socket.SOCK_STREAM) as connection:
            connection.setblocking(False)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            async with asyncio.timeout(CONNECT_S):
                await asyncio.get_running_loop().sock_connect(connection, target[:2])
            await _relay(stream, connection, first)
    except OSError as error:
        reason = os.strerror(error.errno).lower() if error.errno else "timed out"
        if isinstance(error, ConnectionRefusedError):
            reason += f". Does the app listen on 0.0.0.0:{target.port}?"
        raise DefiniteError(f"port {target.port}: {reason}") from error


async def _relay(stream: Stream, connection: socket.socket, message: _Message | None) -> None:
    loop = asyncio.get_running_loop()
    uploaded, downloaded = asyncio.Event(), asyncio.Event()

    async def download() -> None:
        while data := await loop.sock_recv(connection, _CHUNK_BYTES):
            await _send(stream, _Message(data=data))
        await _send(stream, _Message(close=True))
        downloaded.set()
        await uploaded.wait()
        await _send(stream, _Message(done=True))

    try:
        async with asyncio.TaskGroup() as tasks:
            downloading = tasks.create_task(download(), name="port-forward")
            while message is not None:
                try:
                    if message.data:
                        await loop.sock_sendall(connection, message.data)
                    if message.close:
                        uploaded.set()
                        connection.shutdown(socket.SHUT_WR)
                except OSError:
                    # An app that rejects a request early has usually sent the reason.
                    await downloaded.wait()
                    if message.data:
                        raise
                message = await _receive(stream)
            downloading.cancel()
    except ExceptionGroup as errors:
        if isinstance(errors.exceptions[0], OSError | NomadError):
            raise errors.exceptions[0] from None
        raise


async def _send(stream: Stream, message: _Message) -> None:
    await stream.send(msgspec.json.encode(message))


async def _receive(stream: Stream) -> _Message | None:
    chunk = await stream.receive()
    try:
        return None if chunk is None else msgspec.json.decode(chunk, type=_Message)
    except ValueError as cause:
        raise InvalidRequestError(f"invalid port-forward message: {cause}") from cause
