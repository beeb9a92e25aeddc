"""Report the failures of the proxy process and of the DNS resolver behind it, and kill the process if it hangs."""

from collections.abc import Callable

from nomadpy.agent.dependencies.base import Dependency, Reading
from nomadpy.agent.proxy.controller.client import ProxyClient, ProxyError
from nomadpy.agent.proxy.messages import Request, Status
from nomadpy.models.nodes.dependencies import NETWORKS, PROXY_PORTS

_TITLE = "the proxy and DNS process"


class ProxySupervision:
    """node_proxy.py starts the process again after it exits. is_needed: whether it should be running."""

    def __init__(self, client: ProxyClient, is_needed: Callable[[], bool]) -> None:
        self._client = client
        self._is_needed = is_needed
        self._status: Status | None = None

    def dependencies(self) -> list[Dependency]:
        """See HasDependencies."""
        process = Dependency(
            name="proxy",
            title=_TITLE,
            fix="The agent restarts it. See `journalctl -u nomadpy -g proxy` on the host, and `dmesg` for a lack of memory.",
            probe=self._probe_process,
            kill=self._client.kill,
            is_ours=True,
            scopes=(NETWORKS, PROXY_PORTS),
        )
        resolver = Dependency(
            name="resolver",
            title="the upstream DNS resolver",
            verb="going down",
            fix="Tasks cannot resolve names outside the cluster. Check the servers in the host's /etc/resolv.conf, or in the `dns.forward` option.",
            probe=self._probe_resolver,
            scopes=(NETWORKS,),
        )
        return [process, resolver]

    async def _probe_process(self) -> Reading:
        if not self._is_needed():
            self._status = None
            return Reading(exits=self._client.exits)
        try:
            self._status = await self._client.request(Request(op="status"))
        except ProxyError as error:
            is_hung = isinstance(error.__cause__, TimeoutError | BlockingIOError)
            problem = f"{_TITLE} is not {'responding' if is_hung else 'running'}"
            return Reading(problem=problem, is_hung=is_hung, exits=self._client.exits)
        return Reading(exits=self._client.exits)

    async def _probe_resolver(self) -> Reading:
        """The process watches the resolver, so its last status has the result."""
        if (status := self._status) is None:
            return Reading()
        problem = "the upstream DNS resolver is not responding" if status.is_resolver_down else ""
        return Reading(problem=problem, exits=status.resolver_outages)
