"""Send Raft messages between servers over authenticated byte streams.

Each server dials every other, and responses return on the stream of their request. Sending only queues a message. Each round
flushes the early queue (appends, which a leader can send before its own sync) and then the late queue (acknowledgments and
votes). A peer that cannot keep up is disconnected, and resumes from the entries that it has.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from nomadpy.models.cluster.machines import are_different
from nomadpy.raft.config import PeerSpec
from nomadpy.raft.messages import (
    ANSWERS,
    FIRST_BYTE,
    PROTOCOL_VERSION,
    AppendEntries,
    FrameDecoder,
    Hello,
    Message,
    Ping,
    Pong,
    SnapshotChunk,
    Standing,
    Welcome,
    encode_frame,
)
from nomadpy.rpc.network import ByteStream, Network
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.ticks import next_tick

HANDSHAKE_S = 5.0
KEEPALIVE_S = 2.0
SILENCE_S = 6.0
BACKOFF_MIN_S = 0.05
BACKOFF_MAX_S = 1.0
MAX_QUEUED_BYTES = 64 << 20
MAX_INBOX_BYTES = 64 << 20
_READ_BYTES = 256 << 10

log = logs.get(__name__)


class Link:
    """A stream to or from a peer. `current` becomes False when a newer stream replaces it, and its messages are then stale."""

    __slots__ = ("current", "decoder", "heard_at", "machine", "peer", "reads_format", "stream")

    def __init__(self, stream: ByteStream, peer: PeerSpec, now: float) -> None:
        self.stream = stream
        self.peer = peer
        self.reads_format = 1
        self.machine = ""
        self.current = True
        self.heard_at = now
        self.decoder = FrameDecoder()


class UnreadableLogError(ValueError):
    """A peer's log has a format that this server cannot read."""


class _Dialer:
    __slots__ = ("has_failed", "link", "peer", "task")

    def __init__(self, peer: PeerSpec) -> None:
        self.peer = peer
        self.has_failed = False
        self.link: Link | None = None
        self.task: asyncio.Task[None] | None = None


