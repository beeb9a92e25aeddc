"""The agent's side of revocation and CA rotation: fetch the trust bundle, apply it, and report the
result.

Each round compares the TLS files with the bundle, so an agent that crashed or was offline
catches up from any state. The CAs in the bundle take precedence over `ca_file`, which the
systemd unit of a server cannot write.
"""

import asyncio
import functools
from collections.abc import Awaitable, Callable
from pathlib import Path

import msgspec

from nomadpy.agent.servers.link import caller_of_servers
from nomadpy.agent.servers.server_list import ServerList
from nomadpy.daemon.certificates.trust_file import save_again
from nomadpy.models.cluster.trust import TlsReport, TrustBundle, TrustSyncRequest
from nomadpy.pki.certificate_ids import ca_id
from nomadpy.pki.issuing import read_pem
from nomadpy.pki.rotation import CaChanges
from nomadpy.pki.tls import TLSMaterial
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import trust
from nomadpy.rpc.pool import Pool
from nomadpy.rpc.revocation_gate import PeerGate
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.event_loop.task_owner import OneForEach
from nomadpy.runtime.files.atomic_file import replace_file

log = logs.get(__name__)

WAIT_S = 60.0
ROTATING_WAIT_S = 5.0
"""Reports are repeated sooner during a rotation, because one is lost if its server crashes before passing it on."""
CALL_S = 10.0
REWATCH_S = 1.0


class TlsControl(msgspec.Struct, frozen=True, kw_only=True):
    """The sync's interface to the agent's TLS files. `reload` and `renew` raise NomadError or
    OSError.
    """

    material: Callable[[], TLSMaterial]
    reload: Callable[[], object]
    renew: Callable[[], Awaitable[None]]
    auto_renew: bool
    verifies_users: bool = False


def ca_changes(bundle: TrustBundle, *, auto_renew: bool) -> CaChanges:
    """Return what to apply to the CA file. Agents whose certificates are managed by hand apply nothing."""
    return CaChanges(bundle.cas, bundle.retired_cas) if auto_renew else CaChanges()


