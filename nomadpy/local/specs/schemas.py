"""The schemas of namespace, quota and node pool specifications."""

from typing import Any

from nomadpy.local.specs.spec_file import (
    Field,
    Part,
    Schema,
    mebibytes,
    number,
    pairs,
    shown_duration,
    text,
    texts,
    truth,
)

_PLACES: Schema = {
    "default": Field("Default", text),
    "allowed": Field("Allowed", texts, keeps_empty=True),
    "denied": Field("Denied", texts),
}


def _ports(value: Any) -> list[str]:
    """Read a list of ports and port ranges. A single port can be a number."""
    if isinstance(value, list) and all(type(port) in (str, int) for port in value):
        return [str(port) for port in value]
    raise ValueError('a list of ports and ranges, such as [443, "8000-8999"]')


NAMESPACE: Schema = {
    "name": Field("Name", text),
    "description": Field("Description", text),
    "quota": Field("Quota", text),
    "meta": Field("Meta", pairs),
    "required_extra_claims": Field("RequiredExtraClaims", pairs),
    "optional_extra_claims": Field("OptionalExtraClaims", pairs),
    "shared_with": Field("SharedWith", texts),
    "capabilities": Part(
        "Capabilities",
        {
            "enabled_task_drivers": Field("EnabledTaskDrivers", texts),
            "disabled_task_drivers": Field("DisabledTaskDrivers", texts),
            "enabled_network_modes": Field("EnabledNetworkModes", texts),
            "disabled_network_modes": Field("DisabledNetworkModes", texts),
        },
    ),
    "team": Part(
        "Team",
        {"enabled": Field("Enabled", truth), "max_processes": Field("MaxProcesses", number)},
    ),
    "node_pool_config": Part("NodePoolConfiguration", _PLACES),
    "port_config": Part(
        "PortConfiguration",
        {"allowed": Field("Allowed", _ports, keeps_empty=True), "denied": Field("Denied", _ports)},
    ),
    "host_name_config": Part(
        "HostNameConfiguration",
        {"allowed": Field("Allowed", texts, keeps_empty=True), "denied": Field("Denied", texts)},
    ),
    "vault": Part("VaultConfiguration", _PLACES),
    "consul": Part("ConsulConfiguration", _PLACES),
}

QUOTA: Schema = {
    "name": Field("Name", text),
    "description": Field("Description", text),
    "limit": Part(
        "Limits",
        {
            "region": Field("Region", text),
            "variables_limit": Field("VariablesLimit", number),
            "region_limit": Part(
                "RegionLimit",
                {
                    "cpu": Field("CPU", number),
                    "cores": Field("Cores", number),
                    "memory": Field("MemoryMB", number),
                    "memory_max": Field("MemoryMaxMB", number),
                    "allocations": Field("Allocations", number),
                    "external_services": Field("ExternalServices", number),
                    "host_names": Field("HostNames", number),
                    "device": Part(
                        "Devices",
                        {"count": Field("Count", number, keeps_empty=True)},
                        "Name",
                        many=True,
                    ),
                    "storage": Part(
                        "Storage",
                        {
                            "variables": Field("VariablesMB", mebibytes),
                            "host_volumes": Field("HostVolumesMB", mebibytes),
                            "csi_volumes": Field("CSIVolumesMB", mebibytes),
                        },
                    ),
                },
            ),
        },
        many=True,
    ),
}

NODE_POOL: Schema = {
    "description": Field("Description", text),
    "meta": Field("Meta", pairs),
    "node_identity_ttl": Field("NodeIdentityTTL", text, shown_duration),
    "scheduler_config": Part(
        "SchedulerConfiguration",
        {
            "scheduler_algorithm": Field("SchedulerAlgorithm", text),
            "memory_oversubscription_enabled": Field(
                "MemoryOversubscriptionEnabled", truth, keeps_empty=True
            ),
        },
    ),
}
NODE_POOL_FILE: Schema = {"node_pool": Part("NodePool", NODE_POOL, label="Name")}
