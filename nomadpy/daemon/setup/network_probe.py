"""Test bridge networking while the agent is still importing its code.

A node cannot register before the test ends, and the test spends its time waiting for CNI plugins and iptables.
"""

from concurrent.futures import Future, ThreadPoolExecutor

from nomadpy.agent.fingerprint.parts import FingerprintConfig, Part
from nomadpy.agent.network.fingerprint import NetworkFingerprint
from nomadpy.agent.network.firewall import Firewall
from nomadpy.agent.network.plugins import Plugins
from nomadpy.agent.network.settings import NetworkSettings
from nomadpy.config.model import Config
from nomadpy.daemon.setup.client_settings import network_settings


class NetworkProbe:
    """The network fingerprinter, with the plugins and the firewall whose iptables variant it selects."""

    def __init__(self, settings: NetworkSettings) -> None:
        self.plugins = Plugins(settings.plugin_dirs)
        self.firewall = Firewall(settings.run_dir)
        self._fingerprinter = NetworkFingerprint(settings, self.plugins, self.firewall)
        self._first: Future[Part] | None = None

    def start(self) -> None:
        """Take the first fingerprint in the background."""
        executor = ThreadPoolExecutor(1, thread_name_prefix="network-probe")
        self._first = executor.submit(self._fingerprinter, FingerprintConfig())
        executor.shutdown(wait=False)

    def fingerprint(self, config: FingerprintConfig) -> Part:
        """Wait for the background fingerprint, or take a new one."""
        first, self._first = self._first, None
        return self._fingerprinter(config) if first is None else first.result()


_started: dict[NetworkSettings, NetworkProbe] = {}


def start_probe(config: Config) -> None:
    """Start the probe for a client that is about to be built."""
    settings = network_settings(config)
    probe = _started[settings] = NetworkProbe(settings)
    probe.start()


def take_probe(settings: NetworkSettings) -> NetworkProbe:
    """Return the probe that was started with these settings, or a new one."""
    return _started.pop(settings, None) or NetworkProbe(settings)
