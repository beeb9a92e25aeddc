"""Detect which network modes this node supports.

Bridge networking depends on the CNI plugins, the kernel, the agent's privileges and iptables. The whole chain is
therefore tested once between two temporary namespaces. One stands in for the host, so the host's rules are not
touched.
"""

import contextlib
import fcntl
import ipaddress
import os
import shutil
import tempfile
from collections.abc import Iterator
from typing import Any

import psutil

from nomadpy.agent.fingerprint.parts import FingerprintConfig, Part
from nomadpy.agent.network import chains, namespaces
from nomadpy.agent.network.firewall import VARIANTS, Firewall
from nomadpy.agent.network.namespaces import NamespaceError
from nomadpy.agent.network.plugins import (
    Attachment,
    PluginError,
    Plugins,
    PluginTimeoutError,
    search_path,
)
from nomadpy.agent.network.settings import NetworkSettings
from nomadpy.models.jobs.resources import NetworkResource
from nomadpy.models.nodes.node import NodeNetworkResource
from nomadpy.runtime import logs
from nomadpy.runtime.descriptors import open_fd

log = logs.get(__name__)

REASON = "unique.network.bridge.unavailable"
"""The attribute that explains why bridge networking is unavailable. `unique` keeps it out of the node class."""

NEEDED = ("bridge", "host-local", "firewall", "portmap")
_TRY = "try-"
_TRY_NAMESPACES = ("host", "task")


class NetworkFingerprint:
    """A fingerprinter (see agent/fingerprint/run.py). A successful test is repeated only if the plugins change."""

    def __init__(self, settings: NetworkSettings, plugins: Plugins, firewall: Firewall) -> None:
        self._settings = settings
        self._plugins = plugins
        self._firewall = firewall
        self._last_working: dict[str, str] | None = None
        self._logged_reason = ""

    def __call__(self, config: FingerprintConfig) -> Part:  # noqa: ARG002
        """Fingerprint the node's non-host network modes and the CNI plugin versions."""
        versions = self._plugins.versions()
        attributes = {f"plugins.cni.version.{name}": version for name, version in versions.items()}
        attributes["nomad.bridge.hairpin_mode"] = str(self._settings.hairpin).lower()
        modes = [f"cni/{name}" for name in chains.load(self._settings.config_dir)]
        reason = self._obstacle(versions)
        if reason:
            attributes[REASON] = reason
        else:
            modes.insert(0, "bridge")
        if reason != self._logged_reason:
            self._logged_reason = reason
            log.info("bridge networks", available=not reason, reason=reason)
        return Part(
            attributes=attributes,
            networks=[NetworkResource(mode=mode) for mode in modes],
            node_networks=[NodeNetworkResource(mode=mode) for mode in modes],
        )

    def _obstacle(self, versions: dict[str, str]) -> str:
        """Return why bridge networking is unavailable, or ""."""
        if os.geteuid() != 0:
            return "the agent must run as root to create network namespaces"
        if conflict := overlap(self._settings):
            return conflict
        if versions == self._last_working:
            return ""
        self._last_working = None
        for name in NEEDED:
            try:
                self._plugins.find(name)
            except PluginError as error:
                return error.message
        failures: list[str] = []
        for variant in VARIANTS:
            if shutil.which(variant, path=search_path("")) is None:
                failures.append(f"{variant} is not installed")
                continue
            self._plugins.programs = self._firewall.choose(variant)
            try:
                self._run_probe()
            except (PluginTimeoutError, NamespaceError) as error:
                # Neither rules out this variant, and rules of two variants do not see each other.
                return f"{error.message}; retrying"
            except PluginError as error:
                failures.append(f"with {variant}: {error.message}")
            else:
                self._last_working = versions
                return ""
        return "; ".join(dict.fromkeys(failures))

    def _run_probe(self) -> None:
        """Connect a namespace to a bridge in another one. Raises PluginError, NamespaceError."""
        os.makedirs(self._settings.run_dir, exist_ok=True)
        self._remove_stale_probes()
        directory = tempfile.mkdtemp(prefix=_TRY, dir=self._settings.run_dir)
        with _lock_directory(directory):
            try:
                host, task = (os.path.join(directory, name) for name in _TRY_NAMESPACES)
                for path in (host, task):
                    namespaces.create(path)
                self._connect(directory, host, task)
            finally:
                _remove_probe(directory)

    def _remove_stale_probes(self) -> None:
        """Remove test namespaces left by crashed agents, skipping those that other agents are still using."""
        for name in os.listdir(self._settings.run_dir):
            if name.startswith(_TRY):
                directory = os.path.join(self._settings.run_dir, name)
                with (
                    contextlib.suppress(BlockingIOError, FileNotFoundError),
                    _lock_directory(directory),
                ):
                    _remove_probe(directory)

    def _connect(self, directory: str, host: str, task: str) -> None:
        settings = self._settings
        chain = chains.bridge(settings)
        chain["plugins"][0]["ipam"]["dataDir"] = os.path.join(directory, "addresses")
        subnets = [subnet for subnet in (settings.subnet, settings.subnet_ipv6) if subnet]
        self._firewall.open_bridge(settings.bridge, subnets, inside=host)
        ports = [{"hostPort": 80, "containerPort": 80, "protocol": "tcp"}]
        attachment = Attachment(container="try", namespace=task)
        result: dict[str, Any] | None = None
        for plugin in chain["plugins"]:
            config = chains.plugin_input(chain, plugin, {"portMappings": ports}, result)
            result = self._plugins.call("ADD", config, attachment, inside=host)


@contextlib.contextmanager
def _lock_directory(directory: str) -> Iterator[None]:
    """Raises BlockingIOError if another process holds the lock."""
    with open_fd(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC) as fd:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield


def _remove_probe(directory: str) -> None:
    for name in _TRY_NAMESPACES:
        namespaces.remove(os.path.join(directory, name))
    shutil.rmtree(directory, ignore_errors=True)


def overlap(settings: NetworkSettings) -> str:
    """Return an error message if another host interface has an address in the bridge's subnet, or ""."""
    subnets = [
        ipaddress.ip_network(cidr) for cidr in (settings.subnet, settings.subnet_ipv6) if cidr
    ]
    for name, entries in psutil.net_if_addrs().items():
        if name == settings.bridge:
            continue
        for entry in entries:
            try:
                address = ipaddress.ip_address(entry.address.partition("%")[0])
            except ValueError:
                continue
            if any(address in subnet for subnet in subnets):
                return (
                    f"interface {name} has address {address}, which overlaps the bridge subnet: set a "
                    "different subnet in client { bridge_network_subnet }"
                )
    return ""
