"""What a restore has to do, and how far it has come. It is stored as JSON, so new fields need defaults."""

import contextlib
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Literal

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.monitoring.retrying_reads import passes
from nomadpy.models.network.overlay import ClusterNetwork
from nomadpy.provisioning.profile import Profile
from nomadpy.runtime.units import SECOND

Kind = Literal["state", "certificate", "image", "volume", "database", "runs", "job"]


class Part(msgspec.Struct, omit_defaults=True):
    """Something to restore. id: a volume's ID, a database's former ID, or an image's digest.

    time_ns: the time that it is restored to, or 0 if unknown. error: why the latest attempt failed.
    set_id: the same for volumes that a service uses together. backup_set: the `set_id` of the chosen backup.
    any_volume: that set may be from a former volume with the same name.
    """

    kind: Kind
    namespace: str
    name: str
    id: str = ""
    backup_id: str = ""
    capture_id: str = ""
    time_ns: int = 0
    is_done: bool = False
    note: str = ""
    error: str = ""
    set_id: str = ""
    stack: str = ""
    backup_set: str = ""
    any_volume: bool = False

    @contextlib.contextmanager
    def attempt(self) -> Iterator[None]:
        """Record a failure, so that the other parts can continue. Losing the cluster still raises CliError."""
        self.error = ""
        try:
            yield
        except CliError as error:
            if passes(error):
                raise
            self.error = str(error)


class Original(msgspec.Struct):
    """The lost cluster's hosts. addresses: the HOST:PORT of each agent. dedicated_servers: those that ran no jobs."""

    ca_pem: str
    addresses: list[str]
    servers: int
    dedicated_servers: int
    nodes: list[Profile]
    server_ids: list[str] = []


class Journal(msgspec.Struct, kw_only=True):
    """A cluster's restore. It contains no secrets. until_ns: the requested time, or 0 for the latest backups."""

    id: str
    cluster_id: str
    is_rehearsal: bool
    until_ns: int
    saved_ns: int
    original: Original
    parts: list[Part]
    successors: dict[str, str] = {}
    """The new node that gets each old node's volumes."""
    is_released: bool = False
    is_finished: bool = False
    network: ClusterNetwork | None = None


def pending(parts: list[Part], kind: Kind) -> list[Part]:
    """Return the parts of one kind that are not restored yet."""
    return [part for part in parts if part.kind == kind and not part.is_done]


def scoped(client: Client, namespace: str) -> contextlib.closing[Client]:
    """Return a client for another namespace."""
    settings = client.settings._replace(namespace=namespace)
    return contextlib.closing(Client(settings, listener=client.listener))


def timestamp(time_ns: int) -> str:
    """Format a time as `-to` accepts it."""
    return f"{datetime.fromtimestamp(time_ns // SECOND, UTC):%Y-%m-%dT%H:%M:%SZ}"


def is_within(time_ns: int, until_ns: int) -> bool:
    """Whether a backup is old enough. Whole seconds count, so that a backup's displayed time selects it."""
    return not until_ns or time_ns // SECOND <= until_ns // SECOND
