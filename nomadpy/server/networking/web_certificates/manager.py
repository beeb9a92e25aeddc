"""The leader duty that issues and renews ingress certificates, once for the whole cluster."""

import asyncio
import hashlib
import itertools
from collections.abc import Callable, Iterable

import msgspec

from nomadpy.config.integrations.acme import AcmeBlock
from nomadpy.feature_state.web_certificates import WEB_CERTIFICATES, WebCertificatesWrite
from nomadpy.models.network.certificates import (
    CertificateKey,
    StoredCertificate,
    WantedCertificate,
)
from nomadpy.pki.keyring import Keyring
from nomadpy.pki.web import KeyPair, issue_from_ca, new_key
from nomadpy.rpc.caller import Caller
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConfigError, CorruptionError, InvalidRequestError, NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.units import SECOND
from nomadpy.server.cluster.cluster_settings.store import SettingsStore
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.networking.web_certificates import orders, renewal_info
from nomadpy.server.networking.web_certificates.order_error import ChallengeError, OrderError
from nomadpy.server.networking.web_certificates.plan import Issuers, attempting, plan
from nomadpy.server.networking.web_certificates.private_keys import PrivateKeys
from nomadpy.server.networking.web_certificates.readiness import unready_nodes
from nomadpy.state import schema
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import values

log = logs.get(__name__)

PAUSE_S = 0.5
"""The minimum time between two rounds."""
RETRY_S = 5.0
ANNOUNCE_S = 5.0
"""The least time that clients get to load a new host name, because older ones cannot report that they have."""
VALIDATIONS = 3
"""How often an order is tried in a row while some node cannot answer, since the CA may pick another address."""
BATCH = 50
MAX_ORDERS = 4
"""Concurrent orders."""
MAX_RATE_LIMIT_S = 7 * 86_400.0
_INPUTS = frozenset(
    spec.name
    for spec in (
        schema.JOBS,
        WEB_CERTIFICATES,
        schema.ROOT_KEYS,
        schema.NODE_AUTHORITY,
        schema.CLUSTER,
        schema.CLUSTER_SETTINGS,
        schema.NAMESPACES,
    )
)


