"""Keep a relay in each allocation of a preview, and collect the exchanges that they report."""

import asyncio
import contextlib
import math
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

import msgspec

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.websocket import Closed, WebSocket
from nomadpy.chaos.exploration.calls import ALONE, RELEASED, Call, Sighting
from nomadpy.chaos.exploration.execution.preview import Preview
from nomadpy.faults.relay.messages import (
    Begin,
    Confirmed,
    Event,
    Exchange,
    Flush,
    Order,
    Ready,
    Release,
    Rule,
)
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.units import SECOND

_START_S = 30.0
_CONFIRM_S = 10.0
_REATTACH_S = 60.0
_RETRY_S = 1.0
_CLOCK_SAMPLES = 32
_CLOCK = SystemClock()
_DECODER = msgspec.json.Decoder(Event)


class _Relay(NamedTuple):
    """offsets_s: how far its clock was ahead of this machine's in recent messages. The largest had the least delay."""

    service: str
    socket: WebSocket
    offsets_s: deque[float]


class Relays:
    """Methods raise CliError.

    sightings: the current window's exchanges. phase: set this before a second request. losses: counts the relays that
    have ended. is_complete: whether none has ended since the last `attach` that succeeded.
    """

    def __init__(self, preview: Preview) -> None:
        self._preview = preview
        self._relays: dict[str, _Relay] = {}
        self._window = 0
        self._unconfirmed: set[str] = set()
        self._changed = asyncio.Event()
        self.sightings: dict[tuple[str, int], Sighting] = {}
        self._responded_s = math.inf
        self.phase = ALONE
        self._listeners: dict[str, tuple[str, int]] = {}
        self.losses = 0
        self.is_complete = False

    async def attach(self) -> set[str]:
        """Start the relays that are missing. Return the services that had connections, which are now reset."""
        losses = self.losses
        running = await asyncio.to_thread(self._preview.refresh)
        missing = {alloc: name for alloc, name in running.items() if alloc not in self._relays}
        openings = (asyncio.to_thread(_open, self._preview.client, alloc) for alloc in missing)
        results = await asyncio.gather(*openings, return_exceptions=True)
        reset, errors = set[str](), list[str]()
        for (alloc_id, service), result in zip(missing.items(), results, strict=True):
            if isinstance(result, CliError | OSError):
                errors.append(f"Cannot relay the calls of {service}: {result}")
            elif isinstance(result, BaseException):
                raise result
            else:
                socket, ready = result
                self._relays[alloc_id] = _Relay(service, socket, deque(maxlen=_CLOCK_SAMPLES))
                asyncio.get_running_loop().add_reader(socket.fileno(), self._read, alloc_id)
                if ready.reset:
                    reset.add(service)
        if errors:
            raise CliError("\n".join(errors))
        self.is_complete = self.losses == losses
        return reset

    async def reattach(self) -> None:
        """Like `attach`, but wait for an allocation that is being replaced, or an agent that restarts."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_REATTACH_S):
                while True:
                    with contextlib.suppress(CliError):
                        await self.attach()
                        return
                    await asyncio.sleep(_RETRY_S)
        await self.attach()

    async def begin(
        self,
        markers: Iterable[bytes] = (),
        rules: Sequence[tuple[str, Rule]] = (),
        watched: Iterable[Iterable[bytes]] = (),
    ) -> None:
        """Start a window in every relay. Each rule is for the relays of one service. See `Begin`."""
        self._window += 1
        self.sightings = {}
        self._responded_s = math.inf
        self.phase = ALONE
        self._unconfirmed = set(self._relays)
        begin = Begin(
            window=self._window, markers=tuple(markers), watched=tuple(map(tuple, watched))
        )
        for alloc_id, relay in list(self._relays.items()):
            own = tuple(rule for caller, rule in rules if caller == relay.service)
            self._order(alloc_id, msgspec.structs.replace(begin, rules=own))
        await self._await_confirmations()

    async def flush(self, *, with_listeners: bool = False) -> None:
        """Wait until everything that the relays have seen so far has arrived."""
        self._unconfirmed = set(self._relays)
        for alloc_id in list(self._relays):
            self._order(alloc_id, Flush(with_listeners))
        await self._await_confirmations()

    async def listeners(self) -> list[tuple[str, int]]:
        """Return each allocation's service, and its number of open ports."""
        self._listeners = {}
        await self.flush(with_listeners=True)
        return list(self._listeners.values())

    def note_response(self, *_: object) -> None:
        """Count the calls that begin from now on as background work."""
        self._responded_s = _CLOCK.monotonic()
        self.notify()

    def release(self) -> None:
        """Deliver the calls and replies that the window has delayed."""
        self.phase = RELEASED
        for alloc_id in list(self._relays):
            self._order(alloc_id, Release())

    async def wait_for(self, condition: Callable[[], object], timeout_s: float) -> bool:
        """Return whether the condition became true in time. It is checked after each event and each `notify`."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not condition():
                    self._changed.clear()
                    await self._changed.wait()
        return bool(condition())

    def notify(self, *_: object) -> None:
        """Have `wait_for` check its condition again."""
        self._changed.set()

    def close(self) -> None:
        """End the relays, which remove their redirects."""
        for alloc_id in list(self._relays):
            self._drop(alloc_id)

    async def _await_confirmations(self) -> None:
        if not await self.wait_for(lambda: not self._unconfirmed, _CONFIRM_S):
            for alloc_id in list(self._unconfirmed):
                self._drop(alloc_id)

    def _order(self, alloc_id: str, order: Order) -> None:
        try:
            self._relays[alloc_id].socket.send(msgspec.json.encode(order).decode())
        except OSError:
            self._drop(alloc_id)

    def _read(self, alloc_id: str) -> None:
        relay = self._relays[alloc_id]
        try:
            relay.socket.read()
            while relay.socket.pending:
                if isinstance(message := relay.socket.receive(), Closed):
                    self._drop(alloc_id)
                    break
                self._handle(alloc_id, relay, _DECODER.decode(message))
        except OSError, CliError, msgspec.DecodeError:
            self._drop(alloc_id)
        self.notify()

    def _handle(self, alloc_id: str, relay: _Relay, event: Event) -> None:
        service = relay.service
        if isinstance(event, Confirmed):
            self._unconfirmed.discard(alloc_id)
            relay.offsets_s.append(event.time_ns / SECOND - _CLOCK.monotonic())
            if event.listeners is not None:
                self._listeners[alloc_id] = service, event.listeners
        elif isinstance(event, Exchange) and event.window == self._window:
            key = alloc_id, event.number
            if known := self.sightings.get(key):
                self.sightings[key] = known._replace(exchange=event)
                return
            call = Call(service, self._preview.name_of(event.address, event.port), event.label)
            # On a busy machine, a call can be reported long after it began.
            started_s = event.started_ns / SECOND - max(relay.offsets_s, default=0.0)
            is_late = min(started_s, _CLOCK.monotonic()) > self._responded_s
            self.sightings[key] = Sighting(call, alloc_id, event, is_late, self.phase)

    def _drop(self, alloc_id: str) -> None:
        relay = self._relays.pop(alloc_id)
        asyncio.get_running_loop().remove_reader(relay.socket.fileno())
        relay.socket.close()
        self._unconfirmed.discard(alloc_id)
        self.losses += 1
        self.is_complete = False


def _open(shared: Client, alloc_id: str) -> tuple[WebSocket, Ready]:
    with contextlib.closing(Client(shared.settings)) as client, contextlib.ExitStack() as on_error:
        connection = on_error.enter_context(client.open_socket())
        target = client.target(f"/v1/client/allocation/{escaped(alloc_id)}/relay")
        socket = WebSocket(connection, client.host, target, client.settings.token)
        connection.settimeout(_START_S)
        if isinstance(message := socket.receive(), Closed):
            raise CliError(message.reason or "the agent closed the connection")
        on_error.pop_all()
        return socket, msgspec.json.decode(message, type=Ready)
