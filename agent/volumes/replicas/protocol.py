"""The messages between the sending and the receiving worker. Nodes of different versions exchange them.

The receiver sends Hello. For each volume that has changed, the sender sends Begin and gets an Inventory, and then sends batches:
Batch, rsync's own protocol, Outcome. It ends with Commit. Methods block, and raise OSError or CopyError.
"""

import contextlib
import socket
import zlib
from typing import Annotated

import msgspec

from nomadpy.agent.volumes.capture.errors import CopyError
from nomadpy.agent.volumes.replicas import manifest
from nomadpy.agent.volumes.replicas.index import Generation

MAX_MESSAGE_BYTES = 128 << 20
_STALL_S = 3600.0

Version = Annotated[str, msgspec.Meta(pattern=manifest.VERSION.pattern)]
Count = Annotated[int, msgspec.Meta(ge=0)]


class Message(msgspec.Struct, frozen=True, tag=True):
    """A message's tag is the name of its class."""


class Hello(Message, frozen=True):
    """The manifest of each volume's newest generation, or "" if it has none."""

    manifests: dict[str, str]


class Begin(Message, frozen=True):
    """Check that a volume fits, and request its Inventory."""

    volume_id: str
    size_bytes: Count


class Inventory(Message, frozen=True):
    """The objects that the receiver has."""

    versions: list[str]


class Discard(Message, frozen=True):
    """These objects belong to deleted files, so an unfinished transfer no longer needs them."""

    volume_id: str
    versions: list[Version]


class File(msgspec.Struct, frozen=True, array_like=True):
    """number: its name in rsync. path: only for finding an earlier version."""

    number: Count
    version: Version
    path: bytes
    size: Count
    allocated_bytes: Count


class Batch(Message, frozen=True):
    """Start rsync. capabilities: what the sender's rsync advertises."""

    volume_id: str
    files: list[File]
    sparse: bool
    compress: bool
    capabilities: Annotated[str, msgspec.Meta(pattern=r"\A[0-9]{0,3}\.[0-9A-Za-z]{0,32}\Z")]


class Outcome(Message, frozen=True):
    """The numbers of a batch's files that were sent whole and did not change in the meantime."""

    intact: list[int]


class Commit(Message, frozen=True):
    """Store these manifests as a generation. A warm-up has none."""

    manifests: dict[str, Version]
    time: Count


class Committed(Message, frozen=True):
    """The newest durable generation of each volume."""

    generations: dict[str, Generation]


_DECODER = msgspec.msgpack.Decoder(
    Hello | Begin | Inventory | Discard | Batch | Outcome | Commit | Committed
)


class Peer:
    """Length-prefixed frames on the socket that the agent connects to the other node."""

    def __init__(self, connection: socket.socket) -> None:
        connection.settimeout(_STALL_S)
        self._socket = connection

    def write(self, data: bytes) -> None:
        """Send a frame."""
        self._socket.sendall(len(data).to_bytes(4) + data)

    def read(self) -> bytearray:
        """Receive a frame."""
        size = int.from_bytes(self._read_exactly(4))
        if size > MAX_MESSAGE_BYTES:
            raise CopyError(f"the other node sent a frame of {size} bytes, which is over the limit")
        return self._read_exactly(size)

    def send(self, message: Message) -> None:
        """Send a message."""
        self.write(zlib.compress(msgspec.msgpack.encode(message), 1))

    def receive[M: Message](self, kind: type[M]) -> M:
        """Receive a message of this type."""
        try:
            data = zlib.decompressobj().decompress(self.read(), MAX_MESSAGE_BYTES)
            message = _DECODER.decode(data)
        except (zlib.error, msgspec.DecodeError, UnicodeDecodeError) as error:
            raise CopyError(f"the other node sent an invalid message: {error}") from error
        if not isinstance(message, kind):
            raise CopyError(f"the other node sent an unexpected {type(message).__name__} message")
        return message

    def finish(self) -> None:
        """End the stream."""
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def _read_exactly(self, size: int) -> bytearray:
        data = bytearray(size)
        rest = memoryview(data)
        while rest:
            if not (count := self._socket.recv_into(rest)):
                raise CopyError("the connection to the other node was closed")
            rest = rest[count:]
        return data
