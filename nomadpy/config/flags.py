"""The flags of `nomadpy agent`, and the settings that each one changes."""

from collections.abc import Mapping
from typing import Any

from nomadpy.config.read import ParsedSettings, read_flag
from nomadpy.hcl.suggest import did_you_mean
from nomadpy.runtime.errors import ConfigError

SETTINGS: dict[str, str] = {
    "acl-enabled": "acl.enabled",
    "acl-replication-token": "acl.replication_token",
    "alloc-dir": "client.alloc_dir",
    "bind": "bind_addr",
    "bootstrap-expect": "server.bootstrap_expect",
    "client": "client.enabled",
    "client-intro-token": "client.intro_token",
    "data-dir": "data_dir",
    "dc": "datacenter",
    "encrypt": "server.encrypt",
    "log-json": "log_json",
    "log-level": "log_level",
    "meta": "client.meta",
    "network-interface": "client.network_interface",
    "network-speed": "client.network_speed",
    "node": "name",
    "node-class": "client.node_class",
    "node-pool": "client.node_pool",
    "plugin-dir": "plugin_dir",
    "preferred-address-family": "client.preferred_address_family",
    "region": "region",
    "rejoin": "server.rejoin_after_leave",
    "retry-join": "server.server_join.retry_join",
    "server": "server.enabled",
    "servers": "client.servers",
    "state-dir": "client.state_dir",
}
"""Flag to the dotted path of its setting."""

WITHOUT_EFFECT = frozenset(
    (
        "config",
        "dev",
        "dev-connect",
        "dev-consul",
        "dev-vault",
        "join",
        "retry-interval",
        "retry-max",
    )
)
"""Flags with no setting here, because the caller handles them or they configure unsupported
products.
"""


def read_flags(flags: Mapping[str, Any]) -> ParsedSettings:
    """Return the settings from flags. None, False and empty values count as unset.

    Flag names use "-" or "_" between words, and a dotted name is a setting path. Raises
    ConfigError for an unknown flag or an invalid value.
    """
    parsed = ParsedSettings()
    for name, value in flags.items():
        flag = name.replace("_", "-") if "." not in name else name
        if value is None or value is False or value in ("", (), [], {}):
            continue
        path = SETTINGS.get(flag, name if "." in name else "")
        if path:
            parsed.put(path, _read(path, value, flag), f"-{flag}")
        elif flag not in WITHOUT_EFFECT and not flag.startswith(("consul-", "vault-")):
            raise ConfigError(f"unknown flag -{flag}. {did_you_mean(flag, SETTINGS)}".rstrip())
    return parsed


def _read(path: str, value: Any, flag: str) -> Any:
    try:
        return read_flag(path, value, flag)
    except KeyError:
        raise ConfigError(f"-{flag}: unknown setting") from None
