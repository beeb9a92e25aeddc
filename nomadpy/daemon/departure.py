"""Prepare for the agent's exit: drain a client that leaves, and hand over the roles and tasks of a host that shuts down.

The agent stays up until its tasks have exited, because they may need its APIs to release a lock. If it is not running,
the unit in systemd.py stops the tasks instead.
"""

import asyncio
from collections.abc import Awaitable
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

from nomadpy.agent.drivers import shutdown
from nomadpy.agent.node.leaving import drain_before_exit
from nomadpy.daemon import systemd
from nomadpy.models.cluster.alerts import RebootReport
from nomadpy.models.nodes.node import DrainSpec
from nomadpy.rpc.methods.alerts import NODE_REBOOT, SERVER_REBOOT
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError

if TYPE_CHECKING:
    from nomadpy.agent.agent import Agent
    from nomadpy.agent.ingress.controller import IngressController
    from nomadpy.daemon.process import Node

log = logs.get(__name__)

_STEP_S = 5.0
"""The other hosts may be shutting down too, so no step waits long for them."""
_REQUESTS_S = 120.0
_STOP_LIMIT_US = 15 * 60 * 10**6


async def depart(
    node: Node, notifier: systemd.Notifier, *, leaves: bool = False, is_service: bool = True
) -> None:
    """leaves: the signal is one on which the agent leaves the cluster. is_service: systemd knows why it was sent."""
    jobs = await asyncio.to_thread(systemd.queued_jobs) if is_service else ""
    kind, agent = systemd.shutdown_kind(jobs), node.agent
    if not kind and agent is not None and systemd.is_restarting(jobs, systemd.own_service()):
        await _attempt("announcement", _report(node, is_back=False, keeps_tasks=True))
        return
    drain = node.config.client.drain_on_shutdown if leaves else None
    is_drained = False
    if agent is not None and drain is not None:
        notifier.send(f"EXTEND_TIMEOUT_USEC={max(drain.deadline, 0) // 1000 + _STOP_LIMIT_US}")
        deadline = -1 if drain.force else drain.deadline
        spec = DrainSpec(deadline=deadline, ignore_system_jobs=drain.ignore_system_jobs)
        is_drained = await drain_before_exit(agent, spec, stops_host=bool(kind))
    if kind:
        await _hand_over(node, notifier, kind)
    if agent is not None and is_drained:
        await _attempt("leave", agent.registration.leave())


async def _hand_over(node: Node, notifier: systemd.Notifier, kind: str) -> None:
    log.info("the host is shutting down; handing over its work", kind=kind)
    notifier.send(f"EXTEND_TIMEOUT_USEC={_STOP_LIMIT_US}")
    async with asyncio.TaskGroup() as group:
        if node.proxy is not None and node.proxy.ingress is not None:
            group.create_task(_close_ingress(node.proxy.ingress), name="depart")
        if kind == "reboot":
            await _attempt("announcement", _report(node, is_back=False))
        if node.server and node.server.raft.is_leader and len(node.server.configuration()) > 1:
            await _attempt("leadership", node.server.raft.transfer_leadership(None))
    if node.agent is not None:
        await stop_tasks(node.agent)


async def _close_ingress(ingress: IngressController) -> None:
    await _attempt("floating IP", ingress.depart())
    await _attempt("requests in progress", ingress.close(), timeout_s=_REQUESTS_S)


async def stop_tasks(agent: Agent) -> None:
    """Take the tasks out of service, and stop them in a way that lets the next agent start them again."""
    by_delay = await agent.withdraw()
    loop = asyncio.get_running_loop()
    pool = ThreadPoolExecutor(len(by_delay) or 1)

    async def stop(delay_s: int, alloc_ids: list[str]) -> int:
        await asyncio.sleep(delay_s)
        directory = agent.config.alloc_dir
        return await loop.run_in_executor(pool, shutdown.stop_tasks, directory, alloc_ids)

    try:
        async with asyncio.TaskGroup() as group:
            stops = [
                group.create_task(stop(*entry), name="stop-tasks") for entry in by_delay.items()
            ]
    finally:
        pool.shutdown(wait=False)
    log.info("tasks stopped for the shutdown", count=sum(task.result() for task in stops))


async def report_return(node: Node) -> None:
    """End the grace period of an announced restart, so that a later failure is reported on time."""
    if node.agent is not None:
        await node.agent.registration.registered.wait()
    while True:
        await asyncio.sleep(_STEP_S)
        try:
            await _report(node, is_back=True)
        except NomadError as error:
            log.debug("failed to report the host's return", error=error.message)
        else:
            return


async def _report(node: Node, *, is_back: bool, keeps_tasks: bool = False) -> None:
    if node.server is not None:
        report = RebootReport(
            server_name=node.config.name, is_back=is_back, keeps_tasks=keeps_tasks
        )
        await node.server.server.call(SERVER_REBOOT, report, timeout_s=_STEP_S)
    elif node.agent is not None:
        node_id, secret = node.agent.credentials()
        report = RebootReport(
            node_id=node_id, secret_id=secret, is_back=is_back, keeps_tasks=keeps_tasks
        )
        await node.agent.caller.call(NODE_REBOOT, report, timeout_s=_STEP_S)


async def _attempt(step: str, work: Awaitable[None], *, timeout_s: float = _STEP_S) -> None:
    try:
        async with asyncio.timeout(timeout_s):
            await work
    except (NomadError, TimeoutError) as error:
        log.warning("a handover step failed", step=step, error=str(error) or "timed out")
