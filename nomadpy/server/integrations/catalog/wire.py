"""The JSON of Consul's catalog and health routes. Filter expressions select by these field names."""

from typing import Any

import msgspec

from nomadpy.models.base import Wire, always


class Address(Wire, frozen=True, kw_only=True):
    address: str
    port: int


class Weights(Wire, frozen=True, kw_only=True):
    passing: int
    warning: int


class Connect(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """No service is Connect-native, but clients filter by the field."""

    native: bool = False


class Node(Wire, frozen=True, kw_only=True):
    id: str
    node: str
    address: str
    datacenter: str
    tagged_addresses: dict[str, str] | None
    meta: dict[str, str] | None
    create_index: int
    modify_index: int


class AgentService(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A service instance, as the agent routes show it."""

    kind: str = ""
    id: str
    service: str
    tags: list[str]
    address: str
    tagged_addresses: dict[str, Address] | None = None
    meta: dict[str, str] | None
    port: int
    weights: Weights
    enable_tag_override: bool
    content_hash: str = ""


class Service(AgentService, frozen=True, kw_only=True, omit_defaults=True):
    """A service instance, as the catalog and health routes show it."""

    proxy: dict[str, Any] = always(lambda: {"MeshGateway": {}, "Expose": {}})
    connect: Connect = always(Connect)
    create_index: int
    modify_index: int


class Check(Wire, frozen=True, kw_only=True):
    node: str
    check_id: str
    name: str
    status: str
    notes: str
    output: str
    service_id: str
    service_name: str
    service_tags: list[str]
    type: str
    definition: dict[str, Any] = msgspec.field(default_factory=dict)
    create_index: int
    modify_index: int


class ServiceHealth(Wire, frozen=True, kw_only=True):
    """A row of /v1/health/service. `checks` lists the node's, then the service's."""

    node: Node
    service: Service
    checks: list[Check]


class CatalogService(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A row of /v1/catalog/service."""

    id: str
    node: str
    address: str
    datacenter: str
    tagged_addresses: dict[str, str] | None
    node_meta: dict[str, str] | None
    service_kind: str
    service_id: str
    service_name: str
    service_tags: list[str]
    service_address: str
    service_tagged_addresses: dict[str, Address] | None = None
    service_weights: Weights
    service_meta: dict[str, str]
    service_port: int
    service_enable_tag_override: bool
    service_proxy: dict[str, Any]
    service_connect: Connect
    create_index: int
    modify_index: int


def catalog_service(instance: ServiceHealth) -> CatalogService:
    """Flatten an instance and its node into one row."""
    node, service = instance.node, instance.service
    return CatalogService(
        id=node.id,
        node=node.node,
        address=node.address,
        datacenter=node.datacenter,
        tagged_addresses=node.tagged_addresses,
        node_meta=node.meta,
        service_kind=service.kind,
        service_id=service.id,
        service_name=service.service,
        service_tags=service.tags,
        service_address=service.address,
        service_tagged_addresses=service.tagged_addresses,
        service_weights=service.weights,
        service_meta=service.meta or {},
        service_port=service.port,
        service_enable_tag_override=service.enable_tag_override,
        service_proxy=service.proxy,
        service_connect=service.connect,
        create_index=service.create_index,
        modify_index=service.modify_index,
    )


def agent_service(service: Service) -> AgentService:
    """Drop the fields that the agent routes do not have."""
    fields = {name: getattr(service, name) for name in AgentService.__struct_fields__}
    return AgentService(**{**fields, "meta": service.meta or {}})
