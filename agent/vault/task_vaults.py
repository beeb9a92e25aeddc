"""The node's Vault clusters, and the session of each task that uses one."""

import asyncio
from collections.abc import Callable, Mapping
from functools import partial

from nomadpy.agent.hooks.base import HookedTask, SetupError
from nomadpy.agent.template.watches import Read
from nomadpy.agent.vault import fingerprint
from nomadpy.agent.vault.builtin import BuiltinSecrets
from nomadpy.agent.vault.client import HttpTransport, Transport, VaultClient
from nomadpy.agent.vault.saved_session import KEY_BYTES
from nomadpy.agent.vault.session import MAX_BACKOFF_S, SessionParts, VaultSession
from nomadpy.config.integrations.vault import DEFAULT_CLUSTER, VaultCluster
from nomadpy.runtime import logs

log = logs.get(__name__)

Connect = Callable[[VaultCluster], Transport]
Publish = Callable[[str, dict[str, str]], None]
"""Replaces the node attributes of a named source."""


class TaskVaults:
    """Does nothing on a node without a `vault` block."""

    def __init__(
        self,
        clusters: Mapping[str, VaultCluster],
        parts: SessionParts,
        publish: Publish,
        connect: Connect | None = None,
    ) -> None:
        """connect: None uses HTTP."""
        self._clusters = clusters
        self._parts = parts
        self._publish = publish
        self._clients = {
            name: VaultClient((connect or HttpTransport)(cluster))
            for name, cluster in clusters.items()
            if not cluster.builtin
        }
        self._sessions: dict[str, dict[str, VaultSession]] = {}
        self._renewals: dict[tuple[str, str], asyncio.Task[None]] = {}

    async def run(self) -> None:
        """Publish node attributes and run renewals until canceled. Must start before any task does."""
        try:
            async with asyncio.TaskGroup() as self._group:
                for name, cluster in self._clusters.items():
                    publish = partial(self._publish, f"vault {name}")
                    publish(fingerprint.initial_attributes(cluster))
                    if client := self._clients.get(name):
                        polling = fingerprint.keep_attributes(cluster, client.transport, publish)
                        self._group.create_task(polling, name=f"vault {name} health")
                await asyncio.get_running_loop().create_future()
        finally:
            for client in self._clients.values():
                await client.transport.close()

    def cluster_of(self, subject: HookedTask) -> VaultCluster:
        """Raises SetupError if this node lacks the task's cluster, or if the task needs a `vault` block to log in."""
        block = subject.task.vault
        if block is None:
            if (cluster := self._clusters.get(DEFAULT_CLUSTER)) and cluster.builtin:
                return cluster
            raise SetupError("the task has no vault block; add `vault {}` to it")
        name = block.cluster or DEFAULT_CLUSTER
        if name not in self._clusters:
            raise SetupError(
                f'Vault cluster "{name}" is not configured on this node. In the agent\'s vault block, set '
                "enabled = true and the address of your Vault, or builtin = true to read secrets from variables"
            )
        return self._clusters[name]

    def find(self, subject: HookedTask) -> VaultSession | None:
        """Return the task's session, if it has one."""
        return self._sessions.get(subject.alloc.id, {}).get(subject.task.name)

    def session(self, subject: HookedTask, key: bytes = b"") -> VaultSession:
        """Return the task's session with an existing Vault, creating it if needed. key: of a saved session."""
        session = self.find(subject)
        if session is None:
            cluster = self.cluster_of(subject)
            key = key or self._parts.entropy.token_bytes(KEY_BYTES)
            session = VaultSession(self._parts, cluster, self._clients[cluster.name], subject, key)
            self._sessions.setdefault(subject.alloc.id, {})[subject.task.name] = session
        return session

    def reader(self, subject: HookedTask, read_variables: Read) -> Read:
        """Return the reader for the task's secrets. Raises SetupError, as `cluster_of` does."""
        cluster = self.cluster_of(subject)
        if cluster.builtin:
            return BuiltinSecrets(subject, cluster.kv_versions, read_variables).read
        return self.session(subject).read

    def start_renewing(self, subject: HookedTask) -> None:
        """Renew in the background, because the task's start can take longer than a lease."""
        key = (subject.alloc.id, subject.task.name)
        if key not in self._renewals:
            renewing = _maintain(self.session(subject))
            self._renewals[key] = self._group.create_task(renewing, name=f"vault {'/'.join(key)}")

    def stop_renewing(self, subject: HookedTask) -> None:
        """Keep the session for the task's next start. As in Nomad, nothing is revoked."""
        if renewal := self._renewals.pop((subject.alloc.id, subject.task.name), None):
            renewal.cancel()

    def forget(self, alloc_id: str) -> None:
        """Drop the sessions of a terminal allocation."""
        for task in self._sessions.pop(alloc_id, {}):
            if renewal := self._renewals.pop((alloc_id, task), None):
                renewal.cancel()


async def _maintain(session: VaultSession) -> None:
    while True:
        try:
            await session.maintain()
        except Exception:
            log.exception("unexpected error renewing Vault leases")
            await asyncio.sleep(MAX_BACKOFF_S)
