"""The `keyring "PROVIDER" { ... }` blocks, which set where the key-encryption key for root keys is
stored.
"""

from __future__ import annotations

import msgspec

from nomadpy.config.model import Config
from nomadpy.hcl.suggest import did_you_mean
from nomadpy.runtime.errors import ConfigError

PROVIDERS = ("aead", "file")
ELSEWHERE = ("awskms", "azurekeyvault", "gcpckms", "transit")
"""Key providers that Nomad supports and nomadpy does not."""
_FIELDS = {"aead": ("active", "name"), "file": ("active", "path")}


class KeyringSettings(msgspec.Struct, frozen=True, kw_only=True):
    """`active` is the provider for new keys, aead or file. `file` is the key's path, or "" without
    a `file` provider.
    """

    active: str = "aead"
    file: str = ""


def keyring_settings(config: Config) -> KeyringSettings:
    """Return the settings. Raises ConfigError with the first error."""
    problems = keyring_errors(config)
    if problems:
        raise ConfigError(problems[0])
    active = [name for name, block in config.keyring.items() if block.get("active")]
    file = config.keyring.get("file", {}).get("path", "")
    return KeyringSettings(active=active[0] if active else "aead", file=file)


def keyring_errors(config: Config) -> list[str]:
    """Return everything wrong with the keyring blocks, with file and line where known."""
    problems: list[str] = []
    active: list[str] = []
    for name, block in config.keyring.items():
        place = f'keyring "{name}"'
        origin = config.origin("keyring")
        if name in ELSEWHERE:
            problems.append(
                f'{origin}{place}: this key provider is not supported; use keyring "file" to keep '
                "keys out of the cluster state"
            )
            continue
        if name not in PROVIDERS:
            problems.append(
                f"{origin}{place}: the provider must be one of {', '.join(PROVIDERS)}. "
                f"{did_you_mean(name, PROVIDERS)}".rstrip()
            )
            continue
        for field, value in block.items():
            if field not in _FIELDS[name]:
                hint = did_you_mean(field, _FIELDS[name])
                problems.append(f"{origin}{place} has no setting {field!r}. {hint}".rstrip())
            elif field == "active" and not isinstance(value, bool):
                problems.append(f"{origin}{place}: active must be true or false")
        path = block.get("path", "")
        if name == "file" and not (isinstance(path, str) and path.startswith("/")):
            problems.append(
                f'{origin}{place} requires path = "...", the absolute path of the key file'
            )
        if block.get("active") is True:
            active.append(name)
    if len(active) > 1:
        problems.append(f"only one keyring block can be active, not both {' and '.join(active)}")
    return problems
