"""CA rotation and node revocation under load, following docs/how-to/certificates.md."""

import re
import shutil
import ssl
from typing import Literal

from cryptography import x509
from cryptography.exceptions import InvalidSignature

from jepsen_style.cluster import OwnCluster
from jepsen_style.fixtures.managed_cluster import ca_file_of
from jepsen_style.host import HostDaemon
from jepsen_style.nemesis.base import Note, NothingToStrikeError, killable, targets
from jepsen_style.nemesis.lifecycle import Operation
from nomadpy.faults.checkers.monotonic import RESTARTS
from nomadpy.pki.requests import fingerprint
from nomadpy.rpc.revocation_gate import REVOKED
from nomadpy.runtime.entropy import Entropy


class RotateCa(Operation):
    """Replaces the CA. Every node must then serve a certificate from the new CA and stop trusting the old one."""

    def _perform(self, source: Entropy) -> str:
        return f"new CA {self.rotate(source.choice(self.cluster.names))}"

    def rotate(self, server: str, without: str = "") -> str:
        """Rotate through `server`, verify every node except `without`, and return the CA's short fingerprint."""
        old = self._authority()
        self._run_commands(server)
        return self._await_rotation(old, without)

    def _run_commands(self, server: str) -> None:
        self.cluster.cli(server, "cluster", "rotate-ca")
        self.cluster.cli(server, "cluster", "ca", "-update")

    def _await_rotation(self, old: bytes, without: str = "") -> str:
        new = self._authority()
        if new == old:
            raise RuntimeError("`cluster rotate-ca` succeeded, but the CA did not change")
        for name, host in self.cluster.hosts.items():
            if name != without:
                self._await_ca(host, old, new)
        return fingerprint(new).hex()[:16]

    def _authority(self) -> bytes:
        pem: str = self.cluster.request("GET", "/v1/cluster/authority")["Certificate"]
        return pem.encode()

    def _await_ca(self, host: HostDaemon, old: bytes, new: bytes) -> None:
        def is_trusted(ca: bytes) -> bool:
            trusted = x509.load_pem_x509_certificates(ca_file_of(host).read_bytes())
            return x509.load_pem_x509_certificate(ca) in trusted

        self.wait(lambda: _serves_from(host, new), f"{host.name} to use the new CA")
        self.wait(
            lambda: is_trusted(new) and not is_trusted(old), f"{host.name} to retire the old CA"
        )
        self.wait(lambda: self.is_connected(host), f"{host.name} to reach the leader")


def _serves_from(host: HostDaemon, ca: bytes) -> bool:
    """Return whether the CA itself signed the certificate on a node's API port. Cross-signing does not count."""
    try:
        pem = ssl.get_server_certificate((host.address, host.http_port), timeout=5.0)
        leaf = x509.load_pem_x509_certificate(pem.encode())
        leaf.verify_directly_issued_by(x509.load_pem_x509_certificate(ca))
    except OSError, ValueError, InvalidSignature:
        return False
    return True


class _Revocation(Operation):
    """Revokes a node and leaves it running. It must lose access, and still have none when the fault ends."""

    _revoked: HostDaemon | None = None

    def revoke(self, host: HostDaemon, node_id: str, server: str) -> None:
        """Revoke a connected node through `server`, and wait until it is locked out."""
        self.wait(lambda: self.is_connected(host), f"{host.name} to connect before it is revoked")
        offsets = {name: len(self.cluster.hosts[name].log_text()) for name in self.cluster.names}
        self.cluster.cli(server, "node", "revoke", node_id)
        self._revoked = host
        self.wait(
            lambda: self._is_locked_out(host, server, offsets), f"{host.name} to be locked out"
        )

    def _is_locked_out(self, host: HostDaemon, server: str, offsets: dict[str, int]) -> bool:
        # A crash or an election would also fail the read, so a server must have logged the rejection.
        rejection = re.compile(rf"address={re.escape(host.address)}:.*{re.escape(REVOKED)}")
        return (
            any(
                rejection.search(self.cluster.hosts[name].log_text(), offset)
                for name, offset in offsets.items()
            )
            and self.is_connected(self.cluster.hosts[server])
            and not self.is_connected(host)
        )

    def check_still_locked_out(self) -> None:
        """Raise RuntimeError if the revoked node has regained access."""
        if self._revoked is not None and self.is_connected(self._revoked):
            raise RuntimeError(f"{self._revoked.name} reconnected after it was revoked")


class RevokeClient(_Revocation):
    """Joins a spare client and revokes it. Revoking one of the workload's clients would rightly replace its tasks."""

    _spare: HostDaemon | None = None

    def _perform(self, source: Entropy) -> str:
        self._spare = spare = self.cluster.add_spare()
        self.cluster.join(spare)
        self.revoke(spare, self.cluster.node_id(spare.name), source.choice(self.cluster.names))
        return f"{spare.name} is locked out"

    def _finish(self) -> None:
        try:
            self.check_still_locked_out()
        finally:
            if self._spare is not None:
                self.cluster.stop_background(self._spare)


class RevokeServer(_Revocation):
    """Revokes a voter while clients keep sending it requests, then rotates the CA and joins a replacement."""

    def __init__(self, cluster: OwnCluster, note: Note, target: Literal["leader", "one"]) -> None:
        super().__init__(cluster, note)
        self._target = target
        self._server = ""

    def _perform(self, source: Entropy) -> str:
        cluster = self.cluster
        (name,) = killable(cluster, targets(cluster, self._target, source))
        if len(cluster.names) < 3:
            raise NothingToStrikeError("revoking a server requires --nodes 3 or more")
        self._server = source.choice([peer for peer in cluster.names if peer != name])
        self.revoke(cluster.hosts[name], self.voters.id_of(name), self._server)
        self.wait(
            lambda: (peers := self.voters.peers()) and cluster.hosts[name].rpc not in peers,
            f"{name} to leave the Raft configuration",
        )
        return f"{name} is locked out"

    def _finish(self) -> None:
        if (host := self._revoked) is None:
            return
        cluster = self.cluster
        self.check_still_locked_out()
        cluster.kill(host.name)
        RotateCa(cluster, self.note).rotate(self._server, without=host.name)
        # The data directory may be a mount point, so only its contents are removed.
        for path in (host.config_file, *host.data.iterdir()):
            if path.is_dir():
                shutil.rmtree(path)
            else:
                path.unlink()
        self.note(RESTARTS, host.name)
        cluster.join(host)
        cluster.adopt(host)
        self.note(RESTARTS, host.name)
        self.voters.await_all()
        self.wait(lambda: self.is_connected(host), f"the replacement for {host.name} to serve")
        self.note("replaced", host.name)
