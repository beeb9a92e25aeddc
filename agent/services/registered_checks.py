"""Run the HTTP and TCP checks of services that were registered on this node through Consul's API.

A check may connect only where a job's check in the same namespace could. Response bodies never leave the node.
"""

import asyncio
from collections.abc import Callable

import msgspec

from nomadpy.agent.services.check_rules import CheckSpec
from nomadpy.agent.services.probes import Probes
from nomadpy.models import calls
from nomadpy.models.consul.catalog import CheckStatus, Probe
from nomadpy.models.consul.probes import NodeProbe, ProbeReport
from nomadpy.models.envelope import QueryOptions, longest_wait_s
from nomadpy.models.jobs.service import ServiceCheck
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import catalog
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.fair_slots import FairSlots

log = logs.get(__name__)

MAX_AT_ONCE = 100
WAIT_S = 300
_CALL_TIMEOUT_S = 15.0
_STATUSES: dict[str, CheckStatus] = {"success": "passing", "warning": "warning"}
_Key = tuple[str, str, Probe]


class RegisteredChecks:
    """Follows the servers' list of this node's checks, and keeps running them while the servers are unreachable."""

    def __init__(
        self,
        caller: Caller,
        credentials: Callable[[], tuple[str, str]],
        may_probe: Callable[[str, str, int], bool],
        entropy: Entropy,
    ) -> None:
        """credentials: the node's ID and secret. may_probe: whether a namespace may check an IP address and port."""
        self._caller = caller
        self._credentials = credentials
        self._may_probe = may_probe
        self._entropy = entropy
        self._probes = Probes()
        self._slots = FairSlots(MAX_AT_ONCE)
        self._recorded: dict[_Key, NodeProbe] = {}

    async def run(self) -> None:
        """Run checks until canceled. Start it once the node is registered."""
        running: dict[_Key, asyncio.Task[None]] = {}
        mark, backoff = "", Backoff(self._entropy, most_s=60.0)
        try:
            async with asyncio.TaskGroup() as tasks:
                while True:
                    try:
                        mark = await self._follow(mark)
                    except NomadError as error:
                        log.debug("failed to list registered checks", error=error.message)
                        await asyncio.sleep(backoff.next_s())
                        continue
                    backoff.reset()
                    for key in [key for key in running if key not in self._recorded]:
                        running.pop(key).cancel()
                    for key in [key for key in self._recorded if key not in running]:
                        running[key] = tasks.create_task(self._repeat(key), name="registered check")
                    await asyncio.sleep(0.5)
        finally:
            await self._probes.close()

    async def _follow(self, mark: str) -> str:
        node_id, secret_id = self._credentials()
        options = QueryOptions(min_index=1, wait_ns=WAIT_S * 1_000_000_000)
        request = calls.ProxyTableRequest(
            node_id=node_id, secret_id=secret_id, mark=mark, options=options
        )
        reply = await self._caller.call(
            catalog.NODE_PROBES, request, timeout_s=longest_wait_s(WAIT_S) + _CALL_TIMEOUT_S
        )
        self._recorded = {(row.namespace, row.check_id, row.probe): row for row in reply.probes}
        return reply.mark

    async def _repeat(self, key: _Key) -> None:
        namespace, _, probe = key
        while True:
            async with self._slots.slot(namespace):
                status, output = await self._check(namespace, probe)
            recorded = self._recorded[key]
            if (status, output) != (recorded.status, recorded.output):
                await self._report(msgspec.structs.replace(recorded, status=status, output=output))
            await asyncio.sleep(probe.interval_s * self._entropy.uniform(0.95, 1.05))

    async def _check(self, namespace: str, probe: Probe) -> tuple[CheckStatus, str]:
        if not self._may_probe(namespace, probe.address, probe.port):
            return "critical", (
                f'{probe.address}:{probe.port} does not belong to an allocation of namespace "{namespace}" on this node; '
                "ask the operator to allow it (service_checks.allow)"
            )
        definition = ServiceCheck(
            type="tcp" if probe.protocol == "tcp" else "http",
            protocol=probe.protocol,
            method=probe.method,
            path=probe.path,
            timeout=round(probe.timeout_s * 1e9),
            tls_skip_verify=probe.tls_skip_verify,
            tls_server_name=probe.tls_server_name,
        )
        spec = CheckSpec(
            id="",
            service="",
            alloc="",
            task="",
            address=probe.address,
            port=probe.port,
            provider="consul",
            definition=definition,
        )
        outcome = await self._probes.run(spec, None)
        status = _STATUSES.get(outcome.status, "critical")
        if outcome.code:
            return status, f"HTTP status {outcome.code}"
        return status, "connected" if status == "passing" else "no valid response"

    async def _report(self, result: NodeProbe) -> None:
        node_id, secret_id = self._credentials()
        request = ProbeReport(node_id=node_id, secret_id=secret_id, result=result)
        try:
            await self._caller.call(catalog.REPORT_PROBE, request, timeout_s=_CALL_TIMEOUT_S)
        except NomadError as error:
            log.warning("failed to report check status", check=result.check_id, error=error.message)
