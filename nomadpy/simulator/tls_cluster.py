"""A simulated cluster with its own CA, as `cluster init` creates it.

Every host has real certificate files and runs the daemon's renewal and trust sync. Only the TLS handshake is
imitated: it checks the peer's chain against the CAs that the other host has loaded.
"""

import asyncio
import functools
from collections.abc import Callable
from pathlib import Path

import msgspec
from cryptography import x509

from nomadpy.agent.servers.link import caller_of_servers
from nomadpy.agent.servers.server_list import ServerList
from nomadpy.daemon.certificates.renewal import CertificateRenewal
from nomadpy.daemon.certificates.trust_file import load_gate
from nomadpy.daemon.certificates.trust_sync import TlsControl, TrustSync, ca_changes
from nomadpy.models.cluster.joining import AuthorityRequest, AuthorityWrite
from nomadpy.pki.certificate_authority import create_ca
from nomadpy.pki.issuing import issue_certificate
from nomadpy.pki.roles import Identity
from nomadpy.pki.rotation import issued_by
from nomadpy.pki.tls import TLSMaterial, load_material
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import joining
from nomadpy.rpc.network import Network
from nomadpy.rpc.pool import Pool
from nomadpy.rpc.revocation_gate import GatedNetwork, PeerGate
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import PermissionDeniedError
from nomadpy.simulator.cluster import SimClient, SimCluster, SimServer
from nomadpy.simulator.loop import SimClock

_issued_by = functools.lru_cache(maxsize=4096)(issued_by)


class TlsHost:
    """One host's TLS files, and what its running agent has loaded from them."""

    def __init__(self, cluster: TlsCluster, name: str, role: str) -> None:
        self._cluster = cluster
        self._name = name
        self.directory = cluster.directory / name
        self.directory.mkdir()
        self._files = [self.directory / file for file in ("ca.pem", "cert.pem", "key.pem")]
        pair = issue_certificate(
            *cluster.first_ca, role, cluster.region, now_ns=cluster.clock.now_ns()
        )
        for file, content in zip(self._files, (cluster.first_ca[0], *pair), strict=True):
            file.write_bytes(content)
        self.gate = PeerGate()
        self._sync: TrustSync | None = None
        self._task: asyncio.Task[None] | None = None
        self.reload()

    def boot(self, gate: PeerGate) -> None:
        """Read the files, as a starting agent does."""
        self.gate = load_gate(self.directory, self._files[1], gate)
        self.reload()

    def start(
        self,
        servers: Caller | tuple[Pool, ServerList],
        credentials: Callable[[], tuple[str, str]] | None,
    ) -> None:
        """Run the trust sync until `stop`."""
        cluster = self._cluster
        caller = caller_of_servers(*servers) if isinstance(servers, tuple) else servers
        renewal = CertificateRenewal(caller, self._current, self.reload, cluster.clock)
        control = TlsControl(
            material=self._current, reload=self.reload, renew=renewal.renew, auto_renew=True
        )
        entropy = SeededEntropy(f"{cluster.seed}-{self._name}-trust")
        self._sync = TrustSync(servers, self.gate, control, self.directory, entropy, credentials)
        self._task = cluster.tasks.start(self._sync.run(), name=f"{self._name}-trust")

    async def stop(self) -> None:
        """Handle the agent's exit."""
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            await asyncio.wait([task])

    def verifies(self, peer: TlsHost) -> bool:
        """Whether the peer's chain leads to a CA that this host trusts."""
        for certificate, following in zip(peer.chain, [*peer.chain[1:], None], strict=True):
            if any(_issued_by(certificate, ca) for ca in self.cas):
                return True
            if following is None or not _issued_by(certificate, following):
                break
        return False

    def _current(self) -> TLSMaterial:
        return msgspec.structs.replace(
            self.material, ca_changes=ca_changes(self.gate.bundle, auto_renew=True)
        )

    def reload(self) -> None:
        """Read the files again, as on SIGHUP."""
        ca, certificate, key = self._files
        changes = ca_changes(self.gate.bundle, auto_renew=True)
        self.material = load_material(ca, certificate, key, ca_changes=changes)
        self.chain = x509.load_pem_x509_certificates(certificate.read_bytes())
        self.cas = x509.load_pem_x509_certificates(self.material.ca_pem.encode())
        if self._sync is not None:
            self._sync.reloaded()


