"""Give a task with a `vault` block its own address and token for the built-in Vault's HTTP API."""

import asyncio
import errno
import hmac
import zlib
from collections.abc import Awaitable, Callable, Iterator
from typing import Protocol

import msgspec

from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, SetupError, TaskHook
from nomadpy.agent.network.consul_api_hook import uses_port
from nomadpy.agent.services.certificates import Credentials
from nomadpy.agent.template.task_templates import TemplateParts
from nomadpy.agent.vault.session import TOKEN_FILE
from nomadpy.agent.vault.task_vaults import TaskVaults
from nomadpy.config.addresses import join_host_port
from nomadpy.jobspec.vault_paths import own_variables
lazy from nomadpy.agent.vault.api import TaskVaultApi

LOOPBACK = "127.0.0.1"
_PORTS = range(62_000, 65_536)
"""Above the default ranges of dynamic and ephemeral ports, so that a port stays free while the agent restarts."""
_ATTEMPTS = 32
_RETRY_S = 5.0


class Endpoint(msgspec.Struct, frozen=True):
    """Where a task reaches the API. netns: the path of a network namespace, or "" for the host's."""

    netns: str
    host: str
    port: int


class VaultListeners(Protocol):
    """Serves the API on sockets. See daemon/setup/vault_listeners.py."""

    async def container_gateway(self) -> str: ...

    async def open(
        self,
        key: str,
        endpoint: Endpoint,
        routes: TaskVaultApi,
        identify: Callable[[], Awaitable[tuple[str, str]]],
    ) -> None: ...

    async def close(self, key: str) -> None: ...


class VaultApiHook(TaskHook):
    """Its state is the Endpoint. A failure to listen is only an event, because most tasks never call Vault."""

    name = "vault-api"

    def __init__(
        self,
        listeners: Callable[[], VaultListeners],
        vaults: TaskVaults,
        parts: TemplateParts,
        credentials: Credentials,
        node_secret: Callable[[], str],
    ) -> None:
        self._listeners = listeners
        self._vaults = vaults
        self._parts = parts
        self._credentials = credentials
        self._node_secret = node_secret

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:
        """See Hook."""
        task = subject.task
        if task.vault is None:
            return Prepared()
        await self.stop(subject, state)
        has_token = task.vault.env is not False or not task.vault.disable_file
        endpoint = None
        if has_token and not own_variables(task.env) and self._vaults.cluster_of(subject).builtin:
            try:
                endpoint = await self._listen(subject, state)
            except OSError as cause:
                subject.say(
                    f"VAULT_ADDR is not set, because the agent cannot listen for the task: {cause}"
                )
        if endpoint is None:
            await state.save(b"")
        elif not task.vault.disable_file:
            token = self._token(subject).encode()
            await self._parts.directories.write(
                subject.alloc.id, task.name, TOKEN_FILE, token, mode=0o644, user=task.user
            )
        return await self.restore(subject, state)

    async def restore(self, subject: HookedTask, state: HookState) -> Prepared:
        """See Hook."""
        if not state.saved or subject.task.vault is None:
            return Prepared()
        endpoint = msgspec.json.decode(state.saved, type=Endpoint)
        variables = {"VAULT_ADDR": f"http://{join_host_port(endpoint.host, endpoint.port)}"}
        if subject.task.vault.env is not False:
            variables["VAULT_TOKEN"] = self._token(subject)
        return Prepared(env=variables)

    async def run(self, subject: HookedTask, state: HookState) -> None:
        """See Hook. After an agent restart, the task still uses the address that it started with."""
        is_reported = False
        while state.saved:
            try:
                await self._open(subject, msgspec.json.decode(state.saved, type=Endpoint))
            except (OSError, SetupError) as cause:
                if not is_reported:
                    subject.say(
                        f"Cannot serve the task's VAULT_ADDR: {cause}. If this persists, restart the task"
                    )
                is_reported = True
                await asyncio.sleep(_RETRY_S)
            else:
                return

    async def stop(self, subject: HookedTask, state: HookState) -> None:
        """See Hook."""
        if state.saved:
            await self._listeners().close(_key(subject))

    async def _listen(self, subject: HookedTask, state: HookState) -> Endpoint:
        """Raises OSError."""
        netns, host = await self._network_of(subject)
        for port in _candidate_ports(subject):
            endpoint = Endpoint(netns, host, port)
            await state.save(msgspec.json.encode(endpoint))
            try:
                await self._open(subject, endpoint)
            except OSError as cause:
                if cause.errno != errno.EADDRINUSE:
                    raise
            else:
                return endpoint
        raise OSError(f"no free port from {_PORTS[0]} to {_PORTS[-1]}")

    async def _network_of(self, subject: HookedTask) -> tuple[str, str]:
        """Return the network namespace and the IP address to listen on."""
        is_container = subject.task.driver in ("docker", "podman")
        mode = (subject.task.config or {}).get("network_mode") if is_container else None
        if subject.alloc_network is not None and not mode:
            return subject.alloc_network.namespace, LOOPBACK
        if is_container and mode != "host":
            return "", await self._listeners().container_gateway()
        return "", LOOPBACK

    async def _open(self, subject: HookedTask, endpoint: Endpoint) -> None:
        async def identify() -> tuple[str, str]:
            alloc = subject.alloc
            return await self._credentials.identity(alloc, subject.task), alloc.namespace

        versions = self._vaults.cluster_of(subject).kv_versions
        routes = TaskVaultApi(subject, self._token(subject), versions, self._parts)
        await self._listeners().open(_key(subject), endpoint, routes, identify)

    def _token(self, subject: HookedTask) -> str:
        """The token is derived, so that it survives restarts. Only this task's listener accepts it."""
        message = f"vault token {_key(subject)}".encode()
        return "hvs." + hmac.digest(self._node_secret().encode(), message, "sha256").hex()


def _key(subject: HookedTask) -> str:
    return f"{subject.alloc.id}/{subject.task.name}"


def _candidate_ports(subject: HookedTask) -> Iterator[int]:
    """The same for each start of a task, so that files that contain the address stay valid."""
    for attempt in range(_ATTEMPTS):
        port = _PORTS[zlib.crc32(f"{attempt} {_key(subject)}".encode()) % len(_PORTS)]
        if not uses_port(subject.alloc, port):
            yield port
