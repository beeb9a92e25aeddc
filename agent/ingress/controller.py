"""Keep HAProxy in step with the route table, and run it only while there are routes or host names."""

import asyncio
import contextlib
import errno
import re
import socket
from collections.abc import Callable, Collection
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, NoReturn

import msgspec

from nomadpy.agent.ingress import boot, in_progress
from nomadpy.agent.ingress.backend_tls import with_usable_cas
from nomadpy.agent.ingress.backends import BUILTIN, unprotected_backends
from nomadpy.agent.ingress.certificates import Certificates
from nomadpy.agent.ingress.configuration import Configuration, Place, Site, configuration
from nomadpy.agent.ingress.haproxy import SOCKETS, STOP_S, Haproxy, Program, find_program
from nomadpy.agent.ingress.requests.access_log import AccessLog
from nomadpy.agent.ingress.runtime_api import HaproxyError, NotRunningError, Worker
from nomadpy.agent.ingress.settings import KEEPALIVED_CONFIG, OFF, IngressSettings
from nomadpy.agent.proxy.table import ANYWHERE, ServiceKey, Table, key_of
from nomadpy.models.network.certificates import Bundle, ChallengeRequest, ChallengeStatus
from nomadpy.models.network.ingress import (
    EXCLUDED_ATTRIBUTE,
    FLOATING_ATTRIBUTE,
    HAPROXY_ATTRIBUTE,
    PROBLEMS_ATTRIBUTE,
    FloatingPeer,
    Route,
)
from nomadpy.models.network.requests import InstanceRequests
from nomadpy.models.nodes.proxy import ProxiedService
from nomadpy.models.stacks.calls import InstanceProbe, PageStatuses, UrlProbe, UrlStatuses
from nomadpy.pki.pem import plain_pem
from nomadpy.runtime import logs
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.error_text import without_errno
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.event_loop.ticks import until_tick_s
from nomadpy.runtime.files.presence import exists
from nomadpy.runtime.programs import replaced_files

if TYPE_CHECKING:
    from nomadpy.agent.ingress.floating_ip import FloatingIp

log = logs.get(__name__)

CHECK_S = 1.0
"""How often a running HAProxy is checked."""
_CHECKS_PER_RECONCILE = 30
SEARCH_S = 30.0
"""How often to look for HAProxy while it is not installed, and for updates to it afterward."""
RETRY_S = 5.0
"""The delay before a rejected configuration is tried again."""
BOOT_S = 30.0
"""How long the ports stay closed after a boot. Then HAProxy starts with its last configuration, even without the servers."""
_BOOT_POLL_S = 0.25
RELEASE_S, _POLL_S = 2.0, 0.02


class _DesiredState(NamedTuple):
    """proxy: the built-in proxy's settings and addresses."""

    routes: list[Route]
    named: list[ProxiedService]
    proxy: Table


