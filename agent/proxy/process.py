"""The proxy process (`python -I process.py DIRECTORY`), one per node.

It keeps serving its last table while the agent or the servers are down. When the code changes, a new process takes
over the listening sockets, and the old one exits after its last connection closes. It exits immediately if the
agent's directory is removed.
"""

import asyncio
import gc
import os
import resource
import signal
import socket
import sys
from collections.abc import Callable

if __name__ == "__main__":
    # Isolated mode has no path to our packages.
    sys.path.insert(0, os.path.abspath(__file__).rsplit("/nomadpy/agent/", 1)[0])

import msgspec

from nomadpy.agent.dns.serving import NameServer
from nomadpy.agent.dns.settings import PORT
from nomadpy.agent.proxy import control
from nomadpy.agent.proxy.datagrams import Datagrams
from nomadpy.agent.proxy.exposed import ExposedPaths
from nomadpy.agent.proxy.host_routing import WebPort
from nomadpy.agent.proxy.listening import Listening
from nomadpy.agent.proxy.lookups import may_find
from nomadpy.agent.proxy.messages import ListenerError, Request, Status, code_version
from nomadpy.agent.proxy.peers import Peers
from nomadpy.agent.proxy.relay import mark_finishing, unfinished_requests
from nomadpy.agent.proxy.services import Service, Surroundings, dial_inside
from nomadpy.agent.proxy.sockets.dead_peers import close_dead_relays
from nomadpy.agent.proxy.sockets.transparent import original_address, virtual_addresses
from nomadpy.agent.proxy.stats import ServiceFigures, ServiceStats
from nomadpy.agent.proxy.table import (
    EXPOSED,
    VIRTUAL,
    WEB,
    Listener,
    Resident,
    ServiceKey,
    Table,
    caller_at,
    completed,
    key_of,
    listeners,
    name_listeners,
    relays,
    service_named,
    split,
)
from nomadpy.models.nodes.proxy import ProxiedService
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.event_loop.relay_selector import RelaySelector, make_loop

LOOK_S = 1.0
"""How often to check that the directory still exists and to retry ports that were in use."""
MAX_PAST = 1000
"""How many removed services keep their counters."""
IDLE_S = 30.0
"""How long the process stays up with no services. The agent restarts it when needed."""


