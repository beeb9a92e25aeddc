"""Convert offers and task statuses to Mesos' events, and frame them as RecordIO. Pure."""

import math
import zlib
from collections.abc import Collection
from typing import Any

import msgspec

from nomadpy.models.frameworks.framework import TaskStatus
from nomadpy.models.frameworks.framework_api import Offer

Event = dict[str, Any]

OFFERED_PORTS = 50
_FIRST_PORT, _PORT_SLICES = 31_000, 20
_DEFAULT_CORE_MHZ = 1000.0
_UUID_BYTES = 16


def record(event: Event) -> bytes:
    """Return an event with its length prefix."""
    data = msgspec.json.encode(event)
    return b"%d\n%b" % (len(data), data)


def event_of(kind: str, **fields: Any) -> Event:
    """Return an event, whose body is in the field named after its type."""
    return {"type": kind, kind.lower(): fields}


def core_mhz(offer: Offer) -> float:
    """Return how many MHz one of Mesos' `cpus` is on the offer's node."""
    try:
        mhz = int(offer.attributes["cpu.totalcompute"]) / int(offer.attributes["cpu.numcores"])
    except KeyError, ValueError, ZeroDivisionError:
        return _DEFAULT_CORE_MHZ
    return mhz if mhz > 0 else _DEFAULT_CORE_MHZ


def offer_event(offer: Offer, framework_id: str, role: str) -> Event:
    """Return an OFFERS event.

    Offers do not say which ports are free. Each gets another slice of Mesos' port range, so that a framework that always picks
    the first port does not keep colliding.
    """
    free, allocation = offer.resources, {"allocation_info": {"role": role}}
    amounts = {
        "cpus": math.floor(free.cpu / core_mhz(offer) * 1000) / 1000,
        "mem": float(free.memory_mb),
        "disk": float(free.disk_mb),
    }
    resources: list[dict[str, Any]] = [
        {"name": name, "type": "SCALAR", "scalar": {"value": amount}}
        for name, amount in amounts.items()
    ]
    first = _FIRST_PORT + zlib.crc32(offer.id.encode()) % _PORT_SLICES * OFFERED_PORTS
    ports = {"range": [{"begin": first, "end": first + OFFERED_PORTS - 1}]}
    resources.append({"name": "ports", "type": "RANGES", "ranges": ports})
    converted = {
        "id": {"value": offer.id},
        "framework_id": {"value": framework_id},
        "agent_id": {"value": offer.node_id},
        "hostname": offer.attributes.get("unique.hostname") or offer.node_name,
        "resources": [{**resource, "role": "*", **allocation} for resource in resources],
        "attributes": [
            {"name": name, "type": "TEXT", "text": {"value": value}}
            for name, value in offer.meta.items()
        ],
        **allocation,
    }
    return event_of("OFFERS", offers=[converted])


def update_event(status: TaskStatus, capabilities: Collection[str]) -> Event | None:
    """Return an update that needs an acknowledgment, or None if Mesos would send none.

    Acknowledging a later update covers the skipped ones.
    """
    if status.state == "staging" or (
        status.state == "killing" and "TASK_KILLING_STATE" not in capabilities
    ):
        return None
    fields = _status(status, capabilities)
    uuid = status.sequence.to_bytes(_UUID_BYTES)
    return event_of("UPDATE", status={**fields, "source": "SOURCE_EXECUTOR", "uuid": uuid})


def sequence_of(uuid: bytes) -> int:
    """Return the sequence of the update with this UUID, or 0 if there is none."""
    sequence = int.from_bytes(uuid[:_UUID_BYTES])
    return sequence if len(uuid) == _UUID_BYTES and sequence < 1 << 63 else 0


def master_update(status: TaskStatus, capabilities: Collection[str], reason: str) -> Event:
    """Return an update that is sent once, such as for a rejected launch."""
    fields = _status(status, capabilities)
    return event_of("UPDATE", status={**fields, "source": "SOURCE_MASTER", "reason": reason})


def _status(status: TaskStatus, capabilities: Collection[str]) -> dict[str, Any]:
    state = status.state
    if state in ("unknown", "dropped", "unreachable") and "PARTITION_AWARE" not in capabilities:
        state = "lost"
    elif state == "killing" and "TASK_KILLING_STATE" not in capabilities:
        state = "running"
    fields = {
        "task_id": {"value": status.task_id},
        "state": f"TASK_{state.upper()}",
        "message": status.message,
    }
    return fields | {"agent_id": {"value": status.node_id}} if status.node_id else fields
