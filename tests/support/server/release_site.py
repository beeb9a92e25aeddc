"""A web application with visitors, on a simulated node. Its requests follow the real servers' routes and fill a real history."""

import asyncio
import contextlib
import itertools
import random

from nomadpy.agent.ingress.requests.history import RequestHistory
from nomadpy.feature_state.network.proxied_services import direct_instances
from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import (
    Allocation,
    AllocDeploymentStatus,
    TaskEvent,
    TaskState,
)
from nomadpy.models.calls import ServiceReport, UpdateAllocsRequest
from nomadpy.models.jobs.service import ReportedService
from nomadpy.models.network.ingress import HAPROXY_ATTRIBUTE
from nomadpy.models.network.requests import LoggedRequest, NodeMatches
from nomadpy.models.stacks.calls import NO_RESPONSE, PageStatuses, UrlStatuses
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.methods import nodes, releases, requests, service_registrations
from nomadpy.runtime.errors import NomadError
from nomadpy.server.networking.ingress.route_table import claimed_routes, with_instances
from nomadpy.server.workloads.deployments.progress import is_healthy
from tests.support.server.release_cases import VISITS, Visit, own_status
from tests.support.server.release_sequences import Truth
from tests.support.server.release_world import OVERLAPS, service, stack
from tests.support.server.server_world import SECOND

HOST = "site.example.test"
PORT = 18080
_STEP_S = 0.25
_VISITS_PER_STEP = 3
_TASK_EVERY_S = 15


def web(
    version, kind="good", *, shape="one-replica", replicas=1, name="web", renamed="", **ingress
):
    spec = service("web", version, **({"volume": "a"} if shape == "volume" else OVERLAPS))
    registration = {"Name": renamed or name, "PortLabel": "main", "Provider": "nomad"}
    if shape == "published-port":
        registration["Proxy"] = {"Port": PORT, "Publish": True}
    elif shape != "own-proxy":
        registration["Ingress"] = {"HostNames": [HOST], **ingress}
    group = spec["TaskGroups"][0]
    group |= {"Count": replicas, "Services": [registration]}
    group["Tasks"][0]["Config"]["kind"] = kind
    return spec | {"ID": name, "Name": name}


def application(version, kind, shape, replicas):
    worker = service("worker", version)
    worker["TaskGroups"][0]["Tasks"][0]["Config"]["kind"] = kind
    specs = [web(version, kind, shape=shape, replicas=replicas), worker]
    return [*specs, web(0, "proxy", name="proxy")] if shape == "own-proxy" else specs


def config_of(alloc):
    return alloc.job.task_groups[0].tasks[0].config