class TrustSync:
    """Keeps the trust bundle in sync. `run` runs until canceled."""

    def __init__(
        self,
        servers: Caller | tuple[Pool, ServerList],
        gate: PeerGate,
        tls: TlsControl,
        data_dir: Path,
        entropy: Entropy,
        credentials: Callable[[], tuple[str, str]] | None,
    ) -> None:
        """servers: this agent's own server, or its connections. credentials: the node's ID and secret, if it is a client."""
        self._servers = servers
        self._gate = gate
        self._tls = tls
        self._data_dir = data_dir
        self._credentials = credentials
        self._backoff = Backoff(entropy, first_s=0.25, most_s=5.0)
        self._changed = asyncio.Event()
        self._problem = ""
        self._written = ""
        gate.subscribe(self._changed.set)

    def reloaded(self) -> None:
        """Report again, because the TLS files have changed."""
        self._changed.set()

    async def run(self) -> None:
        """Keep up with the servers."""
        if not isinstance(self._servers, tuple):
            # The server updates the gate itself.
            while True:
                await self._round(self._servers)
        pool, servers = self._servers
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._report_through(pool, servers), name="tls-reports")
            # Watch every server, because one that is partitioned or being revoked has no updates.
            watches = OneForEach(tasks, functools.partial(self._watch, pool), name="trust-watch")
            while True:
                watches.start(servers.ordered())
                await asyncio.sleep(REWATCH_S)

    async def _watch(self, pool: Pool, address: str) -> None:
        request = TrustSyncRequest(version=self._gate.bundle.version, wait_s=WAIT_S)
        try:
            while (
                reply := await pool.call(address, trust.SYNC, request, timeout_s=WAIT_S + CALL_S)
            ).bundle:
                self._gate.update(reply.bundle)
                request = TrustSyncRequest(version=self._gate.bundle.version, wait_s=WAIT_S)
        except NomadError as error:
            log.debug("failed to fetch the trust bundle", server=address, error=error.message)

    async def _report_through(self, shared: Pool, servers: ServerList) -> None:
        pool = shared
        try:
            while True:
                key = self._tls.material().identity.key
                while self._tls.material().identity.key == key:
                    await self._round(caller_of_servers(pool, servers))
                # Servers record the key of the connection, and those that are open still use the previous one.
                if pool is not shared:
                    await pool.close()
                pool = shared.separate()
        finally:
            if pool is not shared:
                await pool.close()

    async def _round(self, caller: Caller) -> None:
        """Apply the bundle, report the result, and wait until there is a reason to do so again."""
        self._changed.clear()
        await self._apply()
        try:
            is_settled = await self._report(caller) and not self._problem
            wait_s = WAIT_S if self._gate.bundle.server_keys is None else ROTATING_WAIT_S
        except NomadError as error:
            log.debug("failed to report the certificate", error=error.message)
            is_settled = False
        if is_settled:
            self._backoff.reset()
        await wait_at_most(self._changed, wait_s if is_settled else self._backoff.next_s())

    async def _report(self, caller: Caller) -> bool:
        """Return False if the node has not registered yet. Raises NomadError."""
        material = self._tls.material()
        node_id, secret_id = self._credentials() if self._credentials else ("", "")
        request = TrustSyncRequest(
            version=self._gate.bundle.version,
            report=TlsReport(
                serial=material.identity.serial,
                issuer=material.issuer,
                trusted=material.trusted[:64],
                auto_renew=self._tls.auto_renew,
                verifies_users=self._tls.verifies_users,
                problem=self._problem[:512],
            ),
            node_id=node_id,
            secret_id=secret_id,
            key=material.identity.key,
            not_after_ns=material.not_after_ns,
        )
        reply = await caller.call(trust.SYNC, request, timeout_s=CALL_S)
        if reply.bundle is not None:
            self._gate.update(reply.bundle)
        return not reply.unknown_node and (self._credentials is None or bool(node_id))

    async def _apply(self) -> None:
        """Bring the TLS files in line with the bundle. A failure is reported to the servers and retried."""
        try:
            await self._update_files(self._gate.bundle)
            self._problem = ""
        except (NomadError, OSError) as error:
            if str(error) != self._problem:
                log.warning("cannot apply the trust bundle yet", error=str(error))
            self._problem = str(error)

    async def _update_files(self, bundle: TrustBundle) -> None:
        if bundle.version:
            # A certificate from the new CA is unusable after a restart unless that CA is on disk.
            save_again(self._data_dir, self._gate)
        if not bundle.cas or not self._tls.auto_renew:
            return
        current = tuple(map(ca_id, bundle.cas))
        retired = {ca_id(pem) for pem in bundle.retired_cas}
        # An unknown issuer is newer than the bundle: a server that has rejoined replays its old log first.
        outdated = retired | ({ca_id(bundle.outgoing_ca)} if bundle.outgoing_ca else set())
        if self._tls.material().issuer in outdated:
            await self._tls.renew()
        material = self._tls.material()
        if material.issuer in outdated:
            raise NomadError("the server that renewed the certificate still signs with the old CA")
        if material.issuer not in current:
            return
        if material.trusted[: len(current)] != current or not retired.isdisjoint(material.trusted):
            self._tls.reload()
            material = self._tls.material()
        self._update_ca_file(material)

    def _update_ca_file(self, material: TLSMaterial) -> None:
        """The CLI on this host reads the file too."""
        if self._written == material.ca_pem:
            return
        self._written, path = material.ca_pem, material.ca_file.resolve()
        try:
            if read_pem(path) != material.ca_pem.encode():
                replace_file(path, material.ca_pem.encode(), 0o644)
        except (NomadError, OSError) as error:
            log.warning(
                "cannot update the CA file; the agent does not need it, but run `nomadpy cluster ca -update` here",
                file=str(path),
                error=str(error),
            )
