"""Initialize a new cluster's ID, its network, scheduler and autopilot settings, and first root key."""

import asyncio

from nomadpy.feature_state.network.commands import ClusterNetworkSet
from nomadpy.feature_state.network.node_subnets import cluster_network
from nomadpy.fsm.commands import (
    AutopilotConfigSet,
    ClusterMetadataSet,
    RootKeyUpsert,
    SchedulerConfigSet,
)
from nomadpy.models.cluster.operator import SchedulerConfiguration
from nomadpy.models.network.overlay import ClusterNetwork
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.server.access.keyring.key_rotation import KeyRotation
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted

log = logs.get(__name__)

RETRY_S = 1.0


class NewCluster(Duty):
    """Runs once at the start of each leadership term."""

    name = "establish-leadership"

    def __init__(self, core: Core, keys: KeyRotation) -> None:
        self._core = core
        self._keys = keys

    async def run(self) -> None:
        """Write what is missing, then return."""
        core = self._core
        started_s = core.metrics.monotonic()
        while True:
            try:
                await self._write_missing()
            except NomadError as error:
                log.warning("leadership not established yet", error=error.message)
                await asyncio.sleep(RETRY_S)
            else:
                core.metrics.observe_since("nomad.nomad.leader.establish_leadership", started_s)
                return

    @counted
    async def _write_missing(self) -> None:
        core = self._core
        snapshot = core.snapshot()
        if snapshot.cluster_metadata() is None:
            await core.propose(
                ClusterMetadataSet(cluster_id=core.entropy.uuid(), log_format=core.common_format())
            )
        network = core.settings.cluster_network
        is_unset = not cluster_network(snapshot).modify_index
        if is_unset and network != ClusterNetwork(isolate_namespaces=network.isolate_namespaces):
            await core.propose(ClusterNetworkSet(config=network, cas=0))
        if snapshot.autopilot_config().create_index == 0:
            await core.propose(AutopilotConfigSet(config=core.settings.autopilot, cas=None))
        if snapshot.scheduler_config().create_index == 0:
            config = SchedulerConfiguration(
                scheduler_algorithm=core.settings.scheduler_algorithm,
                preemption_config=core.settings.preemption,
                memory_oversubscription_enabled=core.settings.memory_oversubscription,
                reject_job_registration=core.settings.reject_job_registration,
                pause_eval_broker=core.settings.pause_eval_broker,
            )
            await core.propose(SchedulerConfigSet(config=config, cas=None))
        if snapshot.active_root_key() is None:
            await core.propose(RootKeyUpsert(key=await self._keys.new_key()))
