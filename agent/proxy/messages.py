"""Messages between the agent and the proxy process, sent over a Unix socket in the data directory.

Each connection carries one request: a four-byte big-endian length followed by JSON. Responses use the same format,
and the response to `hand_over` also carries the listening sockets. Only add fields, because a newer agent may talk
to an older proxy process.
"""

import hashlib
import os

import msgspec

from nomadpy.agent.dns import settings
from nomadpy.agent.proxy.stats import ServiceFigures
from nomadpy.agent.proxy.table import Listener, Table
from nomadpy.models.nodes import proxy as shared

SOCKET = "proxy.sock"
MAX_MESSAGE = 256 * 1024 * 1024
FDS_AT_ONCE = 200
"""Descriptors that one message can carry; Linux allows 253."""


class Request(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """op: table | status | in_progress | hand_over | stop.

    `status` blocks for up to wait_s, until the alarm count differs from the given one.
    """

    op: str
    table: Table | None = None
    alarms: int = 0
    wait_s: float = 0.0


class ListenerError(msgspec.Struct, frozen=True, kw_only=True):
    """A listener that could not be opened."""

    listener: Listener
    reason: str


class Status(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """version: the proxy's code version. alarms: how many times a connection had to wait for a service with no instances.

    names_at: addresses that serve DNS on port 53. names_inside: network namespaces with a DNS listener of their own.
    name_errors: DNS listeners that failed to open. table, listeners:
    only in the response to `hand_over`; listeners are in the same order as the file descriptors. unfinished, routed: only in
    the response to `in_progress`; the requests at removed allocations by ID, and the IDs that get new connections.
    """

    version: str
    pid: int
    alarms: int = 0
    services: list[ServiceFigures] = []
    # The wire names are those of proxy processes from earlier releases.
    problems: list[ListenerError] = msgspec.field(default_factory=list, name="faults")
    names_at: list[str] = []
    names_inside: list[str] = []
    name_errors: list[ListenerError] = msgspec.field(default_factory=list, name="name_faults")
    is_resolver_down: bool = False
    resolver_outages: int = 0
    table: Table | None = None
    listeners: list[Listener] = []
    unfinished: dict[str, int] = {}
    routed: list[str] = []


def code_version() -> str:
    """Return a digest of the proxy's code on disk."""
    digest = hashlib.blake2b(digest_size=16)
    package_dir = os.path.dirname(os.path.abspath(__file__))
    directories = (package_dir, os.path.dirname(os.path.abspath(settings.__file__)))
    files = [
        os.path.join(directory, name)
        for directory in directories
        for name in sorted(os.listdir(directory))
        if name.endswith(".py")
    ]
    for path in (*files, os.path.abspath(shared.__file__)):
        with open(path, "rb") as file:
            digest.update(file.read())
    return digest.hexdigest()
