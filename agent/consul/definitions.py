"""Build the definition that registers a service instance in an external Consul. Pure.

IDs do not use Nomad's prefix, because a Nomad client that shares the Consul agent removes such services unless it runs them.
"""

import re
from collections.abc import Mapping
from typing import Any

from nomadpy.agent.services.checks import Check
from nomadpy.agent.services.mirror import MirroredService
from nomadpy.agent.services.probes import url_of
from nomadpy.config.addresses import join_host_port
from nomadpy.hcl.durations import format_duration
from nomadpy.models.consul.catalog import ServiceDetails

NODE_META = "nomadpy-node"
"""The meta key with the ID of the node that owns a service."""
TTL_MARGIN_S = 30
"""How long a TTL check stays passing beyond its interval, which covers an agent restart."""

_SERVICE_ID = re.compile(r"_nomadpy-task-([0-9a-f-]{36})-")


def service_id(entry: MirroredService) -> str:
    """Return the instance's ID in Consul."""
    return entry.row.id.replace("_nomad-", "_nomadpy-", 1)


def check_id(check: Check) -> str:
    """Return the check's ID in Consul."""
    return f"_nomadpy-check-{check.spec.id[:40]}"


def owned_alloc(service: Mapping[str, Any], node_id: str) -> str | None:
    """Return the allocation ID of a service in Consul's list if this node registered it."""
    match = _SERVICE_ID.match(service.get("ID", ""))
    return match[1] if match and (service.get("Meta") or {}).get(NODE_META) == node_id else None


def service_definition(entry: MirroredService, node_id: str) -> dict[str, Any]:
    """Return the body for `/v1/agent/service/register`."""
    row, details = entry.row, entry.row.details or ServiceDetails()
    definition = {
        "ID": service_id(entry),
        "Name": row.service_name,
        "Kind": details.kind,
        "Tags": row.tags,
        "Address": row.address,
        "Port": row.port,
        "TaggedAddresses": {
            tag: {"Address": tagged.address, "Port": tagged.port}
            for tag, tagged in details.tagged_addresses.items()
        },
        "Meta": {**details.meta, "external-source": "nomad", NODE_META: node_id},
        "Weights": {"Passing": details.passing_weight, "Warning": details.warning_weight},
        "EnableTagOverride": details.enable_tag_override,
        "Checks": [_check(check, is_ttl=check in entry.local_checks) for check in entry.checks],
    }
    return _without_empty(definition)


def _check(check: Check, *, is_ttl: bool) -> dict[str, Any]:
    spec, block = check.spec, check.spec.definition
    common = {
        "CheckID": check_id(check),
        "Name": block.name,
        "Notes": block.notes,
        "Status": block.initial_status,
    }
    if is_ttl:
        return _without_empty(
            {**common, "TTL": format_duration(block.interval + TTL_MARGIN_S * 1_000_000_000)}
        )
    address = join_host_port(spec.address, spec.port)
    target: dict[str, Any] = {"TCP": address}
    if block.type == "http":
        target = {
            "HTTP": url_of(spec),
            "Method": block.method,
            "Header": block.header,
            "Body": block.body,
        }
    elif block.type == "grpc":
        path = f"/{block.grpc_service}" if block.grpc_service else ""
        target = {"GRPC": address + path, "GRPCUseTLS": block.grpc_use_tls}
    settings = {
        "Interval": format_duration(block.interval),
        "Timeout": format_duration(block.timeout),
        "TLSServerName": block.tls_server_name,
        "TLSSkipVerify": block.tls_skip_verify,
        "SuccessBeforePassing": block.success_before_passing,
        "FailuresBeforeWarning": block.failures_before_warning,
        "FailuresBeforeCritical": block.failures_before_critical,
    }
    return _without_empty(common | target | settings)


def _without_empty(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Consul rejects fields that are newer than its version, even if they are empty."""
    return {name: value for name, value in fields.items() if value}