class IngressController:
    """Manages HAProxy from within the agent. `haproxy.api` has its statistics."""

    def __init__(
        self,
        haproxy: Haproxy,
        certificates: Certificates,
        settings: IngressSettings,
        *,
        publish: Callable[[dict[str, str]], None],
        end_with_agent: bool = False,
        node_address: Callable[[], str] = str,
    ) -> None:
        """publish: called with the node's attributes. end_with_agent: stop HAProxy when `run` exits."""
        self.haproxy = haproxy
        # HAProxy takes the log's times from the system clock.
        self.access_log = AccessLog(haproxy, SystemClock(), is_enabled=settings.access_log)
        self._certificates = certificates
        self._settings = settings
        self._publish = publish
        self._end_with_agent = end_with_agent
        self._program: Program | None = None
        self._unusable = ""
        self._searched = asyncio.Event()
        self._changed = asyncio.Event()
        self._desired: _DesiredState | None = None
        self._built: tuple[Site, Configuration] | None = None
        self._installed = ""
        self._synced: tuple[Worker, str] | None = None
        self._outdated: Worker | None = None
        """The last worker whose program or libraries were updated."""
        self._rejected: tuple[str, float, str] = ("", 0.0, "")
        self._loaded: list[Route] = []
        self._served = Site()
        self._get_only_urls: set[str] = set()
        self._withheld: set[str] = set()
        """The backends that get no requests, because HAProxy failed to load their access rules."""
        self._problems: list[str] = []
        self.reaches_cluster = True
        """False while a route's instances are all on a network that this node has not joined."""
        self._reconciling = asyncio.Lock()
        self._is_closed = False
        self._is_drained = False
        self._is_excluded = False
        self._floating: FloatingIp | None = None
        if settings.floating_ip or exists(haproxy.directory / KEEPALIVED_CONFIG):
            from nomadpy.agent.ingress import floating_ip

            self._floating = floating_ip.FloatingIp(
                haproxy, settings, node_address, self._changed.set
            )

    def set_role(
        self, peers: list[FloatingPeer], *, is_drained: bool, is_excluded: bool = False
    ) -> None:
        """Record whether this node should get traffic, and which nodes share floating IPs."""
        if (is_drained, is_excluded) != (self._is_drained, self._is_excluded):
            self._is_drained, self._is_excluded = is_drained, is_excluded
            self._changed.set()
        if self._floating is not None:
            self._floating.peers, self._floating.is_drained = peers, is_drained

    async def challenge_status(self, _: object, request: ChallengeRequest) -> ChallengeStatus:
        """Report whether the running HAProxy answers a host name's ACME challenges."""
        for problem in self._problems:
            if (
                problem.startswith("cannot listen")
                and f" port {self._settings.http_port}:" in problem
            ):
                return ChallengeStatus(problem=problem)
        site, host = self._served, request.host_name
        prefixes = (prefix for route in site.routes for prefix in route.prefixes)
        return ChallengeStatus(
            is_ready=site.bundles.thumbprint == request.thumbprint
            and host in site.bundles.challenge_hosts
            and any(prefix.startswith(f"{host}/") for prefix in prefixes)
        )

    async def probe(self, _: object, request: UrlProbe) -> UrlStatuses:
        """Request URLs from the running HAProxy."""
        from nomadpy.agent.ingress.url_probes import probe_urls

        return await probe_urls(lambda: self._served, request, self._get_only_urls)

    async def probe_instance(self, _: object, request: InstanceProbe) -> PageStatuses:
        """Request pages from one of this node's instances."""
        from nomadpy.agent.ingress.url_probes import probe_pages

        return await probe_pages(request)

    async def requests_in_progress(self, alloc_ids: Collection[str]) -> dict[str, InstanceRequests]:
        """See NodeInProgress. Raises HaproxyError."""
        try:
            workers = await self.haproxy.workers.run(*in_progress.COMMANDS)
        except NotRunningError:
            workers = await self.haproxy.workers.run_on_replaced(*in_progress.COMMANDS)
        return await asyncio.to_thread(in_progress.count_requests, workers, alloc_ids)

    async def depart(self) -> None:
        """Pass on the floating IP, because the host is shutting down."""
        if self._floating is not None:
            await self._floating.depart()

    async def close(self) -> None:
        """Refuse new connections and finish the requests in progress, because the host is shutting down. Raises HaproxyError."""
        async with self._reconciling:
            self._is_closed = True
        if self.haproxy.is_configured:
            await boot.finish_requests(self.haproxy)

    async def take(self, routes: list[Route], table: Table) -> Table:
        """Serve these routes and the table's host names. Returns the table that the built-in proxy needs for that."""
        await self._searched.wait()
        named_services = [
            ProxiedService(
                namespace=service.namespace,
                name=service.name,
                host_names=service.host_names,
                publish=service.publish,
            )
            for service in table.services
            if service.host_names
        ]
        settings = Table(
            addresses=table.addresses,
            kept=table.kept,
            web_port=table.web_port,
            web_certificate=table.web_certificate,
            reject_plain_http=table.reject_plain_http,
        )
        desired = _DesiredState(routes, named_services, settings)
        if desired != self._desired:
            self._desired = desired
            self._changed.set()
        if self._program is None:
            await self._until_stopped()
        if self._program is None or not (routes or named_services):
            return table
        with contextlib.suppress(OSError):
            # `_apply` reports the error.
            await asyncio.to_thread(self.haproxy.create_directories)
        return msgspec.structs.replace(
            table,
            haproxy_sockets=str(self.haproxy.directory / SOCKETS),
            routed=_may_wait(routes, table),
        )

    async def run(self) -> None:
        """Supervise HAProxy forever."""
        if self._floating is not None:
            self._report([])  # The node's first registration must include its floating IP.
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._search(), name="ingress-search")
                if self._floating is not None:
                    election = self._floating.run(end_with_agent=self._end_with_agent)
                    group.create_task(election, name="floating-ip")
                await self._supervise(group)
        finally:
            if self._end_with_agent and self.haproxy.is_configured:
                try:
                    await self.haproxy.stop(gracefully=False)
                except (HaproxyError, OSError) as error:
                    log.warning("failed to stop HAProxy", error=str(error))

    async def _until_stopped(self) -> None:
        """Wait for an earlier agent's HAProxy to release the port, which the built-in proxy tries only once per table."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(STOP_S):
                while self.haproxy.is_configured:  # noqa: ASYNC110
                    await asyncio.sleep(0.02)

    async def _search(self) -> None:
        while self._settings.program != OFF:
            try:
                self._program = await asyncio.to_thread(find_program, self._settings.program)
            except HaproxyError as error:
                self._unusable = error.message
            self._searched.set()
            self._changed.set()
            if self._program is not None:
                await self._follow_updates(self._program.path)
            await asyncio.sleep(SEARCH_S)
        self._searched.set()

    async def _follow_updates(self, path: str) -> NoReturn:
        """Request a reload after a package update, which restarts only the package's own service."""
        while True:
            await asyncio.sleep(until_tick_s(SEARCH_S))
            worker = self._synced and self._synced[0]
            if worker and (files := await asyncio.to_thread(replaced_files, worker.pid)):
                log.info("HAProxy was updated", files=files)
                # If the new program is unusable, the reload reports that, and the old one keeps serving.
                with contextlib.suppress(HaproxyError):
                    self._program = await asyncio.to_thread(find_program, path)
                self._outdated, self._built = worker, None
                self._changed.set()

    async def _supervise(self, group: asyncio.TaskGroup) -> NoReturn:
        await self._searched.wait()
        with contextlib.suppress(HaproxyError, TimeoutError):
            await self._until_it_can_serve()
        follower: asyncio.Task[NoReturn] | None = None
        while True:
            self._changed.clear()
            has_routes = bool(self._program and self._desired and self._desired.routes)
            if has_routes and follower is None:
                follower = group.create_task(
                    self._certificates.follow(self._changed.set), name="ingress-certificates"
                )
            elif follower is not None and not has_routes:
                follower.cancel()
                follower = None
            problems: list[str] = []
            try:
                async with self._reconciling:
                    if not self._is_closed:
                        await self._reconcile(problems)
            except HaproxyError as error:
                problems.append(error.message.replace(": ", "\n", 1))
            except OSError as error:
                problems.append(without_errno(error))
            self._report(problems)
            busy = self._program is not None and (problems or self.haproxy.is_configured)
            for _ in range(_CHECKS_PER_RECONCILE):
                await wait_at_most(self._changed, until_tick_s(CHECK_S) if busy else SEARCH_S)
                if self._changed.is_set() or problems or not busy or not await self._is_steady():
                    break

    async def _until_it_can_serve(self) -> None:
        """After a boot, wait for the current instances and for the network that leads to them. Raises TimeoutError."""
        haproxy = self.haproxy
        if not (self._program and haproxy.is_configured) or await haproxy.api.worker():
            return
        async with asyncio.timeout(BOOT_S):
            while True:
                desired = self._desired if self.reaches_cluster else None
                if desired and await boot.reaches_instances(desired.routes):
                    return
                await asyncio.sleep(_BOOT_POLL_S)

    async def _is_steady(self) -> bool:
        """Whether HAProxy still runs as it was left. Unlike `_reconcile`, this costs the same for any number of routes."""
        desired, haproxy = self._desired, self.haproxy
        # The operator's certificate file can change at any time.
        if not desired or not self._built or (desired.proxy.web_certificate and desired.named):
            return False
        text = self._built[1].text
        try:
            await self.access_log.keep_up()
            running = (await haproxy.api.worker(), text)
            return running == self._synced and not haproxy.is_log_full
        except HaproxyError, OSError:
            return False

    async def _reconcile(self, problems: list[str]) -> None:
        haproxy, program, desired = self.haproxy, self._program, self._desired
        haproxy.reap()
        if self._is_excluded:
            # HAProxy may keep running for host names, which need none of these keys.
            self._certificates.forget()
        if desired is None:
            # The servers have not responded yet, so keep serving the last configuration.
            if program and haproxy.is_configured and await haproxy.api.worker() is None:
                await haproxy.start(program)
        elif program is not None and (desired.routes or desired.named):
            await self._apply(program, desired, problems)
        else:
            if desired.routes and self._settings.program != OFF:
                problems.append(
                    self._unusable
                    or "HAProxy is not installed, so this node serves no ingress routes"
                )
            await self._stop()
        if haproxy.is_configured and haproxy.is_log_full:
            await self.access_log.rotate()
        await self.access_log.keep_up()

    async def _stop(self) -> None:
        if self.haproxy.is_configured:
            await self.haproxy.stop(gracefully=True)
            self._certificates.forget()
            self._installed, self._served = "", Site()
            log.info("HAProxy stopped")

    async def _apply(self, program: Program, desired: _DesiredState, problems: list[str]) -> None:
        haproxy = self.haproxy
        worker = await haproxy.api.worker()
        if worker is None and self._installed:
            self._installed = ""
            haproxy.exits += 1
            log.warning("HAProxy exited unexpectedly", output=haproxy.last_alerts())
        if worker is None:
            await _until_released(await asyncio.to_thread(haproxy.bound))
        site = await asyncio.to_thread(self._site, desired, problems, is_running=worker is not None)
        if not site.http and not site.https:
            await self._stop()
            return
        if not program.host.supports_middleware and any(route.middleware for route in site.routes):
            problems.append(
                "HAProxy was built without Lua or PCRE, so sites with middleware return 503; install your distribution's package"
            )
        if self._built is None or self._built[0] != site:
            self._built = (
                site,
                await asyncio.to_thread(configuration, site, self._settings, program.host),
            )
        config = self._built[1]
        if worker is not None and self._synced != (worker, config.text):
            # Do this first: it is urgent, and a worker that is about to be replaced still has requests to serve.
            await self._set_servers(worker, config)
        if worker is None or worker.mark != config.mark or self._synced is None or self._withheld:
            try:
                await self._load(program, config, worker)
            except HaproxyError, OSError:
                if worker is not None and worker.mark != config.mark:
                    await self._withhold(worker, config, site.routes, problems)
                raise
            self._withheld = set()
        elif self._installed != config.text:
            await asyncio.to_thread(haproxy.install, program, config, check=False)
        else:
            haproxy.release_memory(worker)
        self._installed, self._loaded, self._served = config.text, site.routes, site
        if self._outdated is not None:
            if self._outdated == await haproxy.api.worker():
                await self._load(program, config, self._outdated)
            self._outdated = None

    async def _withhold(
        self, worker: Worker, config: Configuration, routes: list[Route], problems: list[str]
    ) -> None:
        """Stop serving the sites whose access rules the running configuration lacks."""
        self._withheld |= unprotected_backends(self._loaded, routes)
        if self._withheld:
            problems.append("sites with changed access rules return 503 until HAProxy reloads")
            for backend in sorted(self._withheld):
                await self.haproxy.api.command(f"disable server {backend}/{BUILTIN}")
            await self._set_servers(worker, config)

    async def _set_servers(self, worker: Worker, config: Configuration) -> None:
        servers = {
            key: server for key, server in config.servers.items() if key[0] not in self._withheld
        }
        try:
            needs_reload = await self.haproxy.api.set_servers(servers)
        except HaproxyError as error:
            if worker.mark == config.mark:
                log.warning("reloading HAProxy to update its servers", error=error.message)
            self._synced = None
        else:
            self._synced = None if needs_reload else (worker, config.text)

    async def _load(self, program: Program, config: Configuration, worker: Worker | None) -> None:
        now_s = asyncio.get_running_loop().time()
        mark, retry_s, reason = self._rejected
        if mark == config.mark and now_s < retry_s:
            raise HaproxyError(reason)
        try:
            await asyncio.to_thread(self.haproxy.install, program, config, check=True)
            await (self.haproxy.start(program) if worker is None else self.haproxy.reload(worker))
        except HaproxyError as error:
            self._rejected = (config.mark, now_s + RETRY_S, error.message)
            raise
        log.info(
            "HAProxy started" if worker is None else "HAProxy reloaded", version=program.version
        )

    def _site(self, desired: _DesiredState, problems: list[str], *, is_running: bool) -> Site:
        """Blocking."""
        self.haproxy.create_directories()
        proxy, operator_bundles = desired.proxy, []
        if proxy.web_certificate and desired.named:
            try:
                pem = plain_pem(Path(proxy.web_certificate).read_bytes()).decode("ascii", "ignore")
                operator_bundles.append(
                    Bundle(
                        host_names=[
                            name for service in desired.named for name in service.host_names
                        ],
                        pem=pem,
                    )
                )
            except OSError as error:
                problems.append(f"failed to read proxy.web_certificate: {without_errno(error)}")
        bundles, unusable = self._certificates.usable(operator_bundles)
        problems += unusable
        public = desired.routes or any(service.publish for service in desired.named)
        addresses = ANYWHERE if public else proxy.addresses
        held = self.haproxy.bound() if is_running else set()
        http = [(address, self._settings.http_port) for address in ANYWHERE if desired.routes]
        https = [(address, proxy.web_port) for address in addresses]
        return Site(
            routes=with_usable_cas(desired.routes, problems),
            named=desired.named,
            bundles=bundles,
            terminates_named=bool(proxy.web_certificate),
            reject_plain_http=proxy.reject_plain_http,
            http=_available(http, held, (*proxy.kept, proxy.web_port), problems),
            https=_available(https, held, proxy.kept, problems),
            is_drained=self._is_drained,
        )

    def _report(self, problems: list[str]) -> None:
        """Every team can read a problem's first line. The rest may name a site, so it is only logged."""
        if self._floating is not None and self._floating.problem:
            problems.append(self._floating.problem)
        for problem in problems:
            if problem not in self._problems:
                log.warning("ingress problem on this node", problem=problem.replace("\n", ": "))
        self._problems = problems
        attributes = {HAPROXY_ATTRIBUTE: self._program.version} if self._program else {}
        if self._floating is not None and self._floating.attribute:
            attributes[FLOATING_ATTRIBUTE] = self._floating.attribute
        if self._is_excluded:
            attributes = {EXCLUDED_ATTRIBUTE: "true"}
        if problems:
            public = (re.sub(r"(?s)\n.*", " (see the agent's log)", text) for text in problems)
            attributes[PROBLEMS_ATTRIBUTE] = "; ".join(list(dict.fromkeys(public))[:5])
        self._publish(attributes)


