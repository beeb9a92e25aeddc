"""The built-in safeguards, and the features that `cluster init` turns on.

An operator relaxes a safeguard by setting it, and `doctor` reports that. A server passes its own values to each host that
joins, so a cluster stays uniform.
"""

import copy
import json
from collections.abc import Callable, Mapping
from typing import Any, Literal, NamedTuple

from nomadpy.config.client_options import ARTIFACTS_DENIED
from nomadpy.config.model import Config


class ClusterDefault(NamedTuple):
    """One setting.

    path: block names, then the setting's name. risk: what an unsafe value allows; "" for a setting that is not about security.
    relaxed: the value that lifts a safeguard entirely.
    is_safe: whether a value is at least as strict as `value`; equality by default.
    """

    path: tuple[str, ...]
    value: Any
    applies_to: Literal["client", "server", "agent"]
    risk: str = ""
    relaxed: Any = False
    is_safe: Callable[[Any], bool] | None = None

    @property
    def name(self) -> str:
        """The dotted path, as messages and the join response spell it."""
        return ".".join(self.path)

    @property
    def snippet(self) -> str:
        """The recommended setting as one line of HCL."""
        return " ".join(render({self.name: self.value}).split())

    def configured(self, config: Config) -> Any:
        """Return the configured value, or None if no file sets it."""
        is_free_form = self.path[0] in ("consul", "vault", "plugin") or self.path[:2] == _OPTIONS
        if not is_free_form and self.name not in config.origins:
            return None
        value: Any = config
        # The reader files these blocks under their implicit label.
        block, *rest = self.path
        keys = (block, "default", *rest) if block in ("consul", "vault") else self.path
        for key in keys:
            if isinstance(value, list) and value:  # JSON files may wrap a block in a list.
                value = value[-1]
            value = value.get(key) if isinstance(value, Mapping) else getattr(value, key, None)
        return value


def _includes_zero(id_ranges: Any) -> bool:
    return any(part.partition("-")[0].strip() == "0" for part in str(id_ranges).split(","))


def _allows_no_host_mode(modes: Any) -> bool:
    return "host" not in json.dumps(modes)


def _within(*allowed: str) -> Callable[[Any], bool]:
    return lambda values: isinstance(values, list) and all(value in allowed for value in values)


_EXEC = ("plugin", "exec", "config")
_DOCKER = ("plugin", "docker", "config")
_OPTIONS = ("client", "options")

_LINK_LOCAL = "169.254.0.0/16, fe80::/10, fd00:ec2::254/128"

SAFEGUARDS = (
    ClusterDefault(
        ("acl", "restrict_service_lookups"),
        True,
        "server",
        "tasks can look up the services of every namespace",
    ),
    ClusterDefault(
        ("server", "restrict_privileged_ports"),
        True,
        "server",
        "jobs in any namespace can claim ports below 1024",
    ),
    ClusterDefault(
        ("server", "require_declared_ports"),
        True,
        "server",
        "jobs in any namespace can publish a port on which one of the host's own services listens",
    ),
    ClusterDefault(
        ("server", "isolate_namespace_history"),
        True,
        "server",
        "a new namespace can read the usage history and volume backups of a deleted one with the same name",
    ),
    ClusterDefault(
        (*_OPTIONS, "logs.read_only"),
        "true",
        "client",
        "containers can change or replace their log files",
        "false",
    ),
    ClusterDefault(
        ("server", "strict_network_policy"),
        True,
        "server",
        "jobs can bypass network policy through mapped ports, the proxy and network_mode",
    ),
    ClusterDefault(
        ("telemetry", "require_token"),
        True,
        "agent",
        "anyone can read /v1/metrics, which includes job names from every namespace",
    ),
    ClusterDefault(
        (*_EXEC, "allowed_modes"),
        {"pid": [], "ipc": []},
        "client",
        "exec tasks can join the host's PID and IPC namespaces",
        {"pid": ["host"], "ipc": ["host"]},
        _allows_no_host_mode,
    ),
    ClusterDefault(
        (*_EXEC, "denied_host_uids"),
        "0",
        "client",
        "exec tasks can run as root",
        "",
        _includes_zero,
    ),
    ClusterDefault(
        (*_EXEC, "denied_host_gids"),
        "0",
        "client",
        "exec tasks can run in the root group",
        "",
        _includes_zero,
    ),
    ClusterDefault(
        (*_EXEC, "dynamic_users"),
        True,
        "client",
        "exec tasks in all namespaces run as the same user",
    ),
    ClusterDefault(
        # Many Nomad jobs use the host's network, and so does every exec task without a group network.
        (*_DOCKER, "allowed_modes", "network"),
        ["host"],
        "client",
        "containers can join the network of another namespace's container",
        ["*"],
        _within("host", "none"),
    ),
    ClusterDefault(
        (*_DOCKER, "allow_log_drivers"),
        ["json-file", "local", "journald", "none"],
        "client",
        "jobs can make the Docker daemon connect to any address",
        ["*"],
        _within("json-file", "local", "journald", "none"),
    ),
    ClusterDefault(
        (*_DOCKER, "allow_security_opts"),
        [],
        "client",
        "containers can turn off seccomp, AppArmor and SELinux",
        ["*"],
    ),
    ClusterDefault(
        (*_DOCKER, "allow_image_load"),
        False,
        "client",
        "jobs can replace a cached image that other namespaces run",
        True,
    ),
    ClusterDefault(
        (*_DOCKER, "private_images"),
        True,
        "client",
        "jobs can run cached images that other namespaces pulled with their credentials",
    ),
    ClusterDefault(
        (*_OPTIONS, "artifacts.deny"),
        ARTIFACTS_DENIED.default,
        "client",
        "artifacts can be downloaded from the host's loopback and cloud metadata services",
        _LINK_LOCAL,
        lambda ranges: "127.0.0.0/8" in ranges and "169.254.0.0/16" in ranges,
    ),
    ClusterDefault(
        (*_OPTIONS, "artifacts.isolate_git"),
        "true",
        "client",
        "git artifacts are cloned with the agent's SSH keys",
        "false",
    ),
    ClusterDefault(
        (*_OPTIONS, "network.confine"),
        "true",
        "client",
        "jobs can bypass network policy through artifacts, health checks and image pulls",
        "false",
    ),
    ClusterDefault(
        (*_OPTIONS, "proxy.deny_local"),
        "true",
        "client",
        "jobs can point the proxy at the host's loopback and cloud metadata services",
        "false",
    ),
    ClusterDefault(
        (*_OPTIONS, "host_volumes.enforce"),
        "true",
        "client",
        "a host volume can outgrow its size and fill the node's disk",
        "false",
    ),
)
"""Each `value` is the built-in one."""

