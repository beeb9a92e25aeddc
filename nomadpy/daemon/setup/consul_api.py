"""Build the built-in Consul API from the agent's configuration. Imported only if `consul.builtin` is on."""

import asyncio
import dataclasses

from nomadpy.agent.agent import Agent
from nomadpy.agent.services.registered_checks import RegisteredChecks
from nomadpy.api.consul.app import MAX_BODY_BYTES
from nomadpy.api.consul.context import ConsulApi, ConsulSettings
from nomadpy.api.consul.node_listener import NodeListener
from nomadpy.api.consul.task_listeners import TaskListeners
from nomadpy.api.context import Api, ApiConfig
from nomadpy.api.rate_limit import ClientLimit
from nomadpy.config.addresses import is_ip, split_host_port
from nomadpy.config.integrations.consul import anonymous_access, consul_of, is_builtin_required
from nomadpy.config.model import Config
from nomadpy.daemon.setup.client_setup import ClientParts
from nomadpy.daemon.setup.consul_dns_port import ConsulDnsPort
from nomadpy.runtime import logs
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import ConfigError

log = logs.get(__name__)

_FINGERPRINT_POLLS = 200


class BuiltinConsul:
    """An agent's Consul API listeners."""

    def __init__(
        self, config: Config, api: Api, advertised: str, client: ClientParts | None
    ) -> None:
        """`api` is the main API's context, and `advertised` its `host:port`."""
        block = consul_of(config)
        self._is_required = is_builtin_required(config)
        self._is_dev = config.dev_mode
        self._is_serving = False
        self._agent = None if client is None else client.agent
        self._client = client
        self._dns: ConsulDnsPort | None = None
        if client is not None and client.consul_names is not None:
            self._dns = ConsulDnsPort(
                config, client.consul_names, client.unattributed, client.agent.host_ip
            )
        self.tasks: TaskListeners | None = None
        """The listeners in allocations' networks, once a client serves the API."""
        settings = ConsulSettings(
            node_name=config.name,
            datacenter=config.datacenter,
            address=split_host_port(advertised)[0],
            anonymous=anonymous_access(config),
            writes_only_locally=block.anonymous_access is None,
            http_port=block.http_port,
            dns_port=block.dns_port,
            writes_per_s=block.writes_per_second,
        )
        self._api = ConsulApi(
            caller=api.caller,
            local=api.local,
            guard=api.guard,
            audit=api.audit,
            settings=settings,
            config=ApiConfig(
                addresses=(),
                max_body_bytes=MAX_BODY_BYTES,
                max_connections_per_client=block.http_max_conns_per_client,
            ),
        )
        self._node = NodeListener(
            self._new_context(),
            public=block.bind_addresses,
            node_addresses=self._node_addresses,
            task_bridge=config.client.bridge_network_name,
        )

    async def start(self) -> None:
        """Open the node's ports. Raises ConfigError, unless the API is only on by default."""
        try:
            await self._node.start()
        except ConfigError as error:
            if self._is_required:
                raise
            report = log.info if self._is_dev else log.warning
            report("not serving the consul api", reason=error.message)
            if self._client is not None and not self._is_dev:
                self._client.withdraw_consul_api()
            return
        self._is_serving = True
        if self._dns is not None:
            self._dns.start()
        if self._agent is not None:
            self.tasks = TaskListeners(self._new_context, self._agent.credentials)

    async def run(self) -> None:
        """Follow the host's addresses until canceled."""
        if not self._is_serving:
            return
        # The node's address is known after the first fingerprint, which precedes the first task.
        for _ in range(_FINGERPRINT_POLLS):
            if self._agent is None or self._agent.host_ip():
                break
            await asyncio.sleep(0.05)
        async with asyncio.TaskGroup() as tasks:
            if self._dns is not None:
                tasks.create_task(self._dns.run(), name="consul-dns")
            if self._agent is not None:
                tasks.create_task(self._run_checks(self._agent), name="consul-checks")
            await self._node.run()

    async def _run_checks(self, agent: Agent) -> None:
        await agent.registration.registered.wait()
        checks = RegisteredChecks(
            self._api.caller, agent.credentials, agent.services.may_probe, SystemEntropy()
        )
        await checks.run()

    async def stop(self) -> None:
        """Close every listener."""
        if self._dns is not None:
            self._dns.stop()
        await asyncio.gather(
            *(listener.stop() for listener in (self._node, self.tasks) if listener is not None)
        )

    def _new_context(self) -> ConsulApi:
        """Return a context with its own rate limit."""
        rate = self._api.settings.writes_per_s
        writes = ClientLimit(burst=rate * 5, per_s=rate, what="writes") if rate else None
        return dataclasses.replace(self._api, writes=writes)

    def _node_addresses(self) -> list[str]:
        fingerprinted = "" if self._agent is None else self._agent.host_ip()
        return list(filter(is_ip, (self._api.settings.address, fingerprinted)))