def _may_wait(routes: list[Route], table: Table) -> list[ServiceKey]:
    """Return the services whose requests the built-in proxy may hold while HAProxy has no instance.

    That proxy uses every instance with the service's name, so it must not get the requests if another job registers one too.
    """
    instances = {
        key_of(service): {instance.id for instance in service.instances}
        for service in table.services
    }
    return [
        key
        for route in routes
        if route.source == "ingress"
        and (key := (route.namespace, route.service)) in instances
        and instances[key] <= {instance.id for instance in route.instances}
    ]


def _available(
    endpoints: list[Place], held: set[Place], kept: tuple[int, ...], problems: list[str]
) -> list[Place]:
    """Leave out what cannot be bound, because HAProxy would fail to start with it."""
    available = []
    for address, port in endpoints:
        already_bound = any(
            port == held_port and (":" in held_address) == (":" in address)
            for held_address, held_port in held
        )
        try:
            if port in kept:
                raise OSError(errno.EADDRINUSE, "the agent uses this port for something else")
            if not already_bound:
                _try_bind(address, port)
            available.append((address, port))
        except OSError as error:
            if ":" not in address or error.errno not in (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL):
                problems.append(f"cannot listen on {address} port {port}: {error.strerror}")
    return available


async def _until_released(endpoints: set[Place]) -> None:
    """Wait for a dying HAProxy to close its listeners, which can outlast its statistics socket."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(RELEASE_S):
            while True:
                problems: list[str] = []
                _available(list(endpoints), set(), (), problems)
                if not problems:
                    return
                await asyncio.sleep(_POLL_S)


def _try_bind(address: str, port: int) -> None:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket.socket(family) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        sock.bind((address, port))
