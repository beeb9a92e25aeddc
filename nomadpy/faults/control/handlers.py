"""Inject a temporary fault into this agent, if the caller is authorized and the configuration
allows it.
"""

import asyncio
import contextlib
import os
from collections.abc import Callable, Mapping
from typing import Protocol

import msgspec

from nomadpy.config.interfaces import host_network
from nomadpy.config.model import Config
from nomadpy.faults.control.active_faults import serve_board
from nomadpy.faults.control.launch import launch, remove_abandoned_rules
from nomadpy.faults.control.preflight import obstacle, this_agent
from nomadpy.faults.control.skewed_clock import SkewedClock
from nomadpy.faults.injector.instructions import BEGIN_S, Contact, Link, Order, lock_path
from nomadpy.faults.injector.iptables_rules import link_of
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls import FaultStart, Read
from nomadpy.models.calls.diagnostics import NodeFaultNotice, NodeFaultPolicy
from nomadpy.models.envelope import DEFAULT_NAMESPACE, Answer
from nomadpy.models.faults import KILL_TASK, KINDS, NODE_FAULTS_SETTING, FaultEffect, NodeFault
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.dispatch import CallContext, Dispatcher
from nomadpy.rpc.methods import faults
from nomadpy.rpc.tls_network import split_address
from nomadpy.runtime import logs
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import (
    InvalidRequestError,
    NomadError,
    NotFoundError,
    PermissionDeniedError,
)
from nomadpy.runtime.files.presence import exists
from nomadpy.runtime.units import SECOND
from nomadpy.server.applications.faults.amounts import check_duration, parse_amount
from nomadpy.server.server_routing import routed_to_server
lazy from nomadpy.agent.runner.task_runner import TaskNotRunningError
lazy from nomadpy.server.server import Server

log = logs.get(__name__)

_SERVER_TIMEOUT_S = 3.0


class Runner(Protocol):
    """The allocation runner interface that faults use."""

    alloc: Allocation

    @property
    def is_terminal(self) -> bool:
        """Whether all its tasks have ended."""
        ...

    async def signal(self, signal: str, task: str = "") -> None:
        """Send a signal to the running tasks."""
        ...


def job_target(job: str, namespace: str) -> str:
    """Return a job's name as it appears in `targets`."""
    return f"job/{job}" + ("" if namespace in ("", DEFAULT_NAMESPACE) else f"@{namespace}")


def refusal(config: Config, node: str, request: FaultStart, *, cluster_allows: bool = False) -> str:
    """Why a fault is not allowed here, or "". The host's configuration overrides the cluster's setting. Pure."""
    if config.chaos.enabled is None:
        if not cluster_allows:
            return (
                f"fault injection is disabled on {node}; run `nomadpy cluster set {NODE_FAULTS_SETTING}=true`, "
                "or set chaos { enabled = true } in its configuration"
            )
        if not config.chaos.targets:
            return ""
    elif not config.chaos.enabled:
        return (
            f"fault injection is disabled on {node}; set chaos {{ enabled = true }} in its "
            "configuration"
        )
    target = node if request.fault != KILL_TASK else job_target(request.job, request.namespace)
    if target not in config.chaos.targets:
        return f'{node} rejected the fault: "{target}" is not among the targets in its chaos block'
    return ""


