"""The leader's side of a CA rotation: start it, report progress, and finish each phase when the
agents are ready.

All progress is in the replicated state, so a new leader continues where the last one stopped.
"""

import asyncio

from nomadpy.fsm import commands
from nomadpy.models import calls
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.envelope import Answer
from nomadpy.pki.rotation import create_successor
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import trust as methods
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConflictError, NomadError, NotFoundError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.server.cluster.trust import rotation_rules
from nomadpy.server.cluster.trust.agents import Agent, agents_of, servers_of
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.kernel.reads.query import Found, truth
from nomadpy.state import schema
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.watch import Key
from nomadpy.state.tables.trust import agent_certificates, trust_state

log = logs.get(__name__)

STEP_S = 0.5
IDLE_S = 600.0
NO_CA = (
    "this cluster's certificates are issued manually, so it has no built-in CA to rotate. Add "
    "the new CA to ca_file on every agent, replace their certificates, then remove the old CA, "
    "sending SIGHUP after each step"
)


class CaRotation(Duty):
    """The handlers, and the duty that drives the rotation."""

    name = "ca-rotation"
    tables = (schema.TRUST.name,)

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._members = services.members
        self._queries = services.queries
        self._keyring = services.keyring
        self._wake = asyncio.Event()
        services.router.register(methods.ROTATE, self.start)
        services.router.register(methods.ROTATION, self.status)

    async def start(self, _: CallContext, request: calls.Write) -> Answer:
        """Start a rotation unless one is in progress, and return its status."""
        core = self._core
        await self._queries.consistent()
        snapshot = core.snapshot()
        signer = snapshot.node_authority()
        if signer is None:
            raise NotFoundError(NO_CA)
        if core.settings.federated_regions:
            raise ConflictError(
                "cannot rotate the CA of a federated region, because the other regions "
                f"({', '.join(core.settings.federated_regions)}) would not learn the new one. Remove "
                "server.federated_regions, rotate, add the new CA to ca_file in the other regions, then federate again"
            )
        force = truth(request.flags, "force")
        if not trust_state(snapshot).phase:
            rotation_rules.check_start(self._agents(snapshot), force=force)
        key_id, now_ns = core.entropy.uuid(), core.clock.now_ns()
        old = self._keyring.open(signer)
        new = create_successor(
            old.ca_certificate_pem, old.ca_key_pem, label=key_id[:8], now_ns=now_ns
        )
        ca = RootKey(
            key_id=key_id,
            create_time=now_ns,
            ca_certificate_pem=new.certificate,
            ca_key_pem=new.key,
        )
        applied = await core.propose(
            commands.CARotationStart(
                ca=self._keyring.wrap(ca, core.entropy),
                link=new.link,
                replaces=signer.ca_certificate_pem,
                skip_offline=force,
            ),
            request_id=request.options.request_id,
        )
        snapshot = core.snapshot()
        return written(rotation_rules.status_of(snapshot, self._agents(snapshot)), applied.index)

    async def status(self, _: CallContext, request: calls.Read) -> Answer:
        """The phase, and the agents that it waits for."""
        tables = (schema.TRUST.name, schema.AGENT_CERTIFICATES.name, schema.NODE_AUTHORITY.name)

        def read(snapshot: Snapshot) -> Found:
            index = snapshot.table_index(*tables)
            if snapshot.node_authority() is None:
                return Found(index=index, missing=NO_CA)
            return Found(
                index=index, value=rotation_rules.status_of(snapshot, self._agents(snapshot))
            )

        keys: list[Key] = [("table", name) for name in tables]
        return await self._queries.answer(request.options, keys, read)

    def changed(self, _: ChangeSet) -> None:
        """Wake up when a rotation starts."""
        self._wake.set()

    async def run(self) -> None:
        """Advance rotations, and delete the records of expired certificates."""
        while True:
            self._wake.clear()
            try:
                await self._step()
            except NomadError as error:
                log.warning("CA rotation step failed; retrying", error=error.message)
            if trust_state(self._core.snapshot()).phase:
                await asyncio.sleep(STEP_S)
                continue
            await wait_at_most(self._wake, IDLE_S)

    @counted
    async def _step(self) -> None:
        core = self._core
        snapshot = core.snapshot()
        trust = trust_state(snapshot)
        if not trust.phase:
            if expired := self._expired(snapshot):
                await core.propose(commands.AgentCertificatesDelete(ids=expired))
        elif not rotation_rules.blocking(snapshot, self._agents(snapshot)):
            await core.propose(
                commands.CARotationStep(phase=trust.phase, start_time=trust.start_time)
            )
            log.info("CA rotation phase finished", phase=trust.phase)

    def _expired(self, snapshot: Snapshot) -> list[str]:
        now_ns, servers = self._core.clock.now_ns(), servers_of(self._members)
        return [
            record.id
            for record in agent_certificates(snapshot)
            if max(record.keys.values(), default=0) <= now_ns
            and record.id not in servers
            and snapshot.node(record.id) is None
        ]

    def _agents(self, snapshot: Snapshot) -> list[Agent]:
        return agents_of(snapshot, servers_of(self._members))
