"""Manage root keys: create, publish and rotate them, re-encrypt variables, and delete unused keys.

See keyring/endpoints.py for operator-initiated rotation and removal, and pki/keyring.py for the
ciphers.

A key also signs identities and task certificates. It is deleted only when it has been retired
for longer than the lifetime of any certificate it signed (task_authority.py), no allocation
from its active period remains, and no variable or KV entry uses it.
"""

import asyncio
from collections.abc import Awaitable, Callable

import msgspec

from nomadpy.fsm.commands import (
    NodeAuthoritySet,
    Resealed,
    RootKeyDelete,
    RootKeyUpsert,
    VariableReseal,
)
from nomadpy.models.access.root_key import KeyState, RootKey
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.pki.keyring import Keyring
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConfigError, CorruptionError, NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.units import SECOND
from nomadpy.server.access.identity.task_authority import is_needed
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.kernel.settings import ServerSettings
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import VARIABLES, VariableKey

log = logs.get(__name__)

RETRY_S = 5.0
BATCH = 100
BATCH_BYTES = 512 * 1024
LEAD_S = 48 * 3600.0
"""How far ahead a key is published, so that verifiers have it before its first use."""

MakeKey = Callable[[], Awaitable[RootKey]]


class KeyRotation(Duty):
    """Maintains the root keys while this server is the leader."""

    name = "key-rotation"
    tables = ("root_keys",)

    def __init__(self, core: Core, keyring: Keyring, make_root_key: MakeKey) -> None:
        self._core = core
        self._keyring = keyring
        self._make_root_key = make_root_key
        self._changed = asyncio.Event()

    async def new_key(self, *, state: KeyState = "active", publish_time: int = 0) -> RootKey:
        """Generate and wrap a root key without storing it."""
        key = msgspec.structs.replace(
            await self._make_root_key(),
            state=state,
            publish_time=publish_time,
            create_time=self._core.clock.now_ns(),
        )
        return self._keyring.wrap(key, self._core.entropy)

    def changed(self, _: ChangeSet) -> None:
        """Check immediately when a root key is added, changed or deleted."""
        self.look_again()

    def look_again(self) -> None:
        """Check the keys immediately."""
        self._changed.set()

    async def run(self) -> None:
        """Maintain the keys after each change and every GC interval, until canceled."""
        while True:
            self._changed.clear()
            wait_s = max(1.0, self._core.settings.root_key_gc_interval_s)
            try:
                await self._maintain_keys()
            except (NomadError, MemoryError, RuntimeError) as error:
                # Out of memory, or no thread for a new key (RuntimeError). Both may be temporary.
                log.warning("root key maintenance failed", error=str(error) or type(error).__name__)
                wait_s = RETRY_S
            wait_s = min(wait_s, self._until_publication())
            if not await wait_at_most(self._changed, wait_s):
                continue
            # A failed check must not retrigger itself immediately through its own changes.
            await asyncio.sleep(0)

    @counted
    async def _maintain_keys(self) -> None:
        core = self._core
        await self._wrap_all()
        now_ns = core.clock.now_ns()
        for key in core.snapshot().root_keys():
            if key.state == "prepublished" and key.publish_time <= now_ns:
                log.info("activating prepublished root key", key_id=key.key_id)
                await core.propose(RootKeyUpsert(key=msgspec.structs.replace(key, state="active")))
        await self._rotate_by_age(now_ns)
        await self._reseal()
        for key_id in unused_keys(core.snapshot(), core.settings, now_ns=core.clock.now_ns()):
            log.info("unused root key removed", key_id=key_id)
            await core.propose(RootKeyDelete(key_id=key_id))

    async def _wrap_all(self) -> None:
        """Wrap every key according to this leader's configuration."""
        snapshot = self._core.snapshot()
        ca = snapshot.node_authority()
        for key in [*snapshot.root_keys(), *([] if ca is None else [ca])]:
            if self._keyring.is_current(key):
                continue
            try:
                wrapped = self._keyring.wrap(self._keyring.open(key), self._core.entropy)
            except (ConfigError, CorruptionError) as error:
                # This server cannot fix that. Requests that need the key report the same error.
                log.error("cannot unwrap root key", key_id=key.key_id, error=error.message)
                continue
            log.info("root key wrapped", key_id=key.key_id, provider=self._keyring.provider)
            await self._core.propose(
                NodeAuthoritySet(authority=wrapped) if key is ca else RootKeyUpsert(key=wrapped)
            )

    async def _rotate_by_age(self, now_ns: int) -> None:
        snapshot, settings = self._core.snapshot(), self._core.settings
        active = snapshot.active_root_key()
        threshold_s = settings.root_key_rotation_s
        if active is None or threshold_s <= 0:
            return
        if any(key.state == "prepublished" for key in snapshot.root_keys()):
            return
        lead_s = min(LEAD_S, threshold_s / 2)
        started_ns = max(active.create_time, active.publish_time)
        if now_ns < started_ns + int((threshold_s - lead_s) * SECOND):
            return
        publish_ns = max(now_ns + int(lead_s * SECOND), started_ns + int(threshold_s * SECOND))
        key = await self.new_key(state="prepublished", publish_time=publish_ns)
        log.info("root key rotation scheduled", key_id=key.key_id, publish_time=publish_ns)
        await self._core.propose(RootKeyUpsert(key=key))

    def _until_publication(self) -> float:
        now_ns = self._core.clock.now_ns()
        times = [
            key.publish_time
            for key in self._core.snapshot().root_keys()
            if key.state == "prepublished"
        ]
        return max(RETRY_S, (min(times) - now_ns) / SECOND) if times else float("inf")

    async def _reseal(self) -> None:
        """Re-encrypt, in batches, every variable and every feature's row that uses a rekeying key."""
        core = self._core
        done = 0
        damaged: set[VariableKey] = set()
        while True:
            snapshot = core.snapshot()
            active = snapshot.active_root_key()
            old = [key for key in snapshot.root_keys() if key.state == "rekeying"]
            if not old or active is None:
                return
            resealed = sum([await reseal(old) for reseal in core.extensions.resealers])
            if resealed:
                done += resealed
                continue
            batch = self._batch(snapshot, old, active, damaged)
            # An empty batch ends the rekeying state of keys that are no longer used.
            await core.propose(VariableReseal(variables=batch))
            done += len(batch)
            if not batch:
                log.info(
                    "variables re-encrypted with the active root key",
                    key_id=active.key_id,
                    count=done,
                )
                return

    def _batch(
        self, snapshot: Snapshot, old: list[RootKey], active: RootKey, damaged: set[VariableKey]
    ) -> list[Resealed]:
        keyring, target = self._keyring, self._keyring.open(active)
        batch: list[Resealed] = []
        size = 0
        variables = snapshot.tables[VARIABLES.name]
        for key in old:
            source = keyring.open(key) if variables.count("root_key", key.key_id) else key
            for variable in variables.unordered("root_key", key.key_id):
                if len(batch) == BATCH or size > BATCH_BYTES:
                    return batch
                name = (variable.namespace, variable.path)
                if name in damaged:
                    continue
                try:
                    items = keyring.decrypt(source, *name, variable.sealed)
                except CorruptionError as error:
                    # A damaged variable must not block the others. Its key is retained, as for any variable.
                    log.error(
                        "failed to re-encrypt variable with the active root key",
                        path=name[1],
                        error=error.message,
                    )
                    damaged.add(name)
                    continue
                sealed = keyring.encrypt(target, *name, items, self._core.entropy)
                batch.append(Resealed(*name, variable.sealed.nonce, sealed))
                size += len(sealed.data)
        return batch


def unused_keys(snapshot: Snapshot, settings: ServerSettings, *, now_ns: int) -> list[str]:
    """Return the IDs of retired keys that are no longer needed."""
    kept_s = max(settings.root_key_gc_s, settings.task_certificate_ttl_s)
    unused: list[str] = []
    for key in snapshot.root_keys():
        if key.state != "inactive" or key.retired_time > now_ns - int(kept_s * SECOND):
            continue
        if snapshot.encrypted_with(key.key_id):
            continue
        if is_needed(
            key, snapshot.root_keys(), ttl_s=settings.task_certificate_ttl_s, now_ns=now_ns
        ):
            continue
        # Its identities live as long as the allocations they were made for.
        if any(
            a.client_status not in CLIENT_TERMINAL
            for a in snapshot.allocs_by_age().between(None, (key.modify_index + 1, ""))
        ):
            continue
        unused.append(key.key_id)
    return unused
