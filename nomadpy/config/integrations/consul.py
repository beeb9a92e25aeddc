"""The agent's `consul` block, which enables the built-in Consul API or connects to an existing Consul.

`consul_of(config)` returns the effective settings. Nomad's own settings for this block have no effect until `external` is set.
"""

import re
from collections.abc import Iterator, Mapping
from functools import partial

import msgspec

from nomadpy.config.addresses import is_ip
from nomadpy.config.integrations.free_blocks import decode_block, setting_origin
from nomadpy.config.model import Config
from nomadpy.models.base import Duration
from nomadpy.runtime.units import SECOND


class Consul(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of the `consul` block. `builtin` and `resolve_dns` are None only before `consul_of` applies their defaults.

    Built in: `builtin` serves Consul's HTTP API on `http_port` and its DNS on `dns_port`, on the node's own addresses and on
    `bind_addresses`. `resolve_dns` makes the node's DNS server answer `.consul` names instead of forwarding them. `anonymous_access`
    lists what API callers without a token may do. The two limits apply to each caller; 0 is unlimited. `builtin_by_default` turns
    `builtin` on for a client, unless `external` is set or the port is in use. `auto_advertise` lists the agent in the catalog as `nomad` or `nomad-client`.

    External: `external` registers services in the Consul agent at `address` and reads templates from it.
    """

    builtin: bool | None = None
    builtin_by_default: bool = False
    auto_advertise: bool = True
    resolve_dns: bool | None = None
    bind_addresses: list[str] = []
    http_port: int = 8500
    dns_port: int = 8600
    anonymous_access: list[str] | None = None
    http_max_conns_per_client: int = 2000
    writes_per_second: int = 1000

    external: bool = False
    name: str = "default"
    address: str = ""
    token: str = ""
    auth: str = ""
    ssl: bool | None = None
    verify_ssl: bool | None = None
    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""
    timeout: Duration = 5 * SECOND
    service_auth_method: str = "nomad-workloads"
    task_auth_method: str = "nomad-workloads"

    def __repr__(self) -> str:
        """Omit the token and the password."""
        return f"Consul(builtin={self.builtin}, external={self.external})"


ACCESS_KINDS = ("catalog:read", "catalog:write", "kv:read", "kv:write")
_API_LIMITS = ("http_max_conns_per_client", "writes_per_second")
_BUILT_IN = frozenset(
    "builtin builtin_by_default resolve_dns bind_addresses http_port dns_port anonymous_access".split()
).union(_API_LIMITS)
_IDENTITIES = frozenset(("service_identity", "task_identity"))
"""Servers read these; see identities.py."""
_VARIABLES = {
    "address": "CONSUL_HTTP_ADDR",
    "token": "CONSUL_HTTP_TOKEN",
    "auth": "CONSUL_HTTP_AUTH",
    "ca_file": "CONSUL_CACERT",
    "cert_file": "CONSUL_CLIENT_CERT",
    "key_file": "CONSUL_CLIENT_KEY",
}
_ADDRESS = re.compile(r"unix:///.+|(https?://)?([\w.-]+|\[[0-9a-fA-F:.]+\])(:\d{1,5})?/?")
_NO_ADVERTISING = "agents do not register themselves in Consul or discover servers through it"
_NO_ENVOY = "the node's own proxy replaces Envoy"
_IGNORED_SETTINGS = {
    **dict.fromkeys(
        """
        auto_advertise checks_use_advertise client_auto_join client_failures_before_critical client_failures_before_warning
        client_http_check_name client_service_name server_auto_join server_failures_before_critical
        server_failures_before_warning server_http_check_name server_rpc_check_name server_serf_check_name server_service_name tags
        """.split(),
        _NO_ADVERTISING,
    ),
    **dict.fromkeys(("grpc_address", "grpc_ca_file", "share_ssl"), _NO_ENVOY),
    "namespace": "Consul Enterprise namespaces are not supported",
    "allow_unauthenticated": "job submissions do not carry a Consul token",
}


def consul_of(config: Config) -> Consul:
    """Return the effective settings. A dev agent is `builtin` by default, and `builtin` implies `resolve_dns`."""
    block, _ = _decoded(config)
    builtin = block.builtin
    if builtin is None:
        by_default = config.dev_mode or (block.builtin_by_default and config.client.enabled)
        builtin = by_default and not block.external
    resolves = (builtin or bool(block.resolve_dns)) and not block.external
    return msgspec.structs.replace(block, builtin=builtin, resolve_dns=resolves)


def external_consul(config: Config, environment: Mapping[str, str]) -> Consul | None:
    """Return the settings for an external Consul, or None. Consul's own variables fill in unset ones, and `address` has a scheme."""
    block = consul_of(config)
    if not block.external:
        return None
    block = msgspec.structs.replace(
        block,
        **{
            name: getattr(block, name) or environment.get(variable, "")
            for name, variable in _VARIABLES.items()
        },
    )
    uses_tls = _switch(block.ssl, environment.get("CONSUL_HTTP_SSL"), default=False)
    address = block.address.rstrip("/") or "127.0.0.1:8500"
    if "://" not in address or (uses_tls and address.startswith("http://")):
        address = f"{'https' if uses_tls else 'http'}://{address.removeprefix('http://')}"
    verify = _switch(block.verify_ssl, environment.get("CONSUL_HTTP_SSL_VERIFY"), default=True)
    return msgspec.structs.replace(block, address=address, ssl=uses_tls, verify_ssl=verify)


def _switch(setting: bool | None, variable: str | None, *, default: bool) -> bool:
    if setting is not None:
        return setting
    words = {"1": True, "t": True, "true": True, "0": False, "f": False, "false": False}
    return words.get((variable or "").lower(), default)


def is_builtin_required(config: Config) -> bool:
    """Whether the operator set `builtin`, so that a port conflict is an error. A dev agent skips ports that are in use."""
    return bool(_decoded(config)[0].builtin)


def anonymous_access(config: Config) -> frozenset[str]:
    """Return what callers of the built-in API may do without a token.

    By default they can read, and on a dev agent also write. Where client certificates protect the main API, they cannot read keys.
    """
    chosen = _decoded(config)[0].anonymous_access
    if chosen is not None:
        return frozenset(chosen)
    if config.tls.http and config.tls.verify_https_client:
        return frozenset(["catalog:read"])
    return frozenset(ACCESS_KINDS if config.dev_mode else ["catalog:read", "kv:read"])


def consul_errors(config: Config) -> list[str]:
    """Return the errors in the block. Settings conflict only if they enable something."""
    block, problems = _decoded(config)
    conflicts = list(_conflicts(block))
    if not (block.builtin or block.external):
        conflicts = [
            pair for pair in conflicts if block.builtin_by_default and pair[0] in _BUILT_IN
        ]
    return problems + [_origin(config, name) + problem for name, problem in conflicts]


def consul_warnings(config: Config) -> list[str]:
    """Return one line for each part of the block that has no effect."""
    block, _ = _decoded(config)
    names = list(config.consul.get("default", {}))
    lines = [
        f'{setting_origin(config, "consul", label)}consul "{label}" has no effect: only one Consul cluster is supported'
        for label in config.consul
        if label != "default"
    ]
    if block.external:
        lines += [
            f"{_origin(config, name)}consul.{name} has no effect: {_IGNORED_SETTINGS[name]}"
            for name in names
            if name in _IGNORED_SETTINGS
        ]
    elif ignored := [
        name
        for name in names
        if name not in {*_BUILT_IN, *_IDENTITIES, "external", "auto_advertise"}
    ]:
        name = "address" if "address" in ignored else ignored[0]
        lines.append(
            f"{_origin(config, name)}consul.{name} has no effect: set consul.external = true to "
            "register services in your Consul and read templates from it"
        )
    return lines


def _conflicts(block: Consul) -> Iterator[tuple[str, str]]:
    """Yield the name of each setting that is out of range or contradicts another, and the message."""
    if block.builtin and block.external:
        yield (
            "builtin",
            "consul.builtin and consul.external cannot both be true; set only external on nodes that run a Consul agent",
        )
    for name in ("http_port", "dns_port"):
        if not 0 < getattr(block, name) < 65536:
            yield name, f"consul.{name} must be between 1 and 65535"
    for name in _API_LIMITS:
        if getattr(block, name) < 0:
            yield name, f"consul.{name} must not be negative"
    for kind in block.anonymous_access or ():
        if kind not in ACCESS_KINDS:
            yield (
                "anonymous_access",
                f"consul.anonymous_access contains {kind!r}; choose from {', '.join(ACCESS_KINDS)}",
            )
    for address in block.bind_addresses:
        if not is_ip(address):
            yield (
                "bind_addresses",
                f"consul.bind_addresses contains {address!r}, which is not an IP address",
            )
    if block.external and bool(block.cert_file) != bool(block.key_file):
        name = "cert_file" if block.cert_file else "key_file"
        yield name, "consul.cert_file and consul.key_file must be set together"
    if block.external and block.address and not _ADDRESS.fullmatch(block.address):
        yield "address", "consul.address must be HOST:PORT, https://HOST:PORT or unix:///PATH"
    if block.timeout <= 0:
        yield "timeout", "consul.timeout must be greater than zero"
    if block.name != "default":
        yield "name", 'only one Consul cluster is supported, and consul.name must be "default"'


def _origin(config: Config, name: str) -> str:
    return setting_origin(config, "consul", "default", name)


def _decoded(config: Config) -> tuple[Consul, list[str]]:
    raw = config.consul.get("default", {})
    used = {
        name: value for name, value in raw.items() if name not in {*_IGNORED_SETTINGS, *_IDENTITIES}
    }
    block, problems = decode_block(Consul, used, "consul", partial(_origin, config))
    hidden = raw.get("auto_advertise") in (False, "false")
    return msgspec.structs.replace(block, auto_advertise=not hidden), problems