class TlsServer(SimServer):
    """A server with certificate files."""

    def __init__(self, cluster: TlsCluster, number: int) -> None:
        super().__init__(cluster, number)
        self.tls = cluster.add_host(self.name, "server")

    async def start(self) -> None:
        """See SimServer."""
        await super().start()
        if self.process is not None:
            self.tls.boot(self.process.gate)
            self.tls.start(self.process.server, None)

    async def crash(self, *, power: bool) -> None:
        """See SimServer."""
        await self.tls.stop()
        await super().crash(power=power)


class TlsClient(SimClient):
    """A client with certificate files."""

    def __init__(self, cluster: TlsCluster, number: int) -> None:
        super().__init__(cluster, number)
        self.tls = cluster.add_host(self.name, "client")
        self.pool: Pool | None = None

    def _network(self) -> Network:
        self.tls.boot(PeerGate())
        network = GatedNetwork(super()._network(), self.tls.gate)
        entropy = SeededEntropy(f"{self._cluster.seed}-{self.name}-{self.boots}-pool")
        self.pool = Pool(network, None, entropy)
        servers = ServerList([server.address for server in self._cluster.servers], entropy)
        self.tls.start((self.pool, servers), lambda: (self.node.id, self.node.secret_id))
        return network

    async def crash(self, *, power: bool) -> None:
        """See SimClient."""
        await self.tls.stop()
        await super().crash(power=power)
        if self.pool is not None:
            await self.pool.close()


class TlsCluster(SimCluster):
    """The cluster for one seed. The hosts' files are kept in `directory`."""

    def __init__(self, seed: int, directory: Path, *, servers: int = 3, clients: int = 3) -> None:
        super().__init__(seed, servers=0, clients=0)
        self.directory = directory
        self.clock = SimClock(asyncio.get_running_loop())
        self.first_ca = create_ca(now_ns=self.clock.now_ns())
        self.hosts: dict[str, TlsHost] = {}
        self.server_count = servers
        self.servers = [TlsServer(self, number) for number in range(servers)]
        self.clients = [TlsClient(self, number) for number in range(clients)]
        self.network.handshake = self._handshake
        self._pools: list[Pool] = []

    def add_host(self, name: str, role: str) -> TlsHost:
        """Create a host with a new key and a certificate from the first CA."""
        host = self.hosts[name] = TlsHost(self, name, role)
        return host

    def outsider(self, name: str, like: TlsHost) -> Pool:
        """Connections from a host that runs no agent and has a copy of another's files."""
        self.hosts[name] = like
        network = self.network.host(name, role=like.material.identity.role, region=self.region)
        self._pools.append(Pool(network, None, SeededEntropy(f"{self.seed}-{name}")))
        return self._pools[-1]

    async def store_ca(self) -> None:
        """Store the initial CA in the cluster."""
        certificate, key = (pem.decode() for pem in self.first_ca)
        request = AuthorityWrite(authority=AuthorityRequest(certificate=certificate, key=key))
        await self.request(self.entropy, joining.SET_AUTHORITY, request, within_s=30)

    async def close(self) -> None:
        """Stop every process and close every connection."""
        await super().close()
        clients = [client.pool for client in self.clients if isinstance(client, TlsClient)]
        for pool in (*self._pools, *clients):
            if pool is not None:
                await pool.close()

    def _handshake(self, viewer: str, peer: str) -> Identity:
        if not self.hosts[viewer].verifies(self.hosts[peer]):
            raise PermissionDeniedError(f"{viewer} does not trust the CA of {peer}")
        return self.hosts[peer].material.identity
