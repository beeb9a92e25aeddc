"""KV transactions and locks under faults, and their invariants.

- Transfers between accounts keep the total, in every read.
- A consistent read is at least as new as every write that was acknowledged before it began.
- A session does not expire earlier than twice its TTL after its last acknowledged renewal was sent.
- A lock passes to another session only after a release, or after its holder's lock delay.
- A locked key's session exists, and abandoned sessions and lock delays eventually end.
"""

import asyncio
import contextlib
from typing import Any

import msgspec

from nomadpy.feature_state.kv.schema import KV, LOCK_DELAYS, SESSIONS
from nomadpy.models import calls
from nomadpy.models.consul.kv import KVOperation, KVPair, StoredEntry, Verb
from nomadpy.models.envelope import WriteOptions
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import keyring, kv
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import CorruptionError, NomadError
from nomadpy.simulator.cluster import SimCluster, SimServer
from nomadpy.simulator.workloads.jobs import CALL_TIMEOUT_S
from nomadpy.state.engine.changes import Change, ChangeSet
from nomadpy.state.engine.snapshot import Snapshot

ACCOUNTS = ("bank/a", "bank/b", "bank/c")
BALANCE = 100
LOCK = "leader"
TTL_S = 10
DELAY_S = 2

_decode_pairs = msgspec.json.Decoder(list[KVPair]).decode


