"""List the settings on which hosts should agree, as digests that the leader compares. Pure."""

import hashlib
from collections.abc import Iterator
from typing import Any

import msgspec

from nomadpy.config.client_options import OPTIONS
from nomadpy.config.cluster_defaults import DEFAULTS
from nomadpy.config.model import Config

_PER_SERVER = (
    *("bootstrap_expect", "data_dir", "enabled_schedulers", "encrypt", "license_path", "log_file"),
    *("non_voting_server", "num_schedulers", "raft_", "redundancy_zone", "rejoin_after_leave"),
    *("retry_", "server_join", "start_", "upgrade_version", "default_scheduler_config"),
    *("cluster_network.cidr", "cluster_network.service_cidr", "cluster_network.node_prefix"),
)
"""Prefixes. Every other server setting takes effect wherever the leader is."""
_PER_CLIENT = (
    *("artifacts.cache_size", "dns.addresses", "driver.", "fingerprint.", "firewall.manage"),
    *(
        "ingress.haproxy",
        "network.advertised",
        "network.public_address",
        "proxy.addresses",
        "proxy.port",
    ),
)

_Settings = Iterator[tuple[str, Any]]


def shared_settings(config: Config) -> dict[str, dict[str, str]]:
    """Return digests by scope and setting. Clients in different datacenters, pools or classes may differ."""
    scopes, client = {}, config.client
    if config.server.enabled:
        scopes["servers"] = _server_settings(config)
    if client.enabled:
        scope = f"{config.datacenter}/{client.node_pool or 'default'}/{client.node_class}"
        scopes[scope] = _client_settings(config)
    return {
        scope: {name: _digest(value) for name, value in settings}
        for scope, settings in scopes.items()
    }


def _server_settings(config: Config) -> _Settings:
    for name, value in _flattened("server", config.server):
        if not name.removeprefix("server.").startswith(_PER_SERVER):
            yield name, value
    yield from _flattened("acl", config.acl)
    yield "keyring", sorted(config.keyring)
    yield "audit.enabled", config.audit.enabled
    yield "telemetry.require_token", config.telemetry.require_token


def _client_settings(config: Config) -> _Settings:
    client = config.client
    for default in DEFAULTS:
        if default.applies_to == "client":
            value = default.configured(config)
            if default.path[0] != "client":  # The loop below compares the options.
                yield default.name, default.value if value is None and default.risk else value
    for name, option in OPTIONS.items():
        if not name.startswith(_PER_CLIENT):
            yield f"client.options.{name}", option.read(client.options)
    for name in ("task_logs", "max_kill_timeout", "disable_remote_exec"):
        yield from _flattened(f"client.{name}", getattr(client, name))
    for name, blocks in (("consul", config.consul), ("vault", config.vault)):
        for key in ("enabled", "builtin"):
            yield f"{name}.{key}", blocks.get("default", {}).get(key)
    for key in ("allow_privileged", "allow_caps", "volumes", "auth"):
        yield f"plugin.docker.config.{key}", config.plugins.get("docker", {}).get(key)


def _flattened(path: str, value: object) -> _Settings:
    if isinstance(value, msgspec.Struct):
        for name in value.__struct_fields__:
            yield from _flattened(f"{path}.{name}", getattr(value, name))
    else:
        yield path, value


def _digest(value: object) -> str:
    return hashlib.sha256(msgspec.json.encode(value, order="sorted", enc_hook=str)).hexdigest()[:8]