class SelfFaults:
    """The handlers of one process."""

    def __init__(
        self,
        config: Config,
        runners: Callable[[], Mapping[str, Runner]],
        servers: Callable[[], list[str]],
        clock: SkewedClock,
        entropy: Entropy,
        caller: Caller | None = None,
    ) -> None:
        """runners: this node's allocation runners. servers: the RPC addresses of all servers."""
        self._config = config
        self._node = config.name
        self._data_dir = os.path.abspath(config.data_dir)
        self._runners = runners
        self._servers = servers
        self._clock = clock
        self._entropy = entropy
        self._caller = caller

    def serve_node(self, dispatcher: Dispatcher) -> None:
        """Register the handlers for this process's client."""
        dispatcher.register(faults.NODE_FAULT, self._begin)
        dispatcher.register(faults.NODE_CHECK, self._check)

    def serve_server(self, server: Server) -> None:
        """Register the handlers for this process's server, forwarding requests for other servers."""
        for method, handler in ((faults.FAULT, self._begin), (faults.CHECK, self._check)):
            server.router.register(method, routed_to_server(server, method, handler))
        serve_board(server)

    def remove_leftovers(self) -> None:
        """At startup, clean up after a fault whose process was killed along with the previous agent."""
        if exists(lock_path(self._data_dir, "network")):
            with contextlib.suppress(InvalidRequestError):
                remove_abandoned_rules(self._data_dir, self._link())

    async def _check(self, _: CallContext, request: FaultStart) -> Answer:
        fault = await self._allowed(request)
        if request.fault != KILL_TASK:
            self._order(fault)
        return Answer(body=msgspec.json.encode(fault))

    async def _begin(self, _: CallContext, request: FaultStart) -> Answer:
        fault = await self._allowed(request)
        if request.fault == KILL_TASK:
            await self._kill_task(request)
            effect = FaultEffect(count=1, unit=KINDS[KILL_TASK].unit)
            fault = msgspec.structs.replace(fault, ended=True, effect=effect)
        else:
            fault = msgspec.structs.replace(
                fault, id=self._entropy.uuid(), remaining=fault.duration
            )
            order = self._order(fault)
            await self._announce(fault, request.token)
            try:
                await asyncio.to_thread(launch, order, self._clock)
            except InvalidRequestError:
                # Shorten the announcement, so that it does not hide a real failure for minutes.
                with contextlib.suppress(NomadError):
                    await self._announce(
                        msgspec.structs.replace(fault, duration=SECOND), request.token
                    )
                raise
        log.warning(
            "fault requested",
            fault=fault.fault,
            id=fault.id,
            amount=fault.amount,
            job=request.job,
        )
        return Answer(body=msgspec.json.encode(fault))

    async def _allowed(self, request: FaultStart) -> NodeFault:
        if request.fault not in KINDS:
            raise InvalidRequestError(
                f'unknown fault "{request.fault[:80]}": use one of {", ".join(KINDS)}'
            )
        cluster_allows = self._config.chaos.enabled is None and (await self._policy()).is_enabled
        if reason := refusal(self._config, self._node, request, cluster_allows=cluster_allows):
            raise PermissionDeniedError(f"Permission denied: {reason}")
        parse_amount(request.fault, request.amount)
        return NodeFault(
            node=self._node, fault=request.fault, amount=request.amount, duration=request.duration
        )

    async def _policy(self) -> NodeFaultPolicy:
        if self._caller is not None:
            return await self._caller.call(faults.NODE_POLICY, Read(), timeout_s=_SERVER_TIMEOUT_S)
        return NodeFaultPolicy()

    async def _announce(self, fault: NodeFault, token: str) -> None:
        """Hold back alerts and volume failover. Without a leader, the fault starts only if no data is at stake."""
        if self._caller is None:
            return
        notice = NodeFaultNotice(fault=fault, token=token)
        try:
            await self._caller.call(faults.ANNOUNCE, notice, timeout_s=_SERVER_TIMEOUT_S)
        except NomadError as error:
            policy = NodeFaultPolicy()
            # A node that reaches no server is already lost to them.
            with contextlib.suppress(NomadError):
                policy = await self._policy()
            if policy.has_failover:
                raise InvalidRequestError(
                    f"{fault.fault} could trigger a volume failover, because the servers did not record it "
                    f"({error.message}); try again when the cluster has a leader"
                ) from error
            log.warning("failed to announce a fault, so it may raise alerts", error=error.message)

    async def _kill_task(self, request: FaultStart) -> None:
        target = request.job, request.namespace or DEFAULT_NAMESPACE
        # Random IDs shuffle the replicas.
        for runner in sorted(self._runners().values(), key=lambda _: self._entropy.uuid()):
            if (runner.alloc.job_id, runner.alloc.namespace) == target and not runner.is_terminal:
                with contextlib.suppress(TaskNotRunningError):
                    await runner.signal("SIGKILL")
                    return
        raise NotFoundError(f"no allocation of {request.job} is running on {self._node}")

    def _order(self, fault: NodeFault) -> Order:
        """Raises InvalidRequestError if this node cannot inject the fault."""
        check_duration(fault.duration)
        config, tls = self._config, self._config.tls
        files = [tls.ca_file, tls.cert_file, tls.key_file] if tls.rpc else []
        order = Order(
            fault=fault,
            amount=parse_amount(fault.fault, fault.amount),
            begin_by=self._clock.monotonic() + BEGIN_S,
            data_dir=self._data_dir,
            agent=this_agent(config),
            contact=Contact(servers=self._servers(), region=config.region, tls_files=files),
            link=self._link() if KINDS[fault.fault].family == "network" else Link(),
        )
        if reason := obstacle(config, order):
            raise InvalidRequestError(reason)
        return order

    def _link(self) -> Link:
        host = host_network(self._config)
        addresses = [
            split_address(address)[0] for address in (host.advertise("rpc"), *host.listen("rpc"))
        ]
        return link_of(addresses, self._config.ports.http, host.interfaces)
