"""Raft messages and their encoding as length-prefixed MessagePack frames.

A request goes on the stream that its sender dialed, and the response returns on the same stream. Every message is a tagged
array, and tags are never reused.
"""

import msgspec

PROTOCOL_VERSION = 1
FIRST_BYTE = b"R"
MAX_FRAME_BYTES = 16 << 20
_LENGTH_BYTES = 4


class Durable(msgspec.Struct, frozen=True, array_like=True):
    """A term and a committed index that a server has synced. Unless its disk goes back, it never has less again."""

    term: int = 0
    index: int = 0


class Standing(msgspec.Struct, frozen=True, array_like=True):
    """The sender's term and last entry at a handshake, and what it remembers of the receiver. See disk_rollback.py."""

    term: int
    last_term: int
    last_index: int
    remembered: Durable


class Hello(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The first frame on a dialed stream, which identifies the caller and its intended peer. `cluster` is "" before bootstrap.

    `reads_format` is the highest log format that the caller reads, and defaults to the first. `machine` tells a server from
    a copy of its disk.
    """

    version: int
    id: str
    name: str
    address: str
    region: str
    cluster: str
    to: str
    reads_format: int = 1
    machine: str = ""
    standing: Standing | None = None


class Welcome(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The response to Hello. `refusal` is the reason for a rejection, or "". `needs_format` is the responder's log format."""

    version: int
    id: str
    cluster: str
    refusal: str
    reads_format: int = 1
    needs_format: int = 1
    machine: str = ""
    standing: Standing | None = None


class Ping(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """A keepalive that detects dead connections."""


class Pong(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """The response to Ping."""


class AppendEntries(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """Leader to follower. entries: (term, command) for the indexes after prev_index; round: see ReadIndex."""

    term: int
    commit: int
    round: int
    prev_index: int
    prev_term: int
    entries: list[tuple[int, bytes]]


class AppendReply(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """If `ok`, the follower has the leader's log on disk up to `index`. Otherwise, `index` is the entry to send next."""

    term: int
    round: int
    ok: bool
    index: int


class VoteRequest(msgspec.Struct, frozen=True, array_like=True, tag=12):
    """A candidate's vote request. `transfer` means that the leader asked for this election."""

    term: int
    last_index: int
    last_term: int
    transfer: bool


class VoteReply(msgspec.Struct, frozen=True, array_like=True, tag=13):
    """A granted vote. Denials are not sent."""

    term: int


class PreVoteRequest(msgspec.Struct, frozen=True, array_like=True, tag=14):
    """Asks whether the receiver would vote for the sender in `term`. It changes no state."""

    term: int
    last_index: int
    last_term: int
    attempt: int


class PreVoteReply(msgspec.Struct, frozen=True, array_like=True, tag=15):
    """A pre-vote response. `term` is the responder's own."""

    term: int
    granted: bool
    attempt: int


class TermHint(msgspec.Struct, frozen=True, array_like=True, tag=16):
    """Tells a leader with an outdated term about the current one."""

    term: int


class TimeoutNow(msgspec.Struct, frozen=True, array_like=True, tag=17):
    """Tells a follower to start an election immediately, for a leadership transfer."""

    term: int


class SnapshotChunk(msgspec.Struct, frozen=True, array_like=True, tag=18):
    """A chunk of the snapshot that covers the log up to (index, snapshot_term)."""

    term: int
    commit: int
    round: int
    index: int
    snapshot_term: int
    attempt: int
    offset: int
    data: bytes
    last: bool


class SnapshotReply(msgspec.Struct, frozen=True, array_like=True, tag=19):
    """Reports that the snapshot is staged up to `offset`. If not `ok`, the chunk was out of order."""

    term: int
    round: int
    index: int
    attempt: int
    ok: bool
    offset: int


Message = (
    Hello
    | Welcome
    | Ping
    | Pong
    | AppendEntries
    | AppendReply
    | VoteRequest
    | VoteReply
    | PreVoteRequest
    | PreVoteReply
    | TermHint
    | TimeoutNow
    | SnapshotChunk
    | SnapshotReply
)

ANSWERS = (AppendReply, VoteReply, PreVoteReply, TermHint, SnapshotReply)
"""The message types that are sent back on the request's stream."""

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Message).decode


def encode_frame(message: Message) -> bytes:
    """Encode a message with its length prefix."""
    body = _encode(message)
    return len(body).to_bytes(_LENGTH_BYTES, "big") + body


class FrameDecoder:
    """Splits a byte stream into messages."""

    def __init__(self, limit: int = MAX_FRAME_BYTES) -> None:
        self._buffer = bytearray()
        self._limit = limit

    def feed(self, data: bytes) -> list[tuple[int, Message]]:
        """Consume bytes, and return the completed messages with their sizes in bytes.

        Raises ValueError for an oversized or invalid frame, after which the stream is unusable.
        """
        buffer = self._buffer
        buffer += data
        messages: list[tuple[int, Message]] = []
        position = 0
        while len(buffer) - position >= _LENGTH_BYTES:
            length = int.from_bytes(buffer[position : position + _LENGTH_BYTES], "big")
            if length > self._limit:
                raise ValueError(f"raft frame of {length} bytes is over the limit of {self._limit}")
            end = position + _LENGTH_BYTES + length
            if len(buffer) < end:
                break
            with memoryview(buffer) as view:
                messages.append((length, _message(view[position + _LENGTH_BYTES : end])))
            position = end
        if position:
            del buffer[:position]
        return messages


def _message(body: memoryview) -> Message:
    try:
        message: Message = _decode(body)
        return message
    except msgspec.DecodeError as cause:
        raise ValueError(f"raft frame is not a message: {cause}") from cause
