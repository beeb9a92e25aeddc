"""Request figures, lists, alerts and job health in a simulated cluster whose nodes have real log files."""

import asyncio
import contextlib
from types import SimpleNamespace

import msgspec
import pytest
from msgspec.structs import replace

from nomadpy.agent.ingress.haproxy import Haproxy
from nomadpy.agent.ingress.requests.access_log import AccessLog
from nomadpy.api_client.views import view
from nomadpy.cli.commands.ingress import traffic_report
from nomadpy.models import calls
from nomadpy.models.calls.services import IngressTraffic, ServiceTraffic
from nomadpy.models.cluster.alerts import HostReport
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.jobs.health import JobHealth
from nomadpy.models.jobs.resources import NetworkResource
from nomadpy.models.network.ingress import HAPROXY_ATTRIBUTE
from nomadpy.models.network.requests import RequestFigures
from nomadpy.models.nodes.dependencies import ALLOCATIONS, FAILING, DependencyFailure, attribute_of
from nomadpy.models.stacks.verdict import HealthWatch
from nomadpy.models.usage import UsageRead
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.methods import alerts as alert_methods
from nomadpy.rpc.methods import jobs, requests, scaling
from nomadpy.runtime.errors import InvalidRequestError, PermissionDeniedError
from nomadpy.server.cluster.events import from_changes
from nomadpy.server.kernel.problems import HostState
from nomadpy.server.observability.requests.figures import request_figures
from tests.support.agent.access_lines import line
from tests.support.server.acl_world import managed
from tests.support.server.alert_world import Outbox, alerts
from tests.support.server.network_world import PLUGINS
from tests.support.server.routed_jobs import register_instances, routed_job
from tests.support.server.server_world import body, job, running

SITE = routed_job(HostNames=["a.example.org"], Redirect=False)


class InlineLog(AccessLog):
    queries = 0

    async def _in_thread(self, work):
        self.queries += 1
        return work()


