"""Vault paths: consul-template's rules for KV version 2, and the variables that hold built-in secrets. Pure."""

import json
import re
from collections.abc import Mapping
from typing import Any, NamedTuple
from urllib.parse import unquote_to_bytes

VARIABLE_PREFIX = "vault/"
MAX_VARIABLE_PATH = 128
JSON_ITEMS = "vault:json"
"""The variable item that lists, as a JSON array, the items whose values are JSON instead of strings."""
ENGINES = ("kv", "kv_v1", "kv_v2")
"""The values of `engine` in a `secret` block."""

_UNSAFE = re.compile(r"[^A-Za-z0-9_/-]")
_V2_ENDPOINTS = ("data", "metadata", "subkeys")
_SYSTEM_MOUNTS = ("auth", "cubbyhole", "identity", "sys")
_ENGINE_ENDPOINTS = frozenset(
    "cert creds issue issuer roleset sign static-account static-cred static-creds sts".split()
)


class KvPath(NamedTuple):
    """A path in a KV mount. endpoint: data, metadata or subkeys in version 2, and "" in version 1."""

    mount: str
    endpoint: str
    key: str

    @property
    def api_path(self) -> str:
        """The path in Vault's HTTP API, without /v1/."""
        return "/".join(filter(None, self))

    @property
    def variable(self) -> str:
        """The path of the variable that holds the built-in secret."""
        return VARIABLE_PREFIX + escape("/".join(filter(None, (self.mount, self.key))))


def in_mount(path: str, mount: str, version: int, *, listing: bool = False) -> KvPath:
    """Split a path that is in `mount`. In version 2, the endpoint may be omitted."""
    key = path.removeprefix(mount).strip("/")
    if version == 1:
        return KvPath(mount, "", key)
    first, slash, rest = key.partition("/")
    if listing:
        return KvPath(mount, "metadata", rest if first == "metadata" else key)
    if slash and first in _V2_ENDPOINTS:
        return KvPath(mount, first, rest)
    return KvPath(mount, "data", key)


def builtin_path(path: str, versions: Mapping[str, int], *, listing: bool = False) -> KvPath:
    """Split a path of the built-in mode. Its mount is the longest one in `versions`, or else its first segment."""
    mounts = [mount for mount in versions if f"{path}/".startswith(f"{mount}/")]
    mount = max(mounts, key=len, default=path.partition("/")[0])
    return in_mount(path, mount, versions.get(mount, 2), listing=listing)


def is_other_engine(path: str) -> bool:
    """Whether a path follows the conventions of a secrets engine other than KV, such as `database/creds/app`."""
    first, second, *_ = [*path.split("/", 2), ""]
    return first in _SYSTEM_MOUNTS or (second in _ENGINE_ENDPOINTS and path.count("/") > 1)


def escape(path: str) -> str:
    """Replace each byte that variable paths do not allow, and `~` itself, with `~` and two hexadecimal digits."""
    return _UNSAFE.sub(
        lambda match: "".join(f"~{byte:02X}" for byte in match[0].encode(errors="replace")), path
    )


def unescape(path: str) -> str:
    """Reverse `escape`."""
    return unquote_to_bytes(path.replace("~", "%")).decode(errors="replace")


def to_items(data: Mapping[str, Any]) -> dict[str, str]:
    """Convert a secret's data to variable items, which can only be strings."""
    encoded = sorted(k for k, value in data.items() if not isinstance(value, str))
    items = {k: v if isinstance(v, str) else json.dumps(v) for k, v in data.items()}
    return items | {JSON_ITEMS: json.dumps(encoded)} if encoded else items


def from_items(items: Mapping[str, str]) -> dict[str, Any]:
    """Reverse `to_items`. An item that is no longer valid JSON stays a string."""
    listed = _json_or_text(items.get(JSON_ITEMS, "[]"))
    encoded = {key for key in listed if isinstance(key, str)} if isinstance(listed, list) else set()
    return {
        key: _json_or_text(value) if key in encoded else value
        for key, value in items.items()
        if key != JSON_ITEMS
    }


def _json_or_text(text: str) -> Any:
    try:
        return json.loads(text)
    except ValueError, RecursionError:
        return text


def attribute(cluster: str, name: str) -> str:
    """Return the name of a node attribute that describes a Vault cluster."""
    return f"vault.{name}" if cluster in ("", "default") else f"vault.{cluster}.{name}"


def own_variables(env: Mapping[str, Any] | None) -> list[str]:
    """Return which of VAULT_ADDR and VAULT_TOKEN a task's `env` sets. With either, it does not use the built-in API."""
    return [
        name
        for name in ("VAULT_ADDR", "VAULT_TOKEN")
        if env and name in env and env[name] != f"${{{name}}}"
    ]