class ProxyProcess:
    """The components of the proxy process."""

    def __init__(self, selector: RelaySelector, directory: str, tasks: asyncio.TaskGroup) -> None:
        """tasks: runs connections through other proxies, which are canceled when the process exits."""
        self._directory = directory
        self._version = code_version()
        self._table = Table()
        self._alarms = 0
        self._alarmed = asyncio.Event()
        self._surroundings = Surroundings(selector, tasks, self._alarm)
        self._services: dict[ServiceKey, Service] = {}
        self._past: dict[ServiceKey, ServiceStats] = {}
        self._listening = Listening(self._surroundings.loop, self._accept, self._datagrams)
        self._names = NameServer(tasks)
        self._name_listening = Listening(
            self._surroundings.loop,
            lambda _key, client, listener, _address: self._names.accept(client, listener.inside),
            lambda sock, _key, listener: self._names.datagrams(sock, listener.inside),
        )
        self._web = WebPort(self._surroundings, self._service_for_host, self._may_name)
        self._exposed = ExposedPaths(tasks, dial_inside)
        self._virtual: dict[str, dict[str, str]] = {}
        self._peers = Peers(
            selector,
            tasks,
            self._surroundings.certificates,
            lambda: self._surroundings.residents,
            lambda key: self._services[key].spec if key in self._services else None,
            dial_inside,
        )
        self._finished = asyncio.Event()
        self._handed_over = False

    async def run(self) -> None:
        """Serve until there is nothing left to do."""
        before = await self._predecessor()
        async with asyncio.TaskGroup() as group:
            requests = control.Control(self._handle, self._cancel_handover)
            serving = group.create_task(requests.serve(), name="control")
            if before is not None:
                await self._follow(before)
            checker = group.create_task(self._periodic_check(), name="look")
            reaping = group.create_task(close_dead_relays(), name="dead peers")
            await self._finished.wait()
            reaping.cancel()
            serving.cancel()
            checker.cancel()

    async def _predecessor(self) -> Table | None:
        handover = await control.take_over()
        if handover is None:
            return None
        status, sockets = handover
        self._alarms = status.alarms
        for service in status.services:
            self._past[service.namespace, service.name] = _totals(service)
        table = status.table or Table()
        # Do this before reading the sockets, because a queued connection needs its service.
        self._define(table)
        handed = dict(zip(status.listeners, sockets, strict=True))
        names = name_listeners(table)
        dns_sockets = {
            listener: handed.pop(listener) for listener in list(handed) if listener in names
        }
        self._listening.adopt(handed, wanted=split(table)[0])
        self._name_listening.adopt(dns_sockets, wanted=names)
        return table

    # -- requests ---------------------------------------------------------------------------------

    async def _handle(self, request: Request) -> control.Answer:
        if request.op == "table" and request.table is not None:
            await self._follow(completed(request.table, self._table))
        elif request.op == "hand_over":
            return self._hand_over()
        elif request.op == "in_progress":
            return self._in_progress(), []
        elif request.op == "stop":
            self._surroundings.loop.call_later(0.1, self._finished.set)
        elif request.op == "status" and request.wait_s and request.alarms == self._alarms:
            await wait_at_most(self._alarmed, request.wait_s)
        return self._status(), []

    def _status(self) -> Status:
        return Status(
            version=self._version,
            pid=os.getpid(),
            alarms=self._alarms,
            is_resolver_down=self._names.resolver.is_down,
            resolver_outages=self._names.resolver.outages,
            services=[
                ServiceFigures(
                    namespace=key[0], name=key[1], **msgspec.structs.asdict(service.stats)
                )
                for key, service in self._services.items()
                if key[0]  # A relayed port is not a service.
            ],
            problems=[
                ListenerError(listener=listener, reason=reason)
                for listener, reason in self._listening.problems.items()
            ]
            + [
                ListenerError(listener=listener, reason="the agent is already using this port")
                for listener in split(self._table)[1]
            ]
            + [
                ListenerError(listener=listener, reason=self._peers.problem)
                for listener in [self._table.peers]
                if listener is not None and self._peers.problem
            ],
            names_at=[
                listener.address
                for listener in self._name_listening.open()
                if (listener.protocol, listener.port) == ("udp", PORT)
            ],
            names_inside=[
                listener.inside
                for listener in self._name_listening.open()
                if listener.inside and listener.protocol == "udp"
            ],
            name_errors=[
                ListenerError(listener=listener, reason=reason)
                for listener, reason in self._name_listening.problems.items()
            ],
        )

    def _in_progress(self) -> Status:
        return Status(
            version=self._version,
            pid=os.getpid(),
            unfinished=unfinished_requests(),
            routed=sorted(_alloc_ids(self._table)),
        )

    def _hand_over(self) -> control.Answer:
        status = self._status()
        handed = {**self._listening.hand_over(), **self._name_listening.hand_over()}
        self._peers.close()
        self._handed_over = True
        full_status = msgspec.structs.replace(status, table=self._table, listeners=list(handed))
        return full_status, list(handed.values())

    def _cancel_handover(self) -> None:
        """Resume serving, because the new process died before taking over the sockets."""
        self._handed_over = False
        self._listening.resume()
        self._name_listening.resume()

    # -- following the table ----------------------------------------------------------------------

    async def _follow(self, table: Table) -> None:
        if not self._handed_over:
            self._define(table)
            for listening in (self._name_listening, self._listening):
                listening.confine(table.gateways, table.interfaces)
            # First, because a service may have taken its port.
            self._name_listening.follow(name_listeners(table))
            self._listening.follow(split(table)[0])
            self._peers.follow(table.peers)

    def _define(self, table: Table) -> None:
        if removed_allocs := _alloc_ids(self._table) - _alloc_ids(table):
            mark_finishing(removed_allocs)
        self._table = table
        self._surroundings.residents = {resident.alloc_id: resident for resident in table.residents}
        self._virtual = {
            namespace: {
                at: name for name, at in virtual_addresses(table.services, namespace).items()
            }
            for namespace in {
                resident.namespace for resident in table.residents if resident.transparent
            }
        }
        self._surroundings.preserving = table.preserving
        self._surroundings.identities = table.identities
        self._web.certificate = table.web_certificate
        self._web.reject_plain_http = table.reject_plain_http
        self._web.table = table
        if table.dns is not None:
            self._names.follow(table, table.dns)
        self._surroundings.certificates.keep(self._surroundings.residents)
        desired = {key_of(spec): spec for spec in (*table.services, *relays(table).values())}
        for key in listeners(table).values():
            if key not in (WEB, VIRTUAL, EXPOSED):
                # For an upstream that is not registered yet.
                missing = ProxiedService(namespace=key[0], name=key[1], meshed=True)
                desired.setdefault(key, missing)
        for key in [key for key in self._services if key not in desired]:
            removed = self._services.pop(key)
            removed.give_up()
            # Its connections continue, and the service may return.
            self._past[key] = removed.stats
        quiet = [key for key, stats in self._past.items() if not stats.open]
        for key in quiet[: max(len(self._past) - MAX_PAST, 0)]:
            del self._past[key]
        for key, spec in desired.items():
            if key in self._services:
                self._services[key].replace(spec)
            else:
                stats = self._past.pop(key, None) or ServiceStats()
                self._services[key] = Service(spec, stats, self._surroundings)

    def _accept(
        self, key: ServiceKey, client: socket.socket, listener: Listener, address: str
    ) -> None:
        caller = caller_at(self._table.residents, listener, address)
        if key == WEB and listener.protocol == "unix":
            self._web.accept_from_haproxy(
                client, lambda source: caller_at(self._table.residents, listener, source)
            )
        elif key == WEB:
            self._web.accept(client, caller)
        elif key == EXPOSED:
            self._exposed.accept(client, caller, listener.port)
            self._surroundings.selector.attend()
        elif key == VIRTUAL:
            self._accept_virtual(client, caller)
        elif listener.inside and not may_find(self._table, caller, self._services[key].spec):
            self._services[key].deny(client, caller, "the service is in another namespace")
        else:
            self._services[key].accept(client, caller)

    def _accept_virtual(self, client: socket.socket, caller: Resident | None) -> None:
        namespace = caller.namespace if caller is not None else ""
        name = self._virtual.get(namespace, {}).get(original_address(client))
        if name is None:
            client.close()
        else:
            self._services[namespace, name].accept(client, caller)

    def _may_name(self, service: Service, caller: Resident | None) -> bool:
        return service.spec.publish or may_find(self._table, caller, service.spec)

    def _datagrams(
        self, sock: socket.socket, key: Callable[[], ServiceKey], _listener: Listener
    ) -> Datagrams:
        return Datagrams(sock, lambda: self._services[key()], self._surroundings.selector)

    def _service_for_host(self, name: str, address: str) -> Service | None:
        key = service_named(self._table, name, address)
        return None if key is None else self._services[key]

    def _alarm(self) -> None:
        self._alarms += 1
        self._alarmed.set()
        self._alarmed = asyncio.Event()
        self._surroundings.selector.attend()

    async def _periodic_check(self) -> None:
        """Exit if the directory is removed, or once the last connection closes after a handover."""
        idle_s = 0.0
        while True:
            await asyncio.sleep(LOOK_S)
            if not _is_current_directory(self._directory):
                self._finished.set()
            elif self._handed_over:
                if not self._busy():
                    self._finished.set()
            elif self._listening.problems or self._name_listening.problems or self._peers.problem:
                await self._follow(self._table)
            needed = self._table.services or self._table.relayed or self._table.dns is not None
            idle_s = 0.0 if needed or self._busy() else idle_s + LOOK_S
            if idle_s > IDLE_S:
                self._finished.set()

    def _busy(self) -> bool:
        all_stats = [*(service.stats for service in self._services.values()), *self._past.values()]
        return self._peers.open > 0 or any(stats.open or stats.waiting for stats in all_stats)


