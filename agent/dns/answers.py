"""Answer DNS queries for service names. Pure."""

import re
from collections.abc import Callable
from typing import Any

from nomadpy.agent.dns import messages
from nomadpy.agent.dns.consul_directory import TOP as CONSUL
from nomadpy.agent.dns.consul_directory import UnknownDatacenterError
from nomadpy.agent.dns.directory import ADDRESS, ZONES, Directory, Entry, Place, hexadecimal
from nomadpy.agent.dns.messages import MessageError, Question, Record
from nomadpy.models.network.service_tags import CLUSTER_ZONE

TTL_S = 2
MAX_PLACES = 500
"""The maximum number of instances per response. If there are more, a random subset is returned."""
CONSUL_TTL_S = 0
"""As in Consul, so that clients follow a failover immediately."""
_TOP = "nomad"
_LABEL = re.compile(r"[A-Za-z0-9_-]{1,63}")

Shuffle = Callable[[list[Any]], None]


def is_ours(question: Question) -> bool:
    """Whether the query is answered locally rather than forwarded."""
    labels = question.labels
    return len(labels) > 1 and labels[-1] == _TOP and labels[-2] in ZONES


def is_kubernetes(question: Question) -> bool:
    """Whether the query is for a Kubernetes service name."""
    return question.labels[-3:] == ("svc", CLUSTER_ZONE, "local")


def is_consul(question: Question) -> bool:
    """Whether the query is for the `consul` domain."""
    return question.labels[-1:] == (CONSUL,)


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
    if rejection := _error_response(
        question, known=is_ours(question) or is_kubernetes(question), stream=stream
    ):
        return rejection
    zone, labels = question.labels[-2], question.labels[:-2]
    entry = directory.find(zone, labels, came_to)
    return _response(question, entry, question.labels[-2:], shuffle, stream=stream)


def answer_consul(
    question: Question,
    find: Callable[[tuple[str, ...]], Entry | None],
    shuffle: Shuffle,
    *,
    stream: bool,
) -> bytes:
    """Like `answer`, for the `consul` domain. find: looks up the labels in front of it."""
    if rejection := _error_response(question, known=is_consul(question), stream=stream):
        return rejection
    try:
        entry = find(question.labels[:-1])
    except UnknownDatacenterError:
        return messages.write(question, messages.SERVER_FAILURE, most=messages.LEAST)
    return _response(question, entry, (CONSUL,), shuffle, stream=stream)


def _size_limit(question: Question, *, stream: bool) -> int:
    return messages.MOST if stream else min(question.payload, messages.PAYLOAD)


def _error_response(question: Question, *, known: bool, stream: bool) -> bytes:
    """Return the response to a query that cannot be answered, or "". known: whether the zone is served here."""
    max_bytes = _size_limit(question, stream=stream)
    if question.edns > 0:
        return messages.write(question, messages.BAD_VERSION, most=max_bytes)
    if question.of_class != messages.INTERNET or not known:
        return messages.write(question, messages.REFUSED, most=max_bytes)
    return b""


def _response(
    question: Question,
    entry: Entry | None,
    zone: tuple[str, ...],
    shuffle: Shuffle,
    *,
    stream: bool,
) -> bytes:
    ttl_s = CONSUL_TTL_S if zone[-1] == CONSUL else TTL_S
    soa = messages.authority_record(messages.wire_name(*zone), ttl_s)
    records, additional = ([], []) if entry is None else _records(question, entry, shuffle)
    if question.kind == messages.SOA and question.labels == zone:
        records = [soa]
    return messages.write(
        question,
        messages.NO_ERROR if entry is not None else messages.NO_NAME,
        most=_size_limit(question, stream=stream),
        ttl_s=ttl_s,
        flags=messages.AUTHORITATIVE,
        answers=records,
        authority=[] if records else [soa],
        additional=additional,
    )


def _records(
    question: Question, entry: Entry, shuffle: Shuffle
) -> tuple[list[Record], list[Record]]:
    """Return the answer records and additional records for a question."""
    kind, endpoints = question.kind, list(entry.places)
    shuffle(endpoints)
    endpoints = endpoints[:MAX_PLACES]
    if kind == messages.SRV:
        endpoints = [endpoint for endpoint in endpoints if endpoint.port or entry.with_ports]
        top = CONSUL if is_consul(question) else _TOP
        targets = [(_target(place, top), place) for place in endpoints]
        services = (
            messages.service_record(place.port, name, place.weight) for name, place in targets
        )
        hosts = dict.fromkeys((name, place.address) for name, place in targets if place.address)
        return list(dict.fromkeys(services)), [messages.address_record(*host) for host in hosts]
    if entry.ports_only:
        return [], []
    # A name with a CNAME can have no other records, so host names among IP addresses are returned resolved.
    if endpoints and all(endpoint.host_name for endpoint in endpoints):
        chosen = max(endpoints, key=lambda endpoint: bool(endpoint.address))
        target = _target(chosen, CONSUL)
        endpoints = [endpoint for endpoint in endpoints if endpoint.host_name == chosen.host_name]
        return [Record(b"", messages.CNAME, target), *_address_records(target, endpoints, kind)], []
    return _address_records(b"", endpoints, kind), []


def _address_records(owner: bytes, endpoints: list[Place], kind: int) -> list[Record]:
    addresses = dict.fromkeys(endpoint.address for endpoint in endpoints if endpoint.address)
    records = [messages.address_record(owner, address) for address in addresses]
    if kind == messages.ANY and records:
        # For ANY, returning one of the available types is enough (RFC 8482).
        kind = records[0].kind
    return [record for record in records if record.kind == kind]


def _target(place: Place, top: str) -> bytes:
    if place.host_name:
        return messages.wire_name(*place.host_name.split("."))
    datacenter = [place.datacenter] if _LABEL.fullmatch(place.datacenter) else []
    return messages.wire_name(hexadecimal(place.address), ADDRESS, *datacenter, top)
