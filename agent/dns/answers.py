"""Answer DNS queries for service names. Pure."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from nomadpy.agent.dns import messages
from nomadpy.agent.dns.directory import ADDRESS, ZONES, Directory, Entry, hexadecimal
from nomadpy.agent.dns.messages import MessageError, Question, Record

TTL_S = 2
MAX_PLACES = 500
"""The maximum number of instances per response. If there are more, a random subset is returned."""
_TOP = "nomad"

Shuffle = Callable[[list[Any]], None]


def is_ours(question: Question) -> bool:
    """Whether the query is answered locally rather than forwarded."""
    labels = question.labels
    return len(labels) > 1 and labels[-1] == _TOP and labels[-2] in ZONES


def read(data: bytes) -> Question | bytes:
    """Return the message's question, or else an error response; "" means do not respond."""
    if len(data) < 4 or data[2] & 0x80:
        # Not a query, or a response: replying to it could cause a loop.
        return b""
    try:
        return messages.read(data)
    except MessageError as error:
        return messages.refusal(data, error.code)


def answer(
    question: Question, directory: Directory, came_to: str, shuffle: Shuffle, *, stream: bool
) -> bytes:
    """Build the response, truncated to fit a datagram unless it is for TCP. came_to: the address that was queried."""
    most = messages.MOST if stream else min(question.payload, messages.PAYLOAD)
    if question.edns > 0:
        return messages.write(question, messages.BAD_VERSION, most=most)
    if question.of_class != messages.INTERNET or not is_ours(question):
        return messages.write(question, messages.REFUSED, most=most)
    zone, labels = question.labels[-2], question.labels[:-2]
    entry = directory.find(zone, labels, came_to)
    authority = messages.authority_record(messages.wire_name(zone, _TOP), TTL_S)
    found, additional = _records(question.kind, entry, shuffle) if entry is not None else ([], [])
    if question.kind == messages.SOA and not labels:
        found = [authority]
    return messages.write(
        question,
        messages.NO_ERROR if entry is not None else messages.NO_NAME,
        most=most,
        ttl_s=TTL_S,
        flags=messages.AUTHORITATIVE,
        answers=found,
        authority=[] if found else [authority],
        additional=additional,
    )


def _records(kind: int, entry: Entry, shuffle: Shuffle) -> tuple[list[Record], list[Record]]:
    """Return the answer records and additional records for a question."""
    places = list(entry.places)
    shuffle(places)
    places = places[:MAX_PLACES]
    if kind == messages.SRV:
        places = [one for one in places if one.port]
        targets = {one.address: _target(one.address) for one in places}
        return (
            [messages.service_record(one.port, targets[one.address]) for one in places],
            [messages.address_record(target, address) for address, target in targets.items()],
        )
    if entry.ports_only:
        return [], []
    records = [
        messages.address_record(b"", one) for one in dict.fromkeys(one.address for one in places)
    ]
    if kind == messages.ANY and records:
        # For ANY, returning one of the available types is enough (RFC 8482).
        kind = records[0].kind
    return [one for one in records if one.kind == kind], []


def _target(address: str) -> bytes:
    return messages.wire_name(hexadecimal(address), ADDRESS, _TOP)
