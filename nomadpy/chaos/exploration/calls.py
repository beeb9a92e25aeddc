"""Work out which of the observed exchanges belong to a request. Pure."""

import base64
import itertools
import re
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from nomadpy.faults.relay import protocols
from nomadpy.faults.relay.messages import DROP, HOLD, STATUSES, Exchange, IdPlace

ALONE, OVERLAPPING, RELEASED = range(3)
"""The phases of a window: before a second request is sent, after that, and after a delay has ended."""
_SQL_PREPARATIONS = re.compile(r"BEGIN|START|SET|PING|PREPARE [^,]+")
_READS = re.compile(r"(?:GET|HEAD|SELECT|SHOW|MGET|HM?GET|HGETALL|EXISTS)(?: [^,]*)?")


class Call(NamedTuple):
    """One kind of call. `callee` is a service, or the HOST:PORT of an outside dependency."""

    caller: str
    callee: str
    label: str

    def __str__(self) -> str:
        return f"{self.caller}/{self.callee} {self.label}"


class Sighting(NamedTuple):
    """An exchange that a relay reported. is_late: whether it began after the request had its response."""

    call: Call
    alloc_id: str
    exchange: Exchange
    is_late: bool = False
    phase: int = ALONE


@dataclass(frozen=True)
class Step:
    """A call at a certain point of a request.

    ordinal: its position among the request's calls of that kind. id_place, occurrence: how a relay finds it, as in `Rule`.
    """

    call: Call
    id_place: IdPlace
    occurrence: int
    ordinal: int = field(compare=False)
    sighting: Sighting = field(compare=False)

    def __str__(self) -> str:
        return str(self.call) if self.ordinal == 1 else f"{self.call} #{self.ordinal}"

    @property
    def time_ns(self) -> int:
        """When it became part of the request."""
        exchange = self.sighting.exchange
        return exchange.id_reply_ns if self.id_place == "reply" else exchange.started_ns

    @property
    def is_late(self) -> bool:
        """Whether this is background work."""
        return self.sighting.is_late or self.id_place == "reply"

    @property
    def has_arrived(self) -> bool:
        """Whether the callee received it."""
        return self.sighting.exchange.failure not in (DROP, HOLD, *STATUSES)

    @property
    def is_read(self) -> bool:
        """Whether its name suggests that it changes nothing. That can order the trials, but must not rule one out."""
        return bool(_READS.fullmatch(self.call.label))

    @property
    def is_preparation(self) -> bool:
        """Whether its effect ends with its connection. That depends on the protocol: in Redis, SET is a write."""
        label = self.call.label
        protocol = self.sighting.exchange.protocol
        if label == protocols.CONNECT:
            return True
        if protocol in (protocols.POSTGRES, protocols.MYSQL):
            return bool(_SQL_PREPARATIONS.fullmatch(label))
        return protocol == protocols.REDIS and label in ("PING", "INFO")


def markers_of(request_id: int) -> list[bytes]:
    """Return the forms in which an ID travels: as text, as a binary integer, and inside Base64 at each alignment."""
    text = str(request_id).encode()
    encoded = []
    for skipped in range(3):
        aligned = text[skipped:]
        encoded.append(base64.b64encode(aligned[: len(aligned) // 3 * 3]))
    return [text, request_id.to_bytes(8, "big"), request_id.to_bytes(8, "little"), *encoded]


def steps_of(sightings: Iterable[Sighting], background: Collection[Call]) -> list[Step]:
    """Return a request's calls in order. One that also happens without requests counts only if it carries the ID."""
    steps = []
    occurrences = Counter[tuple[Call, IdPlace]]()
    ordinals = Counter[Call]()
    for sighting in sorted(sightings, key=lambda sighting: sighting.exchange.started_ns):
        call, exchange = sighting.call, sighting.exchange
        occurrences[call, ""] += not exchange.is_pushed
        occurrences[call, "request"] += exchange.request_has_id
        occurrences[call, "reply"] += bool(exchange.id_reply_ns)
        place: IdPlace
        if exchange.request_has_id:
            place = "request"
        elif call not in background and not exchange.is_pushed:
            place = ""
        elif exchange.id_reply_ns:
            place = "reply"
        else:
            continue
        ordinals[call] += 1
        steps.append(Step(call, place, occurrences[call, place], ordinals[call], sighting))
    return sorted(steps, key=lambda step: step.time_ns)


def follows_delivery(step: Step, recorded: Sequence[Step]) -> bool:
    """Return whether a call has no ID, and its caller makes it only after receiving the ID, as with an acknowledgment."""
    earlier = itertools.takewhile(lambda other: other.call != step.call, recorded)
    return not step.id_place and any(
        other.id_place == "reply" and other.call.caller == step.call.caller for other in earlier
    )


def waiting_calls(sightings: Iterable[Sighting]) -> set[Call]:
    """Return the calls that wait for work, such as a blocking read of a queue. An idle period can miss them."""
    return {
        sighting.call
        for sighting in sightings
        if sighting.exchange.is_pushed
        or not (sighting.exchange.is_answered or sighting.exchange.request_has_id)
    }


def misses(steps: Iterable[Step], warm: Collection[Call]) -> list[Step]:
    """Return the steps that a request needs only on a cache miss. warm: the calls of a request that directly follows another."""
    return [
        step
        for step in dict.fromkeys(steps)
        if not (step.call in warm or step.id_place or step.is_late or step.is_preparation)
    ]


def repeatable(recordings: Sequence[Sequence[Step]]) -> tuple[list[Step], list[Step]]:
    """Return the steps that every recording has, and those that seem to be the request's but vary."""
    counts = Counter(step for recording in recordings for step in recording)
    stable = [step for step in recordings[-1] if counts[step] == len(recordings)]
    # A call that appears once and has no ID is more likely a health check.
    varying = [
        step
        for step, count in counts.items()
        if count < len(recordings) and (count > 1 or step.id_place)
    ]
    return stable, varying
