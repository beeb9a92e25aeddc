"""Default a service's provider to Consul, as Nomad does, in a cluster that has an external Consul."""

from typing import Any

_NESTED = ("TaskGroups", "Tasks")


def with_consul_provider(block: dict[str, Any]) -> dict[str, Any]:
    """Return a job, group or task as it was sent, with `Provider` set in each service that has none."""
    changed = dict(block)
    for name in _NESTED:
        if block.get(name):
            changed[name] = [child and with_consul_provider(child) for child in block[name]]
    if block.get("Services"):
        changed["Services"] = [
            service and {**service, "Provider": service.get("Provider") or "consul"}
            for service in block["Services"]
        ]
    return changed