class Ingress:
    def __init__(self, world, directory, skew_s=0):
        directory.mkdir()
        self.world = world
        self.directory = directory
        self.now_ns = lambda: world.leader.server.core.clock.now_ns() + skew_s * 10**9
        self.log = InlineLog(Haproxy(directory), self, is_enabled=True)

    async def attach(self, stack, *, is_old=False):
        self.node = await self.world.node(self.directory.name)
        await self.node.register(attributes={**self.node.node.attributes, HAPROXY_ATTRIBUTE: "2.6"})
        await self.world.caught_up()
        dispatcher = Dispatcher()
        if not is_old:
            dispatcher.register(requests.CLIENT_FIGURES, self.log.figures)
            dispatcher.register(requests.CLIENT_SEARCH, self.log.search)
        addresses = [server.address for server in self.world.servers]
        await stack.enter_async_context(self.node.attached(dispatcher, *addresses))
        return self

    def serve(self, *fields, **named):
        with (self.directory / "access.log").open("ab") as file:
            file.write(line(self.now_ns() / 1e9, *fields, **named) + b"\n")

    async def serve_for(self, seconds, status=200, ms=3, requests_per_s=0.4):
        """Serve and report one good request and one like this every five seconds."""
        rates = IngressTraffic(
            requests_per_s=requests_per_s,
            errors_per_s=requests_per_s / 2 if status >= 500 else 0,
            latency_ms=ms / 2,
        )
        report = calls.TrafficReport(
            node_id=self.node.id,
            secret_id=self.node.node.secret_id,
            services=[ServiceTraffic(namespace="default", service="web", ingress=rates)],
        )
        for number in range(seconds // 5):
            self.serve("/")
            self.serve(f"/export/{number}", status, ms)
            await self.world.call(scaling.REPORT_TRAFFIC, report)
            await asyncio.sleep(5)


async def get(world, method, token="", namespace="default", **flags):
    options = QueryOptions(token=token, namespace=namespace)
    return body(await world.call(method, UsageRead(options=options, flags=flags)))


async def test_figures_add_up_across_nodes_and_keep_periods_and_namespaces_apart(tmp_path):
    async with running(3) as world, contextlib.AsyncExitStack() as stack:
        nodes = [await Ingress(world, tmp_path / name).attach(stack) for name in ("n0", "n1")]
        await Ingress(world, tmp_path / "old-n2").attach(stack, is_old=True)
        await world.register(SITE)
        nodes[0].serve("/before", 500)
        await asyncio.sleep(10)
        release_s = nodes[0].now_ns() // 10**9
        await asyncio.sleep(10)
        for number, node in enumerate(nodes):
            node.serve(f"/notes/{number}")
            node.serve(f"/broken/{number}", 502, client="203.0.113.7")
            node.serve("/theirs", 500, namespace="other")

        server = world.followers[0].server
        scope = (server.core, server.router, "default")
        after = await request_figures(*scope, jobs=["web"], since_s=release_s)
        (web,) = after.services
        assert (web.requests, web.errors) == (4, 2)
        assert [(path.path, path.errors) for path in web.failing_paths] == [("/broken/:id", 2)]
        assert [(c.requests, c.errors, c.failed_paths) for c in web.failing_clients] == [(2, 2, 1)]
        assert [node.node_name for node in after.unreachable] == ["old-n2"]
        before = await request_figures(*scope, since_s=release_s - 900, until_s=release_s)
        assert (before.total.requests, before.total.errors) == (1, 1)


async def test_following_lists_each_request_once_despite_clock_skew(tmp_path):
    async with running() as world, contextlib.AsyncExitStack() as stack:
        nodes = [await Ingress(world, tmp_path / f"n{s + 3}", s).attach(stack) for s in (-3, 0, 2)]
        await world.register(SITE)
        paths = []
        cursor = ""
        for number in range(45):
            if number < 30:
                nodes[number % 3].serve(f"/{number}")
                nodes[0].serve("/theirs", namespace="other")
            await asyncio.sleep(0.5)
            listed = await get(world, requests.LIST, after=cursor)
            assert not listed["CompleteSince"]
            paths += [request["Path"] for request in listed["Requests"]]
            cursor = listed["Cursor"]
        assert sorted(paths) == sorted(f"/{number}" for number in range(30))

        newest = await get(world, requests.LIST, limit="12")
        assert [request["Path"] for request in newest["Requests"]] == paths[-12:]
        assert newest["CompleteSince"]
        for name in ("since", "until", "after", "limit", "status", "path", "slower_than"):
            with pytest.raises(InvalidRequestError, match=f"invalid {name}"):
                await get(world, requests.LIST, **{name: "(x"})


async def test_the_alert_for_a_proxy_names_the_services_behind_it(tmp_path):
    async with running() as world, contextlib.AsyncExitStack() as stack:
        node = await Ingress(world, tmp_path / "n0").attach(stack)
        for name in ("db", "app", "unrelated"):
            await world.register(job(name))
            await asyncio.sleep(1)
        dependencies = [{"Job": name, "Condition": "running"} for name in ("db", "app")]
        await world.register({**SITE, "DependsOn": dependencies})

        await node.serve_for(150, 502)
        (alert,) = alerts(world, "ingress-errors")
        assert alert.cause.endswith('The cause may be in "app" or "db", which it depends on')


async def test_failing_requests_degrade_a_job_without_failing_its_deployment(tmp_path):
    async with running() as world, contextlib.AsyncExitStack() as stack:
        node = await Ingress(world, tmp_path / "n0").attach(stack)
        await world.register(SITE)
        await register_instances(world, node.node)
        await node.serve_for(60)
        assert not node.log.queries

        await node.serve_for(150, 500)
        (alert,) = alerts(world, "ingress-errors")
        assert alert.cause.startswith('50% of requests to https://a.example.org (service "web")')
        assert "began after job version 0" in alert.cause
        assert not alerts(world, "job-unhealthy")
        health = view(JobHealth, await world.get(jobs.HEALTH, "web"))
        assert (health.state, health.reason_code) == ("degraded", "failing-requests")
        assert HealthWatch(0).observe(health, [], 0) == "works"

        await node.serve_for(30)
        assert (await world.get(jobs.HEALTH, "web"))["State"] == "healthy"


@pytest.mark.parametrize("pause", ["recovery", "no traffic", "none"])
@pytest.mark.parametrize("outage_s", [40, 100], ids=["before the alert", "during the alert"])
async def test_the_alert_names_the_release_under_which_the_current_errors_began(
    tmp_path, outage_s, pause
):
    async with running() as world, contextlib.AsyncExitStack() as stack:
        node = await Ingress(world, tmp_path / "n0").attach(stack)
        outbox = Outbox(world, SimpleNamespace(address="hooks.example.org"))
        await outbox.add_channel("ops")
        await world.register(SITE)
        await node.serve_for(outage_s, 500, requests_per_s=10)
        await world.register(SITE | {"Meta": {"release": "1"}})
        if pause == "no traffic":
            await asyncio.sleep(25)
        else:
            await node.serve_for(25, 200 if pause == "recovery" else 500, requests_per_s=10)
        await world.register(SITE | {"Meta": {"release": "2"}})
        await node.serve_for(150, 500, requests_per_s=10)

        (alert,) = alerts(world, "ingress-errors")
        is_blamed = pause == "recovery"
        assert ("began after job version 2" in alert.cause) == is_blamed
        assert ("began after job version 2" in str(outbox.events("ops"))) == is_blamed


async def test_failing_requests_name_a_failing_dependency_instead_of_a_release(tmp_path):
    async with running() as world, contextlib.AsyncExitStack() as stack:
        node = await Ingress(world, tmp_path / "n0").attach(stack)
        await world.register(SITE)
        await register_instances(world, node.node)
        await node.serve_for(60)
        failure = DependencyFailure(
            name="disk", stage=FAILING, summary="the disk is stuck", scopes=(ALLOCATIONS,)
        )
        await node.node.register(attributes=node.node.node.attributes | attribute_of([failure]))
        await node.serve_for(150, 500)
        (alert,) = alerts(world, "ingress-errors")
        assert alert.cause.startswith('The disk is stuck on node "n0", which may explain this: 50%')
        assert "began after" not in alert.cause
        assert alert.incident == alerts(world, "dependency-failed")[0].incident


async def test_failing_requests_name_lost_pings_before_those_have_an_alert(tmp_path):
    async with running() as world, contextlib.AsyncExitStack() as stack:
        node = await Ingress(world, tmp_path / "n0").attach(stack)
        resources = node.node.node.node_resources
        bridged = replace(
            resources, networks=[*(resources.networks or ()), NetworkResource(mode="bridge")]
        )
        plugins = {f"plugins.cni.version.{name}": "1.1.1" for name in PLUGINS}
        attributes = node.node.node.attributes | plugins
        await node.node.register(node_resources=bridged, attributes=attributes)
        await world.register(SITE)
        await world.register(job("db", group={"Networks": [{"Mode": "bridge"}]}))
        await register_instances(world, node.node)
        report = HostReport(time=0, unreachable=("10.64.1.0/24",))
        world.leader.server.alerts.poller.hosts = {"n0": HostState(report, 0)}
        await node.serve_for(150, 500)
        (alert,) = alerts(world, "ingress-errors")
        assert alert.cause.startswith("The cluster network's tunnel is not passing traffic")
        assert "began after" not in alert.cause


@pytest.mark.slow
async def test_only_lasting_slowness_raises_an_alert_which_survives_an_election(tmp_path):
    async with running(3) as world, contextlib.AsyncExitStack() as stack:
        node = await Ingress(world, tmp_path / "n0").attach(stack)
        await world.register(SITE)
        await node.serve_for(120, ms=8000)
        assert not alerts(world, "ingress-slow")
        await node.serve_for(120, ms=8000)
        (alert,) = alerts(world, "ingress-slow")
        assert alert.worst_path == "GET /export/:id"

        await world.leading.crash(power=False)
        await world.has_leader()
        await node.serve_for(40, ms=8000)
        assert alerts(world, "ingress-slow") == [alert]
        await node.serve_for(120)
        assert not alerts(world, "ingress-slow")


async def test_slowness_that_returns_under_a_later_release_starts_its_alert_again(tmp_path):
    async with running() as world, contextlib.AsyncExitStack() as stack:
        node = await Ingress(world, tmp_path / "n0").attach(stack)
        await world.register(SITE)
        await node.serve_for(240, ms=8000)
        (first,) = alerts(world, "ingress-slow")
        await world.register(SITE | {"Meta": {"version": "2"}})
        while not alerts(world, "ingress-slow")[0].clear_time:
            await node.serve_for(5)
        await node.serve_for(40, ms=8000)
        (second,) = alerts(world, "ingress-slow")
        assert second.start_time > world.state.job("default", SITE["ID"]).submit_time
        assert second.cause.partition("began after")[2] != first.cause.partition("began after")[2]


async def test_paths_need_read_logs_everywhere(tmp_path):
    async with managed() as admin, contextlib.AsyncExitStack() as stack:
        world = admin.world
        node = await Ingress(world, tmp_path / "n0").attach(stack)
        await admin.write(jobs.REGISTER, calls.JobWrite(job=SITE))
        outbox = Outbox(world, SimpleNamespace(address="hooks.example.org"))
        tokens = {}
        for name in ("read-logs", "list-jobs"):
            rules = f'namespace "default" {{ capabilities = ["read-job", "submit-job", "{name}"] }}'
            await admin.policy(name, rules)
            tokens[name] = (await admin.token(name))["SecretID"]
            await outbox.add_channel(name, "default", tokens[name])
        await node.serve_for(90, 500)

        for name, token in tokens.items():
            for response in (
                await get(world, requests.FIGURES, token),
                await world.get(alert_methods.LIST, token=token),
                outbox.events(name),
            ):
                assert "https://a.example.org" in str(response)
                assert ("/export" in str(response)) == (name == "read-logs")
        (alert,) = alerts(world, "ingress-errors")
        assert "/export" not in repr(from_changes._KINDS["alerts"].show(alert, None))
        with pytest.raises(PermissionDeniedError):
            await get(world, requests.LIST, tokens["list-jobs"])
        with pytest.raises(PermissionDeniedError):
            await get(world, requests.FIGURES, tokens["read-logs"], "other")


async def test_stuck_requests_raise_an_alert_before_any_has_ended(tmp_path):
    async with running() as world, contextlib.AsyncExitStack() as stack:
        node = await Ingress(world, tmp_path / "n0").attach(stack)
        await world.register(SITE)
        began_s = node.now_ns() // 10**9
        entry = f"key={began_s}|route:default:web:0|POST|/orders/7 use=4 conn_cnt=4 conn_cur=4 gpc0=0 gpc1=0"
        for _ in range(9):
            await asyncio.sleep(5)
            count = len(await node.log.note_stuck([entry])) * 4
            traffic = ServiceTraffic(
                namespace="default", service="web", ingress=IngressTraffic(stuck=count)
            )
            report = calls.TrafficReport(
                node_id=node.node.id, secret_id=node.node.node.secret_id, services=[traffic]
            )
            await world.call(scaling.REPORT_TRAFFIC, report)
        (alert,) = alerts(world, "ingress-slow")
        assert alert.cause.startswith("4 requests to http")
        assert alert.worst_path == "POST /orders/:id"
        figures = msgspec.convert(await get(world, requests.FIGURES), RequestFigures)
        assert "POST /orders/:id  4" in dict(traffic_report.sections(figures))["Stuck Requests"]


async def test_long_polls_raise_no_alert(tmp_path):
    async with running() as world, contextlib.AsyncExitStack() as stack:
        node = await Ingress(world, tmp_path / "n0").attach(stack)
        await world.register(SITE)
        await node.serve_for(240, ms=25_000)
        assert not alerts(world, "ingress-slow")
