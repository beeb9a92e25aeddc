"""NetworkPolicy.Exposure: query every host, and list what machines outside the cluster can reach."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.models.network.exposure import Exposure, HostPorts, HostPortsRequest, OpenPort
from nomadpy.models.network.overlay import PUBLIC_ATTRIBUTE
from nomadpy.models.nodes.node import Node
from nomadpy.rpc.authorization import granted
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import network_policy as methods
from nomadpy.runtime.errors import NomadError, UnsupportedError
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.networking.network.open_ports import OpenPorts
from nomadpy.state.tables.trust import is_revoked

TIMEOUT_S = 8.0
MAX_ROWS = 50_000
_CONCURRENCY = 128


class _Host(NamedTuple):
    name: str
    node: Node | None
    query: Callable[[], Awaitable[HostPorts]]


class Exposures:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._slots = asyncio.Semaphore(_CONCURRENCY)
        services.router.register(methods.EXPOSURE, self.exposure)

    async def exposure(self, context: CallContext, request: calls.Read) -> Answer:
        """List open ports by number (flags: node, a host's name). Jobs that the caller cannot read stay anonymous."""
        services, only = self._services, request.flags.get("node", "")
        if not request.options.allow_stale:
            await services.queries.consistent()
        hosts = [host for host in self._hosts() if only in ("", host.name)]
        problems = [] if hosts else [f"No host is named {only[:100]!r}"]
        async with asyncio.TaskGroup() as tasks:
            queries = [
                tasks.create_task(self._report(host, problems), name="ports") for host in hosts
            ]
        snapshot = services.core.snapshot()
        open_ports = OpenPorts(snapshot, services.keyring, services.core.settings.ingress_tags)
        rows: list[OpenPort] = []
        public = []
        for host, query in zip(hosts, queries, strict=True):
            if len(rows) > MAX_ROWS:
                problems.append(f"The list stops at {host.name}. Select one host with -node")
                break
            report = query.result()
            rows += (
                _visible(row, context) for row in open_ports.of_host(host.name, host.node, report)
            )
            if host.node and (
                PUBLIC_ATTRIBUTE in (host.node.attributes or {})
                or (report and report.has_public_address)
            ):
                public.append(host.name)
            await asyncio.sleep(0)
        exposure = Exposure(
            ports=sorted(dict.fromkeys(rows), key=lambda row: (row.port, row.reason, row.node)),
            problems=sorted(problems),
            public_nodes=sorted(public),
            trusted_sources=list(open_ports.access.trusted),
        )
        return written(exposure, snapshot.index)

    def _hosts(self) -> Iterator[_Host]:
        core, router, names = self._services.core, self._services.router, set()
        for node in core.snapshot().nodes():
            names.add(node.name)
            request = HostPortsRequest(node_id=node.id)
            yield _Host(node.name, node, partial(router.call, methods.NODE_PORTS, request))
        call = (methods.SERVER_PORTS, HostPortsRequest())
        if core.settings.name not in names:
            yield _Host(core.settings.name, None, partial(router.call, *call))
        for member in self._services.members.all():
            name = member.hello.name
            has_left = member.status == "left" or is_revoked(core.snapshot(), member.hello.id)
            if not has_left and name not in names and name != core.settings.name:
                yield _Host(name, None, partial(router.call_at, member.hello.rpc, *call))

    async def _report(self, host: _Host, problems: list[str]) -> HostPorts | None:
        try:
            async with asyncio.timeout(TIMEOUT_S), self._slots:
                report = await host.query()
        except UnsupportedError:
            problems.append(f"{host.name}: Its agent cannot list or close ports. Upgrade it")
        except (NomadError, TimeoutError) as error:
            cause = str(error) or "timed out"
            problems.append(f"{host.name}: Its agent did not report its ports ({cause})")
        else:
            problems += [f"{host.name}: {problem}" for problem in report.problems]
            return report
        return None


def _visible(row: OpenPort, context: CallContext) -> OpenPort:
    if not row.job or granted(("namespace:read-job",), context.principal.rights, row.namespace):
        return row
    return replace(
        row,
        namespace="",
        job="",
        reason="a job that this token cannot read",
        protection="unknown",
        warning="",
    )
