"""The TLS state of a running agent: its files, the trust bundle, and the tasks that keep both current."""

import asyncio
from collections.abc import Callable
from pathlib import Path

import msgspec

from nomadpy.agent.servers.link import caller_of_servers
from nomadpy.agent.servers.server_list import ServerList
from nomadpy.config.interfaces import HostNetwork
from nomadpy.config.model import Config
from nomadpy.daemon.certificates.renewal import CertificateRenewal
from nomadpy.daemon.certificates.spares import use_spare
from nomadpy.daemon.certificates.trust_file import load_gate
from nomadpy.daemon.certificates.trust_sync import TlsControl, TrustSync, ca_changes
from nomadpy.pki.rotation import CaChanges
from nomadpy.pki.tls import TLSMaterial, load_material
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.pool import Pool
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy


class AgentTls:
    """material: what the agent's listeners use, or None without TLS."""

    def __init__(self, config: Config, clock: Clock) -> None:
        """Raises ConfigError."""
        self._config = config
        self._clock = clock
        self._sync: TrustSync | None = None
        tls = config.tls
        self.gate = load_gate(Path(config.data_dir), Path(tls.cert_file))
        self.material: TLSMaterial | None = None
        if tls.rpc or tls.http:
            # A server whose certificate expired while it was offline signs the next one itself (ca_copy.py).
            signs = tls.auto_renew and config.server.enabled
            self.material = load_material(
                Path(tls.ca_file),
                Path(tls.cert_file),
                Path(tls.key_file),
                ca_changes=self._ca_changes(),
            )
            if (tls.auto_renew and use_spare(self.material, clock.now_ns())) or not signs:
                self.material = self.read_again()

    def read_again(self) -> TLSMaterial:
        """Return the files as they are now, with the cluster's current CAs. Raises ConfigError."""
        return self._current().read_again(now_ns=self._clock.now_ns())

    def replaced(self, material: TLSMaterial) -> None:
        """Note that the listeners use this material now."""
        self.material = material
        if self._sync is not None:
            self._sync.reloaded()

    def start(
        self,
        tasks: asyncio.TaskGroup,
        servers: Caller | tuple[Pool, ServerList],
        *,
        reload: Callable[[], object],
        credentials: Callable[[], tuple[str, str]] | None,
        network: HostNetwork,
        entropy: Entropy,
    ) -> None:
        """Start the trust sync and certificate renewal. reload: gives the files to the listeners. See TrustSync."""
        if self.material is None:
            return
        tls = self._config.tls
        caller = caller_of_servers(*servers) if isinstance(servers, tuple) else servers
        renewal = CertificateRenewal(caller, self._current, reload, self._clock, network)
        control = TlsControl(
            material=self._current,
            reload=reload,
            renew=renewal.renew,
            auto_renew=tls.auto_renew,
            verifies_users=tls.http and tls.verify_https_client,
        )
        data_dir = Path(self._config.data_dir)
        self._sync = TrustSync(servers, self.gate, control, data_dir, entropy, credentials)
        tasks.create_task(self._sync.run(), name="trust-sync")
        if tls.auto_renew:
            tasks.create_task(renewal.run(), name="certificate-renewal")

    def _current(self) -> TLSMaterial:
        assert self.material is not None
        return msgspec.structs.replace(self.material, ca_changes=self._ca_changes())

    def _ca_changes(self) -> CaChanges:
        return ca_changes(self.gate.bundle, auto_renew=self._config.tls.auto_renew)