class CertificateManager(Duty):
    """All progress is in the replicated state, so a new leader continues with the same account and backoff."""

    name = "ingress-certificates"
    is_external = True
    tables = _INPUTS

    def __init__(
        self,
        core: Core,
        keyring: Keyring,
        wanted: Callable[[Snapshot], Iterable[WantedCertificate]],
        caller: Caller | None = None,
    ) -> None:
        """caller: reaches the nodes. Without it, orders do not wait for them."""
        self._caller = caller
        self._core = core
        self._keyring = keyring
        self._keys = PrivateKeys(core, keyring)
        self._settings = SettingsStore(core, keyring)
        self._desired = wanted
        self._queue = orders.OrderQueue()
        self._ordering: set[CertificateKey] = set()
        self._ready_ns: dict[tuple[str, str], int] = {}
        self._changed = asyncio.Event()
        # By certificate chain: when the CA wants it renewed, and when to query that again.
        self._advised_ns: dict[str, int] = {}
        self._recheck_ns: dict[str, int] = {}
        self._is_querying = False

    def changed(self, _: ChangeSet) -> None:
        """See Duty."""
        self._changed.set()

    def stop(self) -> None:
        """See Duty."""
        self._ordering.clear()
        self._is_querying = False

    async def run(self) -> None:
        """See Duty."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                self._changed.clear()
                try:
                    wait_s = await self._round(tasks)
                except NomadError as error:
                    log.warning("failed to update ingress certificates", error=error.message)
                    wait_s = RETRY_S
                await wait_at_most(self._changed, wait_s)
                await asyncio.sleep(PAUSE_S)

    @counted
    async def _round(self, tasks: asyncio.TaskGroup) -> float | None:
        """Take the next step, and return how long to wait for a change. A write triggers the next round."""
        snapshot, now_ns = self._core.snapshot(), self._core.clock.now_ns()
        stored = {row.key: row for row in values(snapshot.rows(WEB_CERTIFICATES))}
        issuers = self._issuers(snapshot)
        planned = plan(stored, self._desired(snapshot), issuers, now_ns, self._advised_ns)
        # A row is issued once it is stored. Another namespace's unwritten rows must not hold it back.
        unwritten = {row.key for row in planned.rows}
        issuable = [row for row in planned.due if row.key not in unwritten]
        from_ca = [row for row in issuable if row.kind == "cluster"]
        rows = self._reencrypted(snapshot, stored.values()) or [
            row if row.key in unwritten else self._from_cluster_ca(snapshot, row, issuers.cluster)
            for row in _round_robin([*planned.rows, *from_ca])[:BATCH]
        ]
        account = stored.get(("", "account", issuers.acme))
        if (
            issuers.acme
            and any(row.kind == "acme" for row in rows + planned.due)
            and not (account and account.sealed)
        ):
            rows = [self._new_account(issuers.acme, account), *rows]
        if rows or planned.deleted:
            await self._write(rows[:BATCH], planned.deleted)
            unwritten.update(row.key for row in rows)
        checks_ns = self._check_advice(tasks, snapshot, issuers.acme, now_ns)
        wait_s = (min([planned.next_ns, *checks_ns]) - now_ns) / SECOND
        due = [
            row
            for row in issuable
            if row.kind == "acme" and row.key not in self._ordering and row.key not in unwritten
        ]
        if account is None or account.key in unwritten:
            return wait_s
        delays_s = self._announcement_delays_s(stored.values(), account.issuer, now_ns)
        wait_s = min([wait_s, *delays_s.values()])
        due = [row for row in due if row.name not in delays_s]
        if not due or len(self._ordering) >= MAX_ORDERS:
            return wait_s
        if paced_s := self._queue.wait_s(now_ns / SECOND):
            return min(wait_s, paced_s)
        row, account_key = self._queue.take(due, now_ns / SECOND), self._keys.read(account)
        settings = self._settings.acme(snapshot)
        await self._write([attempting(row, now_ns)])
        self._ordering.add(row.key)
        tasks.create_task(self._order(row, account_key, settings), name=f"order {row.name}")
        return None

    def _check_advice(
        self, tasks: asyncio.TaskGroup, snapshot: Snapshot, directory: str, now_ns: int
    ) -> list[int]:
        """Start the queries for renewal information that are due, and return the times of the others."""
        self._recheck_ns = {
            # No order can start before retry_ns, so earlier advice would have no effect.
            row.chain_pem: self._recheck_ns.get(row.chain_pem, row.retry_ns)
            for row in values(snapshot.rows(WEB_CERTIFICATES))
            if directory
            and row.issuer == directory
            and row.jobs
            and row.chain_pem
            and now_ns < row.not_after_ns
        }
        self._advised_ns = {
            chain: at_ns for chain, at_ns in self._advised_ns.items() if chain in self._recheck_ns
        }
        due = [chain for chain, at_ns in self._recheck_ns.items() if at_ns <= now_ns]
        if due and not self._is_querying:
            queries = self._query_advice(self._settings.acme(snapshot), due[:BATCH])
            self._is_querying = True
            tasks.create_task(queries, name="renewal-information")
        return [at_ns for at_ns in self._recheck_ns.values() if at_ns > now_ns]

    async def _query_advice(self, settings: AcmeBlock, chains: list[str]) -> None:
        try:
            for chain in chains:
                advice = await renewal_info.fetch(settings, chain)
                self._recheck_ns[chain] = self._core.clock.now_ns() + advice.recheck_s * SECOND
                if advice.renew_ns is not None:
                    self._advised_ns[chain] = advice.renew_ns
        finally:
            self._is_querying = False
            self._changed.set()

    def _announcement_delays_s(
        self, rows: Iterable[StoredCertificate], thumbprint: str, now_ns: int
    ) -> dict[str, float]:
        """Return the remaining wait of each host name that is new, or has a new account."""
        keys = ((row.name, thumbprint) for row in rows if row.kind == "acme" and row.jobs)
        first_ns = now_ns + int(ANNOUNCE_S * SECOND)
        self._ready_ns = {key: self._ready_ns.get(key, first_ns) for key in keys}
        return {
            name: (at_ns - now_ns) / SECOND
            for (name, _), at_ns in self._ready_ns.items()
            if at_ns > now_ns
        }

    def _issuers(self, snapshot: Snapshot) -> Issuers:
        acme, ca = self._core.settings.acme, snapshot.node_authority()
        return Issuers(
            acme=self._settings.acme_directory(snapshot),
            cluster=hashlib.sha256(ca.ca_certificate_pem).hexdigest() if ca else "",
            has_dns_hook=bool(acme and acme.dns_hook),
        )

    def _new_account(self, directory: str, before: StoredCertificate | None) -> StoredCertificate:
        key_pem = new_key()
        row = before or StoredCertificate(namespace="", kind="account", name=directory)
        return msgspec.structs.replace(
            self._keys.with_key(row, key_pem), issuer=orders.thumbprint(key_pem)
        )

    def _from_cluster_ca(
        self, snapshot: Snapshot, row: StoredCertificate, issuer: str
    ) -> StoredCertificate:
        now_ns, wrapped_ca = self._core.clock.now_ns(), snapshot.node_authority()
        assert wrapped_ca is not None
        # The backoff also keeps a certificate that an expiring CA cut short from being renewed in a loop.
        row = attempting(row, now_ns)
        try:
            ca = self._keyring.open(wrapped_ca)
            pair = issue_from_ca(ca.ca_certificate_pem, ca.ca_key_pem, row.name, now_ns=now_ns)
        except (ConfigError, CorruptionError, InvalidRequestError, ValueError) as cause:
            return msgspec.structs.replace(row, error=str(cause))
        return self._keys.with_pair(row, pair, issuer)

    def _reencrypted(
        self, snapshot: Snapshot, rows: Iterable[StoredCertificate]
    ) -> list[StoredCertificate]:
        """Move private keys to the active root key, so that a retired one can be deleted. Drop those that are lost."""
        active, changed = snapshot.active_root_key(), []
        for row in rows:
            if active is None or row.sealed is None or row.sealed.key_id == active.key_id:
                continue
            try:
                changed.append(self._keys.with_key(row, self._keys.read(row)))
            except (ConfigError, CorruptionError) as error:
                log.error(
                    "cannot decrypt an ingress certificate's key",
                    name=row.name,
                    error=error.message,
                )
                if snapshot.root_key(row.sealed.key_id) is None:
                    changed.append(
                        msgspec.structs.replace(row, sealed=None, chain_pem="", dns_names=())
                    )
            if len(changed) == BATCH:
                break
        return changed

    async def _order(self, row: StoredCertificate, account_key: bytes, settings: AcmeBlock) -> None:
        result: KeyPair | OrderError
        try:
            result = await self._order_when_ready(row, account_key, settings)
            log.info("ingress certificate issued", namespace=row.namespace, host_name=row.name)
        except OrderError as error:
            log.warning("failed to order ingress certificate", host_name=row.name, error=str(error))
            result = error
        except Exception:
            log.exception("unexpected error in ACME order", host_name=row.name)
            result = OrderError("internal error; see the leader's log")
        # An issued certificate counts against the CA's rate limits, so it must not be lost to a conflicting write.
        while current := self._core.snapshot().rows(WEB_CERTIFICATES).get(row.key):
            try:
                await self._write([self._with_result(current, result, settings.directory)])
                break
            except NomadError as error:
                log.warning("failed to store ACME result", host_name=row.name, error=error.message)
                await asyncio.sleep(RETRY_S)
        self._ordering.discard(row.key)
        self._changed.set()

    async def _order_when_ready(
        self, row: StoredCertificate, account_key: bytes, settings: AcmeBlock
    ) -> KeyPair:
        """Wait for the nodes first, because a failed validation costs minutes of backoff. Raises OrderError."""
        unready: dict[str, str] = {}
        if self._caller and settings.challenge == "http-01" and "*" not in row.name:
            nodes, thumbprint = self._core.snapshot().nodes(), orders.thumbprint(account_key)
            unready = await unready_nodes(self._caller, nodes, row.name, thumbprint)
        # The second to fourth attempts come within the hour, and need the rest of the CA's allowance for failures.
        repeats = VALIDATIONS - 1 if row.attempts not in (1, 2, 3) else 0
        while True:
            try:
                return await orders.order(settings, account_key, row.name, row.chain_pem)
            except ChallengeError as error:
                if not unready:
                    raise
                now_s = self._core.clock.now_ns() / SECOND
                if not repeats or self._queue.wait_s(now_s):
                    name, problem = min(unready.items())
                    advice = f'. Node "{name}" {problem}. Fix that, or remove the node from the DNS records'
                    raise ChallengeError(str(error), advice=advice) from None
                self._queue.take([row], now_s)
                repeats -= 1

    def _with_result(
        self, row: StoredCertificate, result: KeyPair | OrderError, directory: str
    ) -> StoredCertificate:
        now_ns = self._core.clock.now_ns()
        if isinstance(result, KeyPair):
            # A certificate that is already due, perhaps because of clock skew, must not be reordered in a loop.
            earliest_ns = now_ns + min(
                3600 * SECOND, (result.not_after_ns - result.not_before_ns) // 3
            )
            return msgspec.structs.replace(
                self._keys.with_pair(row, result, directory), retry_ns=earliest_ns
            )
        allowed_ns = now_ns + int(min(result.wait_s, MAX_RATE_LIMIT_S) * SECOND)
        return msgspec.structs.replace(
            row,
            error=str(result),
            retry_ns=max(row.retry_ns, allowed_ns),
            is_rate_limited=result.wait_s > 0,
        )

    async def _write(
        self, rows: list[StoredCertificate], deleted: Iterable[CertificateKey] = ()
    ) -> None:
        await self._core.propose(WebCertificatesWrite(rows=rows, deleted=list(deleted)))


def _round_robin(rows: list[StoredCertificate]) -> list[StoredCertificate]:
    """Return each namespace's first row, then each one's second, and so on."""
    by_namespace: dict[str, list[StoredCertificate]] = {}
    for row in rows:
        by_namespace.setdefault(row.namespace, []).append(row)
    turns = itertools.zip_longest(*by_namespace.values())
    return [row for turn in turns for row in turn if row is not None]
