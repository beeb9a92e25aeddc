"""Find the settings that are accepted for compatibility and have no effect."""

from collections.abc import Iterator
from typing import Any, NamedTuple

from nomadpy.jobspec.findings.blocks import Block, Fields, maps


class _Ignored(NamedTuple):
    """name: as in a job file. implied: a value that describes what happens anyway."""

    name: str
    advice: str
    implied: str = ""


def _settings(prefix: str, advice: str, **names: str) -> dict[str, Any]:
    return {wire: _Ignored(prefix + name, advice) for wire, name in names.items()}


_TO_GROUP = "move the network block to the group"
_NO_ENVOY = "the node's own proxy replaces Envoy; remove it"
_RESOURCES = {
    "DiskMB": _Ignored("resources.disk", "set ephemeral_disk.size in the group"),
    "IOPS": _Ignored("resources.iops", "disk I/O is not reserved; remove it"),
    "Networks": {
        **_settings("resources.network.", _TO_GROUP, DNS="dns", Hostname="hostname", CNI="cni"),
        "MBits": _Ignored("resources.network.mbits", "bandwidth is not reserved; remove it"),
    },
}
_SIDECAR = {
    **_settings(
        "sidecar_service.",
        "no separate sidecar service is registered; remove it",
        Tags="tags",
        Meta="meta",
        Port="port",
        DisableDefaultTCPCheck="disable_default_tcp_check",
    ),
    "Proxy": {
        "Upstreams": {
            **_settings(
                "upstreams.",
                _NO_ENVOY,
                Config="config",
                LocalBindSocketMode="local_bind_socket_mode",
            ),
            "MeshGateway": {"Mode": _Ignored("upstreams.mesh_gateway", _NO_ENVOY, "none")},
        },
        "TransparentProxy": _settings(
            "transparent_proxy.",
            "only connections to NAME.virtual.consul go through the proxy; remove it",
            UID="uid",
            OutboundPort="outbound_port",
            ExcludeInboundPorts="exclude_inbound_ports",
            ExcludeOutboundPorts="exclude_outbound_ports",
            ExcludeOutboundCIDRs="exclude_outbound_cidrs",
            ExcludeUIDs="exclude_uids",
        ),
    },
}
_GATEWAY_ADVICE = "the gateway forwards TCP connections unchanged; for HTTP and TLS, use the service's ingress block"
_INGRESS_GATEWAY = {
    "TLS": _settings(
        "gateway.ingress.tls.",
        _GATEWAY_ADVICE,
        TLSMinVersion="tls_min_version",
        TLSMaxVersion="tls_max_version",
        CipherSuites="cipher_suites",
        SDS="sds",
    ),
    "Listeners": {"Protocol": _Ignored("listener.protocol", _GATEWAY_ADVICE, "tcp")},
}
_BY_BLOCK: dict[str, dict[str, Any]] = {
    "task": {"Kind": _Ignored("kind", _NO_ENVOY), "Resources": _RESOURCES},
    "template": _settings(
        "", "leases are renewed automatically; remove it", VaultGrace="vault_grace"
    ),
    "secret": _settings("", "secret plugins are not supported; remove it", Env="env"),
    "service": {
        "Cluster": _Ignored("cluster", "there is only one Consul cluster; remove it", "default"),
        "Checks": _settings("check.", "use address_mode", Advertise="advertise"),
        "Identity": _settings(
            "identity.",
            "only the agent uses a service's identity; add an identity block to the task",
            Name="name",
            ServiceName="service_name",
            Env="env",
            File="file",
            Filepath="filepath",
            ChangeMode="change_mode",
            ChangeSignal="change_signal",
        ),
        "Connect": {"SidecarService": _SIDECAR, "Gateway": {"Ingress": _INGRESS_GATEWAY}},
    },
}
"""Nested like the job's JSON."""


def in_block(block: Block) -> Iterator[str]:
    """Yield a message for each ignored setting that the block uses."""
    return _find(block.fields, _BY_BLOCK.get(block.kind, {}))


def _find(fields: Fields, settings: dict[str, Any]) -> Iterator[str]:
    for wire, setting in settings.items():
        if wire not in fields or not (value := fields[wire]):
            continue
        if isinstance(setting, dict):
            for inner in [value] if isinstance(value, dict) else maps(value):
                yield from _find(inner, setting)
        elif value != setting.implied:
            yield f"{setting.name} has no effect: {setting.advice}"
