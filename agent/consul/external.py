"""Everything that a client does with an external Consul, behind one object that exists only if `consul.external` is set."""

import asyncio
import functools
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from nomadpy.agent.alloc_dir.task_dir import TaskDirectories
from nomadpy.agent.consul.client import ConsulClient
from nomadpy.agent.consul.registrar import Registrar
from nomadpy.agent.consul.task_login import ConsulHook, TaskLogins
from nomadpy.agent.consul.tokens import ConsulTokens
from nomadpy.agent.hooks.base import HookedTask
from nomadpy.agent.services.certificates import Credentials
from nomadpy.agent.template.watches import Read, Reading
from nomadpy.config.integrations.consul import Consul
from nomadpy.jobspec.template.inputs import Input
from nomadpy.models.consul.catalog import EXTERNAL_ATTRIBUTE
from nomadpy.models.envelope import longest_wait_s
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import NomadError, PermissionDeniedError

log = logs.get(__name__)

TOKEN_FILE = "consul-tokens.json"  # noqa: S105 - a file name
FINGERPRINT_S = 60.0
FINGERPRINT_RETRY_S = 5.0
QUERY_S = 300
_PATHS = {
    "key": "kv/{}",
    "tree": "kv/{}",
    "health": "health/service/{}",
    "catalog": "catalog/services",
    "node": "catalog/node/{}",
    "nodes": "catalog/nodes",
    "datacenters": "catalog/datacenters",
}
_DATACENTERS_S = 15.0
"""The list of datacenters does not support blocking queries."""


class ExternalConsul:
    """`registrar` mirrors services, `hook` logs tasks in, and `reader` serves templates."""

    def __init__(
        self,
        settings: Consul,
        credentials: Credentials,
        directories: TaskDirectories,
        clock: Clock,
        entropy: Entropy,
        *,
        state_dir: Path,
        node_id: Callable[[], str],
        is_running: Callable[[str], bool],
        publish: Callable[[dict[str, str]], None],
        shares_token: bool = True,
    ) -> None:
        """publish: replaces the node's `consul.*` attributes. shares_token: templates without a token use the agent's."""
        self._fallback_token = "" if shares_token else None
        self._client = ConsulClient(settings)
        self._publish = publish
        self.tokens = ConsulTokens(self._client, state_dir / TOKEN_FILE)
        self._logins = TaskLogins(self.tokens, credentials, settings.task_auth_method)
        self.hook = ConsulHook(self._logins, directories, entropy)
        self.registrar = Registrar(
            self._client,
            self.tokens,
            credentials,
            clock,
            auth_method=settings.service_auth_method,
            node_id=node_id,
            is_running=is_running,
        )

    async def run(self) -> None:
        """Register services and fingerprint Consul until canceled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self.registrar.run(), name="consul services")
            group.create_task(self._fingerprint(), name="consul fingerprint")

    async def close(self, *, deregister: bool) -> None:
        """deregister: the agent's tasks have stopped permanently, as a dev agent's do."""
        try:
            if deregister:
                await self.registrar.deregister_all()
                await self.tokens.log_out(lambda _: False)
        except NomadError as error:
            log.warning("failed to deregister services from Consul", error=error.message)
        await self._client.close()

    def reader(self, subject: HookedTask) -> tuple[object, Read]:
        """Return the permission key and the reader for a task's template inputs. Tasks without a token share their queries."""
        workload = self._logins.workload(subject)
        key = "consul" if workload is None else ("consul", workload.alloc_id, workload.name)
        return key, functools.partial(self._read, subject)

    async def _read(self, subject: HookedTask, wanted: Input, index: int) -> Reading:
        query = {"dc": wanted.datacenter, "ns": wanted.namespace}
        query = {name: value for name, value in query.items() if value}
        if wanted.kind == "tree":
            query["recurse"] = ""
        if index and wanted.kind == "datacenters":
            await asyncio.sleep(_DATACENTERS_S)
        elif index:
            query |= {"index": str(index), "wait": f"{QUERY_S}s"}
        name = wanted.name
        if wanted.kind == "node" and not name:
            name = (await self._attributes())["unique.consul.name"]
        workload = self._logins.workload(subject)
        try:
            response = await self._client.request(
                "GET",
                _PATHS[wanted.kind].format(name),
                query=query,
                token=(await self.tokens.get(workload) if workload else "") or self._fallback_token,
                # Consul adds up to a sixteenth to the wait.
                wait_s=longest_wait_s(QUERY_S) if "index" in query else 0,
            )
        except PermissionDeniedError:
            if workload is not None:
                await self.tokens.revalidate(workload)
            raise
        return Reading(value=response.value, index=max(response.index, 1))

    async def _fingerprint(self) -> None:
        """The attributes stay during an outage, so that running allocations still meet their constraints."""
        self._publish({EXTERNAL_ATTRIBUTE: "true"})
        last_error = ""
        while True:
            try:
                self._publish({EXTERNAL_ATTRIBUTE: "true", **await self._attributes()})
            except NomadError as error:
                if error.message != last_error:
                    log.warning("failed to fingerprint Consul", error=error.message)
                last_error = error.message
            else:
                last_error = ""
            await asyncio.sleep(FINGERPRINT_RETRY_S if last_error else FINGERPRINT_S)

    async def _attributes(self) -> dict[str, str]:
        return _attributes_of((await self._client.request("GET", "agent/self")).value or {})


def _attributes_of(agent: Mapping[str, Any]) -> dict[str, str]:
    config, debug = agent.get("Config") or {}, agent.get("DebugConfig") or {}
    version = str(config.get("Version", ""))
    attributes = {
        "consul.connect": debug.get("ConnectEnabled", False),
        "consul.datacenter": config.get("Datacenter", ""),
        "consul.dns.port": debug.get("DNSPort", -1),
        "consul.grpc": debug.get("GRPCPort", -1),
        "consul.revision": config.get("Revision", ""),
        "consul.server": config.get("Server", False),
        "consul.sku": "ent" if "+ent" in version else "oss",
        "consul.version": version,
        "unique.consul.name": config.get("NodeName", ""),
    }
    return {
        name: str(value).lower() if isinstance(value, bool) else str(value)
        for name, value in attributes.items()
    }