class Site:
    """A task's `kind` decides how it behaves. fewest_serving: the lowest number of web's instances that got requests."""

    def __init__(self, app, seed):
        self.app = app
        self.visits = []
        self.unrouted = 0
        self.visitors = 20
        self.error_ratio = 0
        self.outage_until_s = 0
        self.form_outage_until_s = 0
        self.truth = Truth()
        self.has_visitors = True
        self.fewest_serving = 99
        self.on_start = lambda _alloc: None
        self._world = app.world
        self._clock = app.world.leader.server.core.clock
        self._random = random.Random(seed)
        self._history = RequestHistory()
        self._log = []
        self._counted = 0
        self._started_s = {}
        self._events = {}
        self._restarting = set()
        self._routes = (None, [])

    @property
    def now_s(self):
        return asyncio.get_running_loop().time()

    def running(self):
        versions = {}
        for job_id, version in self.app.running():
            if job_id != "proxy":
                versions.setdefault(job_id, []).append(version)
        return versions

    async def up(self, *specs, until="has_result", **fields):
        await self.app.submit(*specs, **fields)
        return await self.wait(until)

    async def wait(self, until="done"):
        for _ in range(2000):
            await self._world.has_leader()
            release = self.app.release
            if release.phase == "done" or (until == "has_result" and release.has_result):
                await asyncio.sleep(1)
                return release
            await asyncio.sleep(0.5)
        raise AssertionError(f"the release is stuck: {self.app.release}")

    def dispatcher(self):
        dispatcher = Dispatcher()
        dispatcher.register(releases.PROBE, self._probe)
        dispatcher.register(releases.PROBE_INSTANCE, self._probe_instance)
        dispatcher.register(requests.CLIENT_FIGURES, self._figures)
        dispatcher.register(requests.CLIENT_SEARCH, self._search)
        return dispatcher

    async def run(self):
        while True:
            await asyncio.sleep(_STEP_S)
            await self._world.has_leader()
            for alloc in self.app.node.allocs():
                await self._advance(alloc)
            await self._world.has_leader()
            serving = direct_instances(self._world.state, "default", "web")
            self.fewest_serving = min(self.fewest_serving, len(serving))
            for _ in range(_VISITS_PER_STEP if self.has_visitors else 0):
                self._visit(*self._random.choice(VISITS))

    def restart_all(self, job_id=""):
        """Restart the tasks as a changed secret does. They exit with an error when they get the signal."""
        self._restarting = {
            alloc.id for alloc in self.app.node.wanted() if job_id in ("", alloc.job_id)
        }

    async def _call(self, method, request):
        """Retry across an election, as a client does."""
        while True:
            with contextlib.suppress(NomadError):
                return await self._world.call(method, request, at=await self._world.has_leader())
            await asyncio.sleep(_STEP_S)

    async def _report(self, alloc, status="running", healthy=None):
        update = Allocation(
            id=alloc.id,
            client_status=status,
            deployment_status=healthy and AllocDeploymentStatus(healthy=True),
            task_states=self._tasks(alloc) if status == "running" else None,
        )
        node = self.app.node.node
        request = UpdateAllocsRequest(node_id=node.id, secret_id=node.secret_id, allocs=[update])
        await self._call(nodes.UPDATE_ALLOCS, request)

    async def _advance(self, alloc):
        if alloc.client_status not in ("pending", "running"):
            return
        if alloc.desired_status != "run":
            await self._report(alloc, status="complete")
        elif alloc.id not in self._started_s:
            self._started_s[alloc.id] = self.now_s
            self._events[alloc.id] = [TaskEvent(type="Started", time=self._now_ns())]
            self.on_start(alloc)
            await self._report(alloc)
            await self._register(alloc)
        elif alloc.id in self._restarting or self._crashes(alloc):
            now_ns = self._now_ns()
            if alloc.id in self._restarting:
                self._restarting.remove(alloc.id)
                self._events[alloc.id].append(TaskEvent(type="Restart Signaled", time=now_ns))
            else:
                self.truth.crashes.append((self.now_s, config_of(alloc)["version"]))
            self._events[alloc.id] += [
                TaskEvent(type="Terminated", time=now_ns, exit_code=1),
                TaskEvent(type="Restarting", time=now_ns, restart_reason="Restart within policy"),
                TaskEvent(type="Started", time=now_ns + 1),
            ]
            await self._report(alloc)
        elif alloc.deployment_id and not is_healthy(alloc) and self._uptime_s(alloc) >= 1:
            await self._report(alloc, healthy=True)

    def _uptime_s(self, alloc):
        return self.now_s - self._started_s[alloc.id]

    def _crashes(self, alloc):
        if alloc.job_id != "worker" or config_of(alloc).get("kind") != "crashing-worker":
            return False
        return self._now_ns() >= self._events[alloc.id][-1].time + _TASK_EVERY_S * SECOND

    def _tasks(self, alloc):
        events = self._events[alloc.id]
        started_at = gotime.from_ns(events[-1].time)
        restarts = len(events) // 3
        state = TaskState(
            state="running", restarts=restarts, started_at=started_at, events=events[-10:]
        )
        return {"task": state}

    async def _register(self, alloc):
        rows = [
            ReportedService(
                id=f"_nomad-task-{alloc.id}-group-group-{block.name}-main",
                service_name=block.name,
                namespace=alloc.namespace,
                alloc_id=alloc.id,
                address=port.host_ip,
                port=port.value,
            )
            for block in alloc.job.task_groups[0].services or ()
            for port in alloc.allocated_resources.shared.ports
        ]
        node = self.app.node.node
        report = ServiceReport(node_id=node.id, secret_id=node.secret_id, services={alloc.id: rows})
        await self._call(service_registrations.REPORT, report)

    def _now_ns(self):
        return self._clock.now_ns()

    def _pick(self, instances):
        if not instances:
            return None
        return self._world.state.alloc(self._random.choice(instances).alloc_id)

    def _entry(self, path):
        """Return the service that the ingress logs, if any, and the instance that gets a visitor's request."""
        state = self._world.state
        if self._routes[0] is not state:
            self._routes = (
                state,
                [with_instances(state, row) for row in claimed_routes(state, ())],
            )
        matching = [row for row in self._routes[1] if f"{HOST}{path}/".startswith(row.prefixes)]
        if not matching:
            return "", self._pick(direct_instances(state, "default", "web"))
        route = max(matching, key=lambda row: len(row.prefixes[0]))
        return route.service, self._pick(route.instances)

    def _respond(self, alloc, method, path):
        """Return the status, and the visit at the instance of the application that produced it."""
        if alloc is None:
            return 503, None
        config = config_of(alloc)
        if config["kind"] == "proxy":
            upstream = self._pick(direct_instances(self._world.state, "default", "web"))
            return self._respond(upstream, method, path)
        status = self._own_status(alloc, config, method, path)
        visit = Visit(alloc.id, config["version"], is_own_error=status != 200)
        has_other_error = (
            self.now_s < self.outage_until_s
            or (self.now_s < self.form_outage_until_s and method == "POST")
            or self._random.random() < self.error_ratio
        )
        return 500 if status == 200 and has_other_error else status, visit

    def _own_status(self, alloc, config, method, path):
        kind = config["kind"]
        if kind.startswith("needs-new-api"):
            api = self._pick(direct_instances(self._world.state, "default", "api"))
            is_affected = kind == "needs-new-api" or method == "POST"
            return 500 if is_affected and config_of(api)["version"] < config["version"] else 200
        return own_status(kind, self._uptime_s(alloc), method, path, self._random)

    def _visit(self, method, path):
        service_name, alloc = self._entry(path)
        self.unrouted += alloc is None
        status, visit = self._respond(alloc, method, path)
        self.visits += [visit] if visit else []
        if visit and visit.is_own_error and (service_name or path == "/"):
            self.truth.own_errors.append((self.now_s, visit.version))
        if not service_name:
            return
        request = LoggedRequest(
            time=self._now_ns(),
            namespace="default",
            service=service_name,
            client=f"192.0.2.{self._random.randrange(self.visitors)}",
            method=method,
            host=HOST,
            path=path,
            status=504 if status == NO_RESPONSE else status,
            latency_ms=360 if alloc and config_of(alloc)["kind"] == "slow" else 20,
            alloc_id=alloc.id if alloc else "",
        )
        self._log.append(request)

    async def _probe(self, _, request):
        await self._world.has_leader()
        statuses = {}
        for url in request.urls:
            path = "/" + url.partition("://")[2].partition("/")[2]
            statuses[url] = [self._respond(self._entry(path)[1], "GET", path)[0] for _ in range(3)]
        if any(NO_RESPONSE in seen for seen in statuses.values()):
            await asyncio.sleep(max(2, request.first_response_s))
        return UrlStatuses(statuses=statuses)

    async def _probe_instance(self, _, request):
        await self._world.has_leader()
        live = (alloc for alloc in self.app.node.allocs() if alloc.client_status == "running")
        by_port = {
            port.value: alloc
            for alloc in live
            for port in alloc.allocated_resources.shared.ports or ()
        }
        statuses = [
            min(
                self._respond(by_port.get(target.port), "GET", target.page.path)[0]
                for _ in range(3)
            )
            for target in request.targets
        ]
        if NO_RESPONSE in statuses:
            await asyncio.sleep(request.timeout_s)
        return PageStatuses(statuses=statuses)

    async def _figures(self, _, request):
        self._history.add((entry, 1) for entry in self._log[self._counted :])
        self._counted = len(self._log)
        return self._history.query(request)

    async def _search(self, _, request):
        newest = itertools.takewhile(
            lambda entry: entry.time > request.after_ns, reversed(self._log)
        )
        matches = tuple(entry for entry in newest if entry.service in request.services)
        return NodeMatches(requests=matches, now_ns=self._now_ns())


@contextlib.asynccontextmanager
async def site(seed=0, servers=1, **settings):
    async with stack(servers, **settings) as app:
        await app.node.register(attributes={**app.node.node.attributes, HAPROXY_ATTRIBUTE: "3.0"})
        running = Site(app, seed)
        addresses = [server.address for server in app.world.servers]
        async with (
            app.node.attached(running.dispatcher(), *addresses),
            asyncio.TaskGroup() as tasks,
        ):
            node = tasks.create_task(running.run())
            try:
                yield running
            finally:
                node.cancel()
