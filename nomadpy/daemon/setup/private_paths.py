"""Collect the configured paths that must be hidden from isolated tasks."""

import glob
import os

from nomadpy.agent.alloc_dir.private_paths import PrivatePaths
from nomadpy.agent.drivers.config_schema import decode, problems
from nomadpy.agent.drivers.docker.policy import DockerPolicy
from nomadpy.agent.drivers.optional import podman_block
from nomadpy.agent.drivers.podman.config import PodmanPolicy
from nomadpy.config.integrations.vault import vault_clusters
from nomadpy.config.model import Config
from nomadpy.daemon.diagnostics.log_file import log_path

# What `cluster init` and `tls ca create` leave next to the configuration.
_CONFIG_DIR_SECRETS = ("admin.env", "*-key.pem")


def private_paths(config: Config) -> PrivatePaths:
    """Return the agent's configuration, keys, state, allocations, logs and snapshots. Blocks."""
    client, snapshots = config.client, config.snapshot_agent
    secrets = [
        client.state_dir,
        client.alloc_dir,
        config.server.data_dir,
        os.path.join(config.data_dir, "audit"),
        config.tls.key_file,
        *(
            receiver.key_file
            for receiver in (client.task_logs.otlp, client.task_logs.syslog)
            if receiver
        ),
        snapshots.aws_storage.encryption_key_file,
        config.keyring.get("file", {}).get("path", ""),
        str(config.keyring.get("transit", {}).get("tls_client_key") or ""),
        *(cluster.key_file for cluster in vault_clusters(config).values()),
    ]
    if backups := client.volume_backups:
        secrets.append(backups.password_file)
        secrets += [backups.repository] if os.path.isabs(backups.repository) else []
    homes = [
        config.data_dir,
        client.host_volumes_dir,
        csi_directory(config),
        snapshots.local_storage.path,
    ]
    patterns = [_in(config.data_dir, name) for name in ("*.pem", "*.json")]
    if snapshots.local_storage.path:
        patterns.append(_in(snapshots.local_storage.path, f"{glob.escape(snapshots.prefix)}*"))
    for source in config.sources:
        directory = source if os.path.isdir(source) else os.path.dirname(source)
        patterns += [_in(directory, name) for name in _CONFIG_DIR_SECRETS]
        if directory == source:
            homes.append(source)
            patterns += [_in(source, "*.hcl"), _in(source, "*.json")]
        else:
            secrets.append(source)
    for log in (log_path(config), *(sink.path for sink in config.audit.sink.values())):
        if log:
            secrets.append(str(log))
            stem, suffix = map(glob.escape, os.path.splitext(os.path.abspath(log)))
            patterns.append(f"{stem}-[0-9]*{suffix}")
    docker = config.plugins.get("docker", {})
    if not problems(docker, DockerPolicy):
        policy = decode(docker, DockerPolicy)
        secrets += [policy.auth.config, policy.tls.key]
    podman = podman_block(config.plugins)
    if not problems(podman, PodmanPolicy):
        secrets.append(decode(podman, PodmanPolicy).auth.config)
    return PrivatePaths(
        secrets=_absolute(secrets), patterns=tuple(patterns), homes=_absolute(homes)
    )


def csi_directory(config: Config) -> str:
    """Return where CSI plugins mount volumes. Tasks get paths inside it, so it cannot be in the private state directory."""
    return os.path.join(config.data_dir or os.path.dirname(config.client.state_dir), "csi")


def _in(directory: str, pattern: str) -> str:
    return os.path.join(glob.escape(os.path.abspath(directory)), pattern)


def _absolute(paths: list[str]) -> tuple[str, ...]:
    return tuple(os.path.abspath(path) for path in paths if path)