class RaftTransport:
    """One server's streams. `deliver` receives messages, and `connected` reports when a dialed stream opens or closes."""

    def __init__(
        self,
        *,
        me: PeerSpec,
        region: str,
        network: Network,
        entropy: Entropy,
        cluster: Callable[[], str],
        deliver: Callable[[Link, int, Message], None],
        on_link: Callable[[PeerSpec, bool], None],
        formats: tuple[int, int] = (1, 1),
        machine: str = "",
        standing_for: Callable[[str], Standing | None] = lambda _server_id: None,
        on_standing: Callable[[PeerSpec, Standing], None] = lambda _peer, _standing: None,
    ) -> None:
        """formats: the log formats that this server reads. standing_for, on_standing: called in each handshake."""
        self._me = me
        self._machine = machine
        self._standing_for = standing_for
        self._on_standing = on_standing
        self._formats = formats
        self._needs_format = formats[0]
        self._region = region
        self._network = network
        self._entropy = entropy
        self._cluster = cluster
        self._deliver = deliver
        self._on_link = on_link
        self._dialers: dict[str, _Dialer] = {}
        self._accepted: dict[str, Link] = {}
        self._refused: dict[str, str] = {}
        self._seen_addresses: dict[str, str] = {}
        self._early: list[tuple[str, Message]] = []
        self._late: list[tuple[str, Message]] = []
        self._tasks: asyncio.TaskGroup | None = None
        self._inbox_bytes = 0
        self._has_capacity = asyncio.Event()
        self._has_capacity.set()

    # ---- peers

    def add_peer(self, peer: PeerSpec) -> None:
        """Keep a stream to this server from now on; a new address replaces the old one."""
        if peer.id == self._me.id:
            return
        known = self._dialers.get(peer.id)
        if known is not None:
            if known.peer.address == peer.address:
                known.peer = peer
                return
            self.drop_peer(peer.id)
        dialer = self._dialers[peer.id] = _Dialer(peer)
        if self._tasks is not None:
            self._start(dialer)

    def found_at(self, server_id: str, address: str) -> None:
        """Dial a server at the address where it was last seen, regardless of the configuration.

        Only a leader can update the configuration, and there is none if most servers moved together. The peer must still prove
        its ID.
        """
        self._seen_addresses[server_id] = address

    def drop_peer(self, server_id: str) -> None:
        """Close the streams to and from this server."""
        dialer = self._dialers.pop(server_id, None)
        if dialer is not None:
            if dialer.task is not None:
                dialer.task.cancel()
            self._disconnect(dialer)
        link = self._accepted.pop(server_id, None)
        if link is not None:
            link.current = False
            link.stream.close()

    def require_format(self, version: int) -> None:
        """Disconnect and reject servers that cannot read this log format."""
        if version <= self._needs_format:
            return
        self._needs_format = version
        for dialer in self._dialers.values():
            if dialer.link is not None and dialer.link.reads_format < version:
                dialer.link.stream.abort()
        for link in self._accepted.values():
            if link.reads_format < version:
                link.current = False
                link.stream.abort()

    def _cannot_read(self, name: str, reads_format: int) -> str:
        if reads_format >= self._needs_format:
            return ""
        return (
            f"the log is in format {self._needs_format}, but {name} reads formats only up to {reads_format}; "
            "upgrade it to the version that the other servers run"
        )

    def is_connected(self, server_id: str) -> bool:
        """Whether requests to this server would be sent."""
        dialer = self._dialers.get(server_id)
        return dialer is not None and dialer.link is not None

    # ---- sending

    def send(self, server_id: str, message: Message) -> None:
        """Add a message to the early or late queue, by type. It is dropped if the server is not connected."""
        kind = type(message)
        early = kind is AppendEntries or kind is SnapshotChunk
        (self._early if early else self._late).append((server_id, message))

    def flush_early(self) -> None:
        """Send the messages that do not depend on a disk sync."""
        self._flush(self._early)

    def flush_late(self) -> None:
        """Send acknowledgments and votes. The caller must have synced the journal first."""
        self._flush(self._late)

    def _flush(self, queue: list[tuple[str, Message]]) -> None:
        if not queue:
            return
        frames: dict[int, bytes] = {}
        outgoing: dict[tuple[str, bool], list[bytes]] = {}
        for server_id, message in queue:
            frame = frames.get(id(message))
            if frame is None:
                frame = frames[id(message)] = encode_frame(message)
            outgoing.setdefault((server_id, isinstance(message, ANSWERS)), []).append(frame)
        queue.clear()
        for (server_id, is_reply), parts in outgoing.items():
            link = self._link_to(server_id, answer=is_reply)
            if link is not None:
                link.stream.write(b"".join(parts))
                if link.stream.queued > MAX_QUEUED_BYTES:
                    log.warning("peer is too slow, dropping its connection", peer=link.peer.name)
                    link.stream.abort()

    def _link_to(self, server_id: str, *, answer: bool) -> Link | None:
        if answer:
            return self._accepted.get(server_id)
        dialer = self._dialers.get(server_id)
        return dialer.link if dialer is not None else None

    # ---- receiving

    def taken(self, size: int) -> None:
        """Record that the node has processed `size` bytes of delivered messages."""
        self._inbox_bytes -= size
        if self._inbox_bytes < MAX_INBOX_BYTES:
            self._has_capacity.set()

    async def _receive(self, link: Link) -> None:
        """Deliver messages until the stream closes, fails or is replaced."""
        clock = asyncio.get_running_loop()
        while link.current:
            data = await link.stream.read(_READ_BYTES)
            if not data:
                return
            link.heard_at = clock.time()
            for size, message in link.decoder.feed(data):
                if isinstance(message, Ping):
                    link.stream.write(encode_frame(Pong()))
                elif not isinstance(message, Pong):
                    self._inbox_bytes += size
                    self._deliver(link, size, message)
            if self._inbox_bytes > MAX_INBOX_BYTES:
                self._has_capacity.clear()
                await self._has_capacity.wait()

    # ---- the accepting side

    async def serve(self, stream: ByteStream) -> None:
        """Serve a stream that another server dialed; its first byte has been read. Returns when it ends."""
        if self._tasks is None:
            stream.close()
            return
        loop = asyncio.get_running_loop()
        link = None
        try:
            async with asyncio.timeout(HANDSHAKE_S):
                decoder = FrameDecoder(64 << 10)
                hello = await _next_message(stream, decoder)
            if not isinstance(hello, Hello):
                return
            reason = self._rejection_reason(hello, stream)
            welcome = Welcome(
                PROTOCOL_VERSION,
                self._me.id,
                self._cluster(),
                reason,
                self._formats[1],
                self._needs_format,
                self._machine,
                None if reason else self._standing_for(hello.id),
            )
            stream.write(encode_frame(welcome))
            if reason:
                # The peer retries every second, so log each reason only once.
                log_at_level = log.debug if self._refused.get(hello.id) == reason else log.warning
                self._refused[hello.id] = reason
                log_at_level("raft connection refused", peer=stream.peer_address, reason=reason)
                await stream.drain()
                return
            peer = PeerSpec(hello.id, hello.name, hello.address)
            link = Link(stream, peer, loop.time())
            link.reads_format = hello.reads_format
            if hello.standing is not None:
                self._on_standing(peer, hello.standing)
            older = self._accepted.get(peer.id)
            if older is not None:
                older.current = False
                older.stream.abort()
            self._accepted[peer.id] = link
            self._refused.pop(peer.id, None)
            await self._receive(link)
        except (OSError, TimeoutError, ValueError) as cause:
            log.debug("raft stream closed", peer=stream.peer_address, cause=repr(cause))
        finally:
            if link is not None and self._accepted.get(link.peer.id) is link:
                del self._accepted[link.peer.id]
            stream.close()

    def _rejection_reason(self, hello: Hello, stream: ByteStream) -> str:
        local_cluster = self._cluster()
        if stream.peer.role != "server":
            return f"role {stream.peer.role!r} may not speak raft"
        if hello.version != PROTOCOL_VERSION:
            return f"raft protocol {hello.version} is not {PROTOCOL_VERSION}"
        if hello.region != self._region:
            return f"region {hello.region!r} is not {self._region!r}"
        if hello.to != self._me.id:
            return f"server {hello.to} is not here, this is {self._me.id}"
        if self._may_be_copy(hello):
            return f"server {hello.id} may still be running on its previous machine"
        if hello.id == self._me.id:
            return f"two servers have the ID {hello.id}"
        if local_cluster and hello.cluster and local_cluster != hello.cluster:
            return (
                f"cluster {hello.cluster} is not {local_cluster}: the servers were bootstrapped separately; on each server "
                "that should join, stop the agent, rename the raft directory to keep it, and restart"
            )
        return self._cannot_read(hello.name, hello.reads_format)

    def _may_be_copy(self, hello: Hello) -> bool:
        """After a real move, the stream to the old machine times out, and the caller's next attempt succeeds."""
        dialer = self._dialers.get(hello.id)
        if dialer is None:
            return False
        if dialer.link is None:
            return hello.address != dialer.peer.address and not dialer.has_failed
        return are_different(dialer.link.machine, hello.machine)

    # ---- the dialing side

    async def run(self) -> None:
        """Maintain streams to all peers until canceled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                self._tasks = tasks
                for dialer in list(self._dialers.values()):
                    self._start(dialer)
                tasks.create_task(self._keep_alive(), name="raft-keepalive")
        finally:
            self._tasks = None
            self._has_capacity.set()
            for dialer in self._dialers.values():
                if dialer.link is not None:
                    dialer.link.stream.abort()
                    dialer.link = None
            for link in self._accepted.values():
                link.current = False
                link.stream.abort()
            self._accepted.clear()

    def _start(self, dialer: _Dialer) -> None:
        assert self._tasks is not None
        work: Coroutine[Any, Any, None] = self._dial(dialer)
        dialer.task = self._tasks.create_task(work, name=f"raft-dial-{dialer.peer.name}")

    async def _dial(self, dialer: _Dialer) -> None:
        backoff = Backoff(self._entropy, first_s=BACKOFF_MIN_S, most_s=BACKOFF_MAX_S)
        logged_reason = ""
        while True:
            address = self._seen_addresses.get(dialer.peer.id, dialer.peer.address)
            try:
                link = await self._connect(dialer.peer, address)
            except (OSError, TimeoutError, ValueError, NomadError) as cause:
                dialer.has_failed = True
                # Fall back to the configured address until the server is seen again.
                self._seen_addresses.pop(dialer.peer.id, None)
                reason = str(cause) or type(cause).__name__
                if reason != logged_reason:
                    logged_reason = reason
                    log_at_level = log.error if isinstance(cause, UnreadableLogError) else log.info
                    log_at_level(
                        "raft peer is not reachable",
                        peer=dialer.peer.name,
                        address=address,
                        reason=reason,
                    )
            else:
                backoff.reset()
                dialer.has_failed = False
                logged_reason = ""
                dialer.link = link
                self._on_link(dialer.peer, True)
                try:
                    await self._receive(link)
                except (OSError, ValueError) as cause:
                    log.debug("raft stream closed", peer=dialer.peer.name, cause=repr(cause))
                finally:
                    link.stream.close()
                    self._disconnect(dialer)
            await asyncio.sleep(backoff.next_s())

    def _disconnect(self, dialer: _Dialer) -> None:
        link, dialer.link = dialer.link, None
        if link is not None:
            link.current = False
            link.stream.abort()
            self._on_link(dialer.peer, False)

    async def _connect(self, peer: PeerSpec, address: str) -> Link:
        """Dial a peer and perform the handshake. Raises OSError, TimeoutError, ValueError or NomadError."""
        async with asyncio.timeout(HANDSHAKE_S):
            stream = await self._network.dial(address, role="server")
            link = Link(stream, peer, asyncio.get_running_loop().time())
            try:
                hello = Hello(
                    version=PROTOCOL_VERSION,
                    id=self._me.id,
                    name=self._me.name,
                    address=self._me.address,
                    region=self._region,
                    cluster=self._cluster(),
                    to=peer.id,
                    reads_format=self._formats[1],
                    machine=self._machine,
                    standing=self._standing_for(peer.id),
                )
                stream.write(FIRST_BYTE + encode_frame(hello))
                welcome = await _next_message(stream, link.decoder)
                if not isinstance(welcome, Welcome):
                    raise ValueError("the peer does not speak raft")  # noqa: TRY004 - a peer's error, not a type
                if welcome.needs_format > self._formats[1]:
                    raise UnreadableLogError(
                        f"the peer's log is in format {welcome.needs_format}, but this server reads "
                        f"{self._formats[0]} to {self._formats[1]}; it cannot participate until it runs the same "
                        "version as the other servers"
                    )
                if welcome.refusal:
                    raise ValueError(f"refused: {welcome.refusal}")
                link.reads_format = welcome.reads_format
                too_old = self._cannot_read(peer.name, welcome.reads_format)
                if too_old:
                    raise UnreadableLogError(too_old)
                link.machine = welcome.machine
                if welcome.standing is not None:
                    self._on_standing(peer, welcome.standing)
            except BaseException:
                stream.abort()
                raise
        return link

    async def probe(self, peer: PeerSpec) -> None:
        """Check that a joining server responds. Raises the same errors as `_connect`."""
        link = await self._connect(peer, peer.address)
        link.stream.close()

    async def _keep_alive(self) -> None:
        """Ping peers and drop unresponsive streams, because a half-open connection looks alive for minutes."""
        loop = asyncio.get_running_loop()
        while True:
            await next_tick(KEEPALIVE_S)
            for dialer in list(self._dialers.values()):
                link = dialer.link
                if link is None:
                    continue
                silence_s = loop.time() - link.heard_at
                if silence_s > SILENCE_S:
                    log.warning("raft peer is not responding, reconnecting", peer=dialer.peer.name)
                    link.stream.abort()
                elif silence_s > KEEPALIVE_S / 2:
                    link.stream.write(encode_frame(Ping()))
            for link in list(self._accepted.values()):
                # The dialer pings every few seconds, so silence means that it is dead.
                if loop.time() - link.heard_at > 3 * SILENCE_S:
                    link.stream.abort()


async def _next_message(stream: ByteStream, decoder: FrameDecoder) -> Message:
    """Read a stream's first message. The peer must wait for a response before sending more."""
    while True:
        data = await stream.read(_READ_BYTES)
        if not data:
            raise ConnectionResetError("the peer closed the connection")
        messages = decoder.feed(data)
        if len(messages) > 1:
            raise ValueError("more than one raft message in the handshake")
        if messages:
            return messages[0][1]