FEATURES = (
    ClusterDefault(("consul", "resolve_dns"), True, "client"),
    ClusterDefault(("consul", "builtin_by_default"), True, "client"),
    ClusterDefault(("vault", "builtin_by_default"), True, "client"),
    ClusterDefault(("server", "cluster_network", "enabled"), True, "server"),
)
"""These open ports or take over from another program on the host, so only setup turns them on."""

DEFAULTS = (
    *SAFEGUARDS,
    *FEATURES,
    ClusterDefault((*_OPTIONS, "ephemeral_disk.enforce"), "pressure", "client"),
    ClusterDefault((*_OPTIONS, "network.metadata_allow"), "", "client"),
    ClusterDefault(("server", "raft_reserve_mb"), 64, "server"),
    ClusterDefault(("server", "cluster_network", "isolate_namespaces"), True, "server"),
)

_ADDRESSES = tuple(
    ClusterDefault((*_OPTIONS, name), None, "client")
    for name in ("ingress.floating_ip", "ingress.floating_ip_hook")
)
ADDRESS_SETTINGS = tuple(setting.name for setting in _ADDRESSES)
"""The inherited settings with which a host claims one of the cluster's addresses."""
INHERITED = (
    *DEFAULTS,
    *_ADDRESSES,
    *(
        ClusterDefault((*_OPTIONS, name), None, "client")
        for name in ("ingress.trusted_proxies", "ingress.max_header_kb")
    ),
    *(
        ClusterDefault(("server", name), None, "server")
        for name in ("oidc_issuer", "ingress_tags", "image_limit_mb", "run_files_limit_mb")
    ),
)
"""What a joining host gets from the server, if that has it. `doctor` reports differences in the other shared settings."""


def new_cluster_settings() -> dict[str, Any]:
    """Return what `cluster init` writes, by dotted name."""
    return {default.name: default.value for default in FEATURES}


def relax_for_development(settings: dict[str, Any]) -> None:
    """Lift the client's safeguards that parsed settings leave unset. A dev agent's jobs have `raw_exec`, so those protect nothing."""
    for safeguard in SAFEGUARDS:
        if safeguard.applies_to == "client":
            *blocks, name = safeguard.path
            body = settings
            for block in blocks:
                body = body.setdefault(block, {})
                if isinstance(body, list):  # JSON files may wrap a block in a list.
                    body = body[-1] if body else {}
            body.setdefault(name, copy.deepcopy(safeguard.relaxed))


def inherited_settings(config: Config) -> dict[str, Any]:
    """Return what a server with this configuration passes to joining hosts, by dotted name."""
    values = {default.name: default.configured(config) for default in INHERITED}
    return {name: value for name, value in values.items() if value is not None}


def unsafe_settings(config: Config) -> list[ClusterDefault]:
    """Return the safeguards that matter to this agent and are relaxed."""
    roles = {"agent": True, "client": config.client.enabled, "server": config.server.enabled}
    return [
        default
        for default in SAFEGUARDS
        if roles[default.applies_to] and not _is_safe(default, config)
    ]


def render(settings: Mapping[str, Any]) -> str:
    """Return HCL for the settings of this module that `settings` has. Other names are left out."""
    tree: dict[str, Any] = {}
    for default in INHERITED:
        if default.name in settings:
            *blocks, name = default.path
            if blocks[0] == "plugin":
                blocks[:2] = [f'plugin "{blocks[1]}"']
            body = tree
            for block in blocks:
                body = body.setdefault(block, {})
            body[quoted(name) if "." in name else name] = settings[default.name]
    return "\n".join(_block(name, body, "") for name, body in tree.items())


def quoted(value: Any) -> str:
    """Return an HCL literal. Template sequences in strings are escaped."""
    return json.dumps(value, ensure_ascii=False).replace("${", "$${").replace("%{", "%%{")


def _is_safe(default: ClusterDefault, config: Config) -> bool:
    value = default.configured(config)
    if value is None:
        return True
    return default.is_safe(value) if default.is_safe else bool(value == default.value)


def _block(name: str, body: Mapping[str, Any], indent: str) -> str:
    inner = indent + "  "
    values = {key: quoted(value) for key, value in body.items() if not isinstance(value, Mapping)}
    width = max(map(len, values), default=0)
    lines = [f"{inner}{key.ljust(width)} = {value}\n" for key, value in values.items()]
    lines += [_block(key, value, inner) for key, value in body.items() if key not in values]
    return f"{indent}{name} {{\n{''.join(lines)}{indent}}}\n"