class KVWorkload:
    """Two clients transfer between accounts, three compete for a lock, and an operator rekeys."""

    def __init__(self, cluster: SimCluster, seed: int, violations: list[str]) -> None:
        self._cluster = cluster
        self._entropy = SeededEntropy(f"{seed}-kv")
        self._violations = violations
        self._newest = 0
        self._restored_at = 0
        self._acknowledged = 0
        self._leases: dict[str, float] = {}
        self._free_at = 0.0
        self._holder = ""

    async def run(self, stop: asyncio.Event) -> None:
        """Run every client until `stop` is set."""

        async def repeat(step: Any, pause_s: float) -> None:
            while not stop.is_set():
                with contextlib.suppress(TimeoutError, NomadError):
                    await step()
                await asyncio.sleep(self._entropy.uniform(0.0, pause_s))

        steps = [(self._transfer, 1.0)] * 2 + [(self._lead, 2.0)] * 3 + [(self._rekey, 20.0)]
        await asyncio.gather(*(repeat(*step) for step in steps))

    def unsettled(self) -> str:
        """Return what has not expired yet, or ""."""
        leader = self._cluster.leader()
        if leader is None or leader.process is None:
            return "no leader"
        snapshot = leader.process.store.snapshot()
        remaining = len(snapshot.rows(SESSIONS)) + len(snapshot.rows(LOCK_DELAYS))
        return f"{remaining} sessions and lock delays remain" if remaining else ""

    # -- clients --------------------------------------------------------------------------------------

    async def _transfer(self) -> None:
        acknowledged = self._acknowledged
        try:
            response = await self._call(kv.GET, calls.Read(id="bank/", flags={"recurse": ""}))
        except CorruptionError as error:
            self._violations.append(error.message)
            raise
        pairs = _decode_pairs(response.body)
        if acknowledged > max([self._restored_at, *(pair.modify_index for pair in pairs)]):
            self._violations.append(f"a KV read missed the write at index {acknowledged}")
        balances = {pair.key: int(pair.value or b"") for pair in pairs}
        if balances and sum(balances.values()) != BALANCE * len(ACCOUNTS):
            self._violations.append(f"a KV transaction was not atomic: {balances}")
        indexes = {pair.key: pair.modify_index for pair in pairs}
        expected = dict.fromkeys(ACCOUNTS, BALANCE)
        if balances:
            payer = self._entropy.choice(ACCOUNTS)
            payee = self._entropy.choice([key for key in ACCOUNTS if key != payer])
            expected = {payer: balances.get(payer, 0) - 1, payee: balances.get(payee, 0) + 1}
        # A pause between the read and the write causes conflicts.
        await asyncio.sleep(self._entropy.uniform(0.0, 0.5))
        operations = [
            KVOperation(verb="cas", key=key, value=b"%d" % balance, index=indexes.get(key, 0))
            for key, balance in expected.items()
        ]
        request = calls.KVTransaction(operations=operations, options=self._options())
        self._acknowledged = max(
            (await self._call(kv.TRANSACTION, request)).index, self._acknowledged
        )

    async def _lead(self) -> None:
        """Try to take the lock, renew it a few times, and then release, destroy or abandon it."""
        sent_s = _now_s()
        create = calls.SessionCreate(
            node=self._entropy.choice(self._cluster.clients).name,
            ttl=f"{TTL_S}s",
            lock_delay_ns=DELAY_S * 10**9,
            behavior=self._entropy.choice(("release", "delete")),
            node_checks=(),
            options=self._options(),
        )
        session = msgspec.json.decode((await self._call(kv.CREATE_SESSION, create)).body)["ID"]
        self._leases[session] = sent_s + 2 * TTL_S
        if await self._lock_operation("lock", session):
            for _ in range(self._entropy.choice((0, 1, 3))):
                await asyncio.sleep(self._entropy.uniform(0.0, TTL_S / 2))
                sent_s = _now_s()
                await self._call(kv.RENEW_SESSION, calls.Write(id=session))
                self._leases[session] = sent_s + 2 * TTL_S
            action = self._entropy.choice(("release", "release", "destroy", "destroy", "abandon"))
            if action == "abandon":
                return
            if action == "release":
                await self._lock_operation("unlock", session)
        del self._leases[session]
        await self._call(kv.DESTROY_SESSION, calls.Write(id=session, options=self._options()))

    async def _lock_operation(self, verb: Verb, session: str) -> bool:
        operation = KVOperation(verb=verb, key=LOCK, value=session.encode(), session=session)
        request = calls.KVWrite(operation=operation, options=self._options())
        return (await self._call(kv.APPLY, request)).body == b"true"

    async def _rekey(self) -> None:
        await self._call(keyring.ROTATE, calls.Write(flags={"full": "true"}))

    def _options(self) -> WriteOptions:
        return WriteOptions(request_id=self._entropy.uuid())

    async def _call[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], request: Q
    ) -> R:
        return await self._cluster.request(self._entropy, method, request, within_s=CALL_TIMEOUT_S)

    # -- invariants of the log ------------------------------------------------------------------------

    def attach(self, server: SimServer) -> None:
        """Check each entry when the first server applies it."""
        assert server.process is not None
        store = server.process.store
        store.subscribe(lambda changes: self._applied(store.snapshot(), changes))

    def _applied(self, snapshot: Snapshot, changes: ChangeSet) -> None:
        if changes.index <= self._newest:
            return
        self._newest = changes.index
        holder = _holder(snapshot.rows(KV).get(("default", LOCK)))
        if changes.restored:
            # An operator's restore discards later writes on purpose.
            self._restored_at = changes.index
            if changes.command == "Restore" and holder != self._holder:
                self._violations.append(
                    f"entry {changes.index}: a restore moved the lock from {self._holder!r} to {holder!r}"
                )
        self._holder = holder
        for change in changes.changes:
            problem = ""
            if change.table == SESSIONS.name and change.after is None:
                expired = changes.command == "SessionInvalidate"
                if expired and _now_s() < self._leases.get(change.before.id, 0.0):
                    problem = f"session {change.before.id} expired during its lease"
            elif change.table == KV.name and change.key[1] == LOCK:
                problem = self._lock_problem(snapshot, change)
            if problem:
                self._violations.append(f"entry {changes.index}: {problem}")

    def _lock_problem(self, snapshot: Snapshot, change: Change) -> str:
        sessions, namespace = snapshot.rows(SESSIONS), change.key[0]
        before, after = _holder(change.before), _holder(change.after)
        if after and sessions.get((namespace, after)) is None:
            return f"the lock is held by {after}, which does not exist"
        if before and after and before != after:
            return f"the lock passed from {before} to {after} without a release"
        if after and not before and _now_s() < self._free_at:
            return f"{after} acquired the lock during its lock delay"
        if before and sessions.get((namespace, before)) is None:
            self._free_at = _now_s() + DELAY_S
        return ""


def _holder(entry: StoredEntry | None) -> str:
    return "" if entry is None else entry.session


def _now_s() -> float:
    return asyncio.get_running_loop().time()
