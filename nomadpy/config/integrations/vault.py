"""The agent's `vault` blocks, which connect tasks to an existing Vault or serve its KV paths from variables."""

from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any
from urllib.parse import urlsplit

import msgspec

from nomadpy.config.integrations.free_blocks import decode_block, setting_origin
from nomadpy.config.model import Config
from nomadpy.config.urls import is_web_url
from nomadpy.runtime.files.presence import exists

DEFAULT_CLUSTER = "default"


class VaultCluster(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of one `vault` block.

    `create_from_role` is the role for jobs that do not name one. `builtin` is None only before `vault_clusters` applies
    its default. `kv_versions` comes from the `mount` blocks, by mount path. `builtin_by_default` turns `builtin` on unless
    `enabled` is set.
    """

    name: str = DEFAULT_CLUSTER
    enabled: bool | None = None
    address: str = "https://vault.service.consul:8200"
    namespace: str = ""
    jwt_auth_backend_path: str = "jwt-nomad"
    create_from_role: str = ""
    ca_file: str = ""
    ca_path: str = ""
    cert_file: str = ""
    key_file: str = ""
    tls_server_name: str = ""
    tls_skip_verify: bool = False

    builtin: bool | None = None
    builtin_by_default: bool = False
    kv_versions: dict[str, int] = {}


class _Mount(msgspec.Struct, frozen=True):
    version: int = 2


_USE_IDENTITY = "tasks log in with their workload identity; run `nomadpy setup vault` to allow that"
_IGNORED_SETTINGS = {
    "token": _USE_IDENTITY,
    "allow_unauthenticated": "job submissions do not carry a Vault token",
    "task_token_ttl": "the Vault role sets the TTL of task tokens",
}


def vault_clusters(config: Config) -> dict[str, VaultCluster]:
    """Return the clusters that tasks can use, by name. A dev agent is `builtin` unless its block sets `enabled`."""
    blocks: dict[str, Mapping[str, Any]] = {DEFAULT_CLUSTER: {}, **config.vault}
    clusters = [_decoded(config, name, raw)[0] for name, raw in blocks.items()]
    return {cluster.name: cluster for cluster in clusters if cluster.builtin or cluster.enabled}


def vault_errors(config: Config) -> list[str]:
    """Return one line for each setting that is unknown or has the wrong type."""
    return [line for name, raw in config.vault.items() for line in _decoded(config, name, raw)[1]]


def vault_warnings(config: Config) -> list[str]:
    """Return one line for each setting that has no effect, or that keeps tasks from using a cluster."""
    lines: list[str] = []
    for name, raw in config.vault.items():
        cluster, _ = _decoded(config, name, raw)
        lines += [
            f"{setting_origin(config, 'vault', name, setting)}{_path(name)}.{setting} {problem}"
            for setting, problem in _conflicts(cluster, set(raw))
        ]
    return lines


def cluster_from_environment(environment: Mapping[str, str]) -> VaultCluster:
    """Return the connection that the `vault` command would use. Its address is "" without VAULT_ADDR."""
    return VaultCluster(
        address=environment.get("VAULT_ADDR", ""),
        namespace=environment.get("VAULT_NAMESPACE", ""),
        ca_file=environment.get("VAULT_CACERT", ""),
        ca_path=environment.get("VAULT_CAPATH", ""),
        cert_file=environment.get("VAULT_CLIENT_CERT", ""),
        key_file=environment.get("VAULT_CLIENT_KEY", ""),
        tls_server_name=environment.get("VAULT_TLS_SERVER_NAME", ""),
        tls_skip_verify=environment.get("VAULT_SKIP_VERIFY", "").lower() in ("1", "t", "true"),
    )


def is_valid_address(address: str) -> bool:
    """Whether this is an HTTP or HTTPS URL with a host and without credentials."""
    return is_web_url(address) and "@" not in urlsplit(address).netloc


def _path(name: str) -> str:
    return "vault" if name == DEFAULT_CLUSTER else f"vault.{name}"


def _decoded(config: Config, name: str, raw: Mapping[str, Any]) -> tuple[VaultCluster, list[str]]:
    path = _path(name)
    skipped = {*_IGNORED_SETTINGS, "mount", "default_identity"}  # identities.py reads the last one.
    simple_settings = {key: value for key, value in raw.items() if key not in skipped}
    origin = partial(setting_origin, config, "vault", name)
    cluster, problems = decode_block(VaultCluster, simple_settings, path, origin)
    versions: dict[str, int] = {}
    for label, block in _labeled(raw.get("mount", {})):
        mount_setting = f"{path}.mount.{label}" if label else f"{path}.mount"
        mount, mount_errors = decode_block(_Mount, block, mount_setting)
        problems += [origin("mount") + problem for problem in mount_errors]
        if mount.version in (1, 2):
            versions[label.strip("/")] = mount.version
        else:
            problems.append(f"{origin('mount')}{mount_setting}.version must be 1 or 2")
    builtin = cluster.builtin
    if builtin is None:
        by_default = config.dev_mode or cluster.builtin_by_default
        builtin = by_default and name == DEFAULT_CLUSTER and cluster.enabled is None
    effective = msgspec.structs.replace(cluster, name=name, builtin=builtin, kv_versions=versions)
    return effective, problems


def _labeled(blocks: Any) -> Iterator[tuple[str, Any]]:
    """JSON files may wrap blocks in a list."""
    for block in blocks if isinstance(blocks, list) else [blocks]:
        yield from block.items() if isinstance(block, Mapping) else [("", block)]


def _conflicts(cluster: VaultCluster, names: set[str]) -> Iterator[tuple[str, str]]:
    """Yield the name of each setting that cannot work as written, and what is wrong with it."""
    if cluster.kv_versions and not cluster.builtin:
        yield "mount", "has no effect: it requires builtin = true"
    if cluster.builtin:
        if "address" in names:
            yield (
                "address",
                "has no effect: secrets are read from variables; set enabled = true and remove builtin to use your Vault",
            )
        return
    if not cluster.enabled:
        if "address" in names and cluster.enabled is None:
            yield "address", "has no effect: set enabled = true to use your Vault"
        return
    for name, reason in _IGNORED_SETTINGS.items():
        if name in names:
            yield name, f"has no effect: {reason}"
    consequence = "tasks that use Vault will wait"
    if not is_valid_address(cluster.address):
        yield "address", f"must be a URL such as https://vault.example.com:8200; {consequence}"
    if bool(cluster.cert_file) != bool(cluster.key_file):
        present, missing = (
            ("cert_file", "key_file") if cluster.cert_file else ("key_file", "cert_file")
        )
        yield present, f"must be set together with {missing}"
    for name in ("ca_file", "ca_path", "cert_file", "key_file"):
        if (file := getattr(cluster, name)) and (problem := _file_problem(file)):
            yield name, f"{file!r} {problem}; {consequence}"


def _file_problem(file: str) -> str:
    try:
        return "" if exists(file) else "does not exist"
    except OSError as error:
        return f"cannot be read: {error.strerror}"
