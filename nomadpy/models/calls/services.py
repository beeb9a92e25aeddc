"""Calls of agents about services: registrations, traffic, and the tables of the proxy."""

from __future__ import annotations

from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.proxy import LookupGrant, ProxiedService
from nomadpy.models.service import ServiceRegistration


class ServiceReport(Call, frozen=True, kw_only=True, omit_defaults=True):
    """All registrations of some of a node's allocations, by allocation id. whole: the others have none."""

    node_id: str
    secret_id: str
    services: dict[str, list[ServiceRegistration]]
    whole: bool = False


class ServiceReported(Call, frozen=True, kw_only=True, omit_defaults=True):
    """mark: of the node's registrations, as in NodeReply."""

    mark: str = ""


class ServiceTraffic(Call, frozen=True, kw_only=True, omit_defaults=True):
    """What one node's proxy measured of a service since its last report.

    connections: open now, those that wait included. waiting: those that wait now because the service has no instance.
    """

    namespace: str
    service: str
    requests_per_s: float = 0.0
    connections: int = 0
    waiting: int = 0


class TrafficReport(Call, frozen=True, kw_only=True, omit_defaults=True):
    """All services that the node's proxy has traffic of; the report replaces the node's last one."""

    node_id: str
    secret_id: str
    services: list[ServiceTraffic] = []


class ProxyTableRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Blocks like any read with options.min_index above 0, until the table has another mark than the one given."""

    node_id: str
    secret_id: str
    mark: str = ""
    options: QueryOptions = QueryOptions()


class ProxyTable(Call, frozen=True, kw_only=True, omit_defaults=True):
    """All services with a `proxy` block. mark: of the contents. lookups: None unless service lookups are restricted."""

    mark: str = ""
    services: list[ProxiedService] = []
    lookups: list[LookupGrant] | None = None


class NameTable(Call, frozen=True, kw_only=True, omit_defaults=True):
    """All registered services. packed: see models/proxy.py; empty when nothing has changed since the mark that was given."""

    mark: str = ""
    packed: bytes = b""