def _alloc_ids(table: Table) -> set[str]:
    return {instance.alloc_id for service in table.services for instance in service.instances}


def _totals(previous: ServiceFigures) -> ServiceStats:
    """Return the previous process's counters, without its open connections."""
    kept = {name: getattr(previous, name) for name in ServiceStats.__struct_fields__}
    return ServiceStats(**{**kept, "open": 0, "waiting": 0})


def _is_current_directory(directory: str) -> bool:
    """Whether the directory is still the one that the process serves."""
    try:
        return os.path.samestat(os.stat(directory), os.stat("."))
    except OSError:
        return False


def main(directory: str) -> None:
    """Run the proxy in an agent's proxy directory."""
    os.chdir(directory)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    # Existing objects are long-lived, and connections create no reference cycles.
    gc.freeze()
    loop, selector = make_loop(SystemClock().monotonic)
    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        runner.run(_run(selector, directory))


async def _run(selector: RelaySelector, directory: str) -> None:
    async with asyncio.TaskGroup() as tasks:
        serving = tasks.create_task(_serve(selector, directory, tasks), name="serve")
        await serving
        # Connections through other proxies can last forever, but the process must exit.
        os._exit(0)


async def _serve(selector: RelaySelector, directory: str, tasks: asyncio.TaskGroup) -> None:
    await ProxyProcess(selector, directory, tasks).run()


if __name__ == "__main__":
    if os.fork():
        # The proxy outlives the agent, so it must not be the agent's child.
        os._exit(0)
    main(os.path.abspath(sys.argv[1]))
