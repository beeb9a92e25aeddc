"""The `keyring "PROVIDER" { ... }` blocks, which set where the key-encryption key for root keys is
stored.
"""

import os

import msgspec

from nomadpy.config.integrations.free_blocks import decode_block
from nomadpy.config.integrations.vault import (
    VaultCluster,
    cluster_from_environment,
    is_valid_address,
)
from nomadpy.config.model import Config
from nomadpy.hcl.suggest import did_you_mean
from nomadpy.runtime.errors import ConfigError

PROVIDERS = ("aead", "file", "transit")
ELSEWHERE = ("awskms", "azurekeyvault", "gcpckms")
"""Key providers that Nomad supports and nomadpy does not."""
_FIELDS = {"aead": ("active", "name"), "file": ("active", "path")}


class Transit(msgspec.Struct, frozen=True, kw_only=True):
    """The `keyring "transit"` block. `key_version` is the version of the transit key that wraps root keys."""

    active: bool = False
    name: str = ""
    address: str = ""
    token: str = ""
    namespace: str = ""
    mount_path: str = ""
    key_name: str = ""
    key_version: int = 1
    disable_renewal: bool = False
    tls_ca_cert: str = ""
    tls_client_cert: str = ""
    tls_client_key: str = ""
    tls_server_name: str = ""
    tls_skip_verify: bool = False

    def __repr__(self) -> str:
        """Omit the token."""
        return f"Transit({self.hmac_path!r})"

    @property
    def hmac_path(self) -> str:
        """The Vault path that derives key-encryption keys."""
        return f"{self.mount_path.strip('/')}/hmac/{self.key_name}"

    @property
    def cluster(self) -> VaultCluster:
        """How to reach Vault."""
        return VaultCluster(
            address=self.address,
            namespace=self.namespace,
            ca_file=self.tls_ca_cert,
            cert_file=self.tls_client_cert,
            key_file=self.tls_client_key,
            tls_server_name=self.tls_server_name,
            tls_skip_verify=self.tls_skip_verify,
        )


class KeyringSettings(msgspec.Struct, frozen=True, kw_only=True):
    """`active` is the provider for new keys. `file` is the key's path, or "" without
    a `file` provider.
    """

    active: str = "aead"
    file: str = ""
    transit: Transit | None = None


def keyring_settings(config: Config) -> KeyringSettings:
    """Return the settings. Raises ConfigError with the first error."""
    problems = keyring_errors(config)
    if problems:
        raise ConfigError(problems[0])
    active = [name for name, block in config.keyring.items() if block.get("active") is True]
    file = config.keyring.get("file", {}).get("path", "")
    transit = _with_environment(_transit(config)[0]) if "transit" in config.keyring else None
    if transit is not None and transit.active:
        active = ["transit"]
    return KeyringSettings(active=active[0] if active else "aead", file=file, transit=transit)


def _transit(config: Config) -> tuple[Transit, list[str]]:
    location = 'keyring "transit"'
    block, problems = decode_block(Transit, config.keyring["transit"], location)
    problems += [
        f"{location} requires {name}"
        for name in ("mount_path", "key_name")
        if not getattr(block, name)
    ]
    if block.address and not is_valid_address(block.address):
        problems.append(f"{location}: address must be a URL such as https://vault.example.com:8200")
    if block.key_version < 1:
        problems.append(f"{location}: key_version must be at least 1")
    return block, problems


def _with_environment(block: Transit) -> Transit:
    """Fill in unset connection settings from Vault's environment variables."""
    from_env = cluster_from_environment(os.environ)
    defaults = {
        "address": from_env.address,
        "token": os.environ.get("VAULT_TOKEN", ""),
        "namespace": from_env.namespace,
        "tls_ca_cert": from_env.ca_file,
        "tls_client_cert": from_env.cert_file,
        "tls_client_key": from_env.key_file,
        "tls_server_name": from_env.tls_server_name,
    }
    unset = {name: value for name, value in defaults.items() if not getattr(block, name)}
    return msgspec.structs.replace(block, **unset)


def keyring_errors(config: Config) -> list[str]:
    """Return everything wrong with the keyring blocks, with file and line where known."""
    problems: list[str] = []
    active: list[str] = []
    for name, block in config.keyring.items():
        location = f'keyring "{name}"'
        origin = config.origin("keyring")
        if name in ELSEWHERE:
            problems.append(
                f'{origin}{location}: this key provider is not supported; use keyring "file" or "transit" to keep '
                "keys out of the cluster state"
            )
            continue
        if name not in PROVIDERS:
            problems.append(
                f"{origin}{location}: the provider must be one of {', '.join(PROVIDERS)}. "
                f"{did_you_mean(name, PROVIDERS)}".rstrip()
            )
            continue
        if name == "transit":
            transit, transit_errors = _transit(config)
            problems += [origin + problem for problem in transit_errors]
            active += [name] if transit.active else []
            continue
        for field, value in block.items():
            if field not in _FIELDS[name]:
                hint = did_you_mean(field, _FIELDS[name])
                problems.append(f"{origin}{location} has no setting {field!r}. {hint}".rstrip())
            elif field == "active" and not isinstance(value, bool):
                problems.append(f"{origin}{location}: active must be true or false")
        path = block.get("path", "")
        if name == "file" and not (isinstance(path, str) and path.startswith("/")):
            problems.append(
                f'{origin}{location} requires path = "...", the absolute path of the key file'
            )
        if block.get("active") is True:
            active.append(name)
    if len(active) > 1:
        problems.append(f"only one keyring block can be active, not both {' and '.join(active)}")
    return problems
