"""Real servers decide which ports are closed, and a node's guard follows them on virtual time."""

import asyncio
import contextlib
import ipaddress
import random
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from nomadpy.agent.hooks.base import SetupError
from nomadpy.agent.network.task_interfaces import TaskInterfaces
from nomadpy.agent.overlay.host import OverlayError
from nomadpy.agent.overlay.membership import Membership
from nomadpy.agent.perimeter.guard import STATE_FILE, PerimeterGuard
from nomadpy.agent.perimeter.hook import PerimeterHook
from nomadpy.agent.perimeter.rules import nft_script
from nomadpy.agent.services.certificates import NodeProof
from nomadpy.config.integrations.cluster_settings import value_errors
from nomadpy.models.cluster.settings import ClusterSettingsChange, SettingsWrite
from nomadpy.models.jobs.resources import NetworkResource
from nomadpy.models.network import perimeter
from nomadpy.models.network.exposure import HostPorts, HostSocket
from nomadpy.models.network.perimeter import ACCESS_RULES, BY_DEFAULT, BY_SETTING, UNPUBLISHED
from nomadpy.rpc.methods import cluster_settings, network_policy
from nomadpy.runtime.errors import UnreachableError, ValidationError
from nomadpy.server.networking.network.open_ports import OpenPorts
from tests.support.server.server_world import job, running

ALLOW = {"Allow": ["192.0.2.0/24"]}
DYNAMIC = [{"DynamicPorts": [{"Label": "http", "To": 80}, {"Label": "metrics"}]}]
STATIC = [{"ReservedPorts": [{"Label": "http", "Value": 8080}]}]
ROUTER = ["traefik.enable=true", "traefik.http.routers.a.rule=Host(`a.test`)"]


def route(*middleware, name="web", port="http"):
    ingress = {"HostNames": [f"{name}.test"], "Middleware": list(middleware)}
    return {"Name": name, "PortLabel": port, "Ingress": ingress}


def tagged(*tags):
    return {"Name": "web", "PortLabel": "http", "Tags": [*ROUTER, *tags]}


class RecordingGuard:
    """A guard whose kernel only records its rules."""

    def __init__(self, world, node, directory):
        self.world, self.node, self.directory = world, node, directory
        self.is_online = self.has_tasks = self.is_root = True
        self.events = []
        self.reboot()

    def reboot(self):
        self.rules = None
        self.guard = PerimeterGuard(
            self,
            self,
            self.world.leader.server.core.entropy,
            proof=lambda: NodeProof(node_id=self.node.id, secret_id=self.node.node.secret_id),
            is_running=lambda _: self.has_tasks,
            interfaces=lambda: asyncio.sleep(0, TaskInterfaces()),
            state_dir=self.directory,
            membership=Membership(),
        )

    def load(self, rules, **_):
        if not self.is_root:
            raise OverlayError("the agent does not run as root")
        self.rules = rules
        return ""

    def close(self):
        pass

    async def call(self, method, request, **options):
        if not self.is_online:
            raise UnreachableError("no server")
        return await self.world.leader.server.call(method, request, **options)

    async def submit(self, **group):
        await self.world.register(job(group={"Networks": DYNAMIC, **group}))
        await self.world.settled()
        return self.node.wanted()[0]

    async def start(self, alloc, *, resumed=False, record=None, allowed=()):
        hook = PerimeterHook(self.guard, lambda _: record, lambda: "192.0.2.1", allowed)
        await hook.prepare(
            SimpleNamespace(alloc=alloc, resumed=resumed, say=self.events.append), None
        )

    def closed(self):
        return {
            row.label: row.reason for rows in self.guard.enforced.ports.values() for row in rows
        }

    async def until(self, condition):
        """Shorter than a blocking query, so that a missed wakeup fails."""
        async with asyncio.timeout(10):
            while not condition():
                await asyncio.sleep(0.1)

    @contextlib.asynccontextmanager
    async def following(self):
        registered = asyncio.Event()
        registered.set()
        async with asyncio.TaskGroup() as tasks:
            task = tasks.create_task(self.guard.run(registered))
            await asyncio.sleep(1)
            yield
            task.cancel()


@contextlib.asynccontextmanager
async def one_host(directory):
    async with running(ingress_tags=("traefik",)) as world:
        node = await world.node()
        await node.register(attributes=node.node.attributes | {"nomad.service_discovery": "true"})
        yield RecordingGuard(world, node, directory)


@pytest.mark.parametrize(
    ("group", "reason"),
    [
        ({"Services": [route(ALLOW)]}, ACCESS_RULES),
        ({"Services": [route(ALLOW, port="80")]}, ACCESS_RULES),
        ({"Services": [route(ALLOW), route(name="public")]}, ACCESS_RULES),
        ({"Services": [route({"Use": ["undefined"]})]}, ACCESS_RULES),
        ({"Services": [tagged("traefik.http.routers.a.middlewares=sso@file")]}, ACCESS_RULES),
        (
            {
                "Services": [
                    tagged(
                        "traefik.http.routers.a.middlewares=m",
                        "traefik.http.middlewares.m.plugin.sso.x=1",
                    )
                ]
            },
            ACCESS_RULES,
        ),
        ({"Services": [tagged()]}, BY_DEFAULT),
        ({"Services": [route({"Compress": True})]}, BY_DEFAULT),
        ({"Services": [route(ALLOW)], "Meta": {"nomadpy_public_ports": "http"}}, None),
        ({"Services": [route(ALLOW)], "Networks": STATIC}, None),
        ({"Meta": {"nomadpy_private_ports": "http"}, "Networks": STATIC}, UNPUBLISHED),
    ],
)
async def test_private_ports_are_closed_before_tasks_start(tmp_path, group, reason):
    async with one_host(tmp_path) as host:
        await host.start(await host.submit(**group))
        assert host.closed().get("http") == reason


async def test_running_tasks_follow_updates_settings_and_new_nodes(tmp_path):
    async with one_host(tmp_path) as host:
        alloc = await host.submit()
        await host.start(alloc)
        await host.node.report(alloc)
        async with host.following():
            assert (await host.submit(Meta={"nomadpy_private_ports": "http"})).id == alloc.id
            await host.until(lambda: host.closed() == {"http": UNPUBLISHED, "metrics": BY_DEFAULT})
            change = ClusterSettingsChange(set={perimeter.DYNAMIC_PORTS_SETTING: "10.1.0.0/16"})
            await host.world.call(cluster_settings.UPDATE, SettingsWrite(change=change))
            await host.until(lambda: host.closed().get("metrics") == BY_SETTING)
            assert host.rules.tiers[1].sources == ("10.1.0.0/16",)
            await host.world.node("n1", http_addr="[fe80::1%x accept]:4646")
            await host.world.node("n2", http_addr="192.0.2.77:4646")
            await host.until(lambda: "192.0.2.77/32" in host.rules.tiers[0].sources)
            assert "accept" not in str(host.rules)


async def test_an_operator_can_open_all_dynamic_ports(tmp_path):
    async with one_host(tmp_path) as host:
        await host.start(await host.submit())
        assert host.closed() == {"http": BY_DEFAULT, "metrics": BY_DEFAULT}
        async with host.following():
            change = ClusterSettingsChange(set={perimeter.DYNAMIC_PORTS_SETTING: "all"})
            await host.world.call(cluster_settings.UPDATE, SettingsWrite(change=change))
            await host.until(lambda: not host.closed())


@pytest.mark.parametrize(
    ("allowed", "granted"),
    [((), ()), (("other/web",), ()), (("default/*",), ("172.26.64.2/32",))],
)
async def test_only_listed_jobs_reach_cloud_metadata(tmp_path, allowed, granted):
    address = {"address": "172.26.64.2/20", "interface": 0}
    result = {"interfaces": [{"name": "eth0", "sandbox": "/netns"}], "ips": [address]}
    record = SimpleNamespace(routed="", subnets=[], result=result)
    async with one_host(tmp_path) as host:
        alloc = await host.submit()
        group = replace(alloc.job.task_groups[0], networks=[NetworkResource(mode="bridge")])
        alloc = replace(alloc, job=replace(alloc.job, task_groups=[group]))
        await host.start(alloc, record=record, allowed=allowed)
        assert host.rules.metadata.granted == granted
        assert "169.254.169.254/32" in nft_script("test", host.rules)
        await host.guard.open_networks(alloc.id)
        assert (host.rules is None) is bool(granted)


async def container_without_ports(host):
    alloc = await host.submit()
    group = alloc.job.task_groups[0]
    group = replace(group, networks=[], tasks=[replace(group.tasks[0], driver="docker")])
    return replace(alloc, job=replace(alloc.job, task_groups=[group]), allocated_resources=None)


async def test_a_container_does_not_start_if_cloud_metadata_cannot_be_blocked(tmp_path):
    async with one_host(tmp_path) as host:
        alloc, host.is_root = await container_without_ports(host), False
        with pytest.raises(SetupError, match=r"cloud credentials.*not run as root.*metadata_allow"):
            await host.start(alloc)
        await host.start(alloc, allowed=("*",))


async def test_a_metadata_grant_that_cannot_apply_is_explained(tmp_path):
    async with one_host(tmp_path) as host:
        await host.start(await container_without_ports(host), allowed=("default/*",))
        assert host.rules.metadata.granted == ()
        assert ['mode = "bridge"' in event for event in host.events] == [True]


async def test_ports_stay_closed_until_the_task_is_gone_whatever_the_servers_think(tmp_path):
    async with one_host(tmp_path) as host:
        await host.start(await host.submit(Services=[route(ALLOW)]))
        async with host.following():
            await host.node.heartbeat("down")
            await host.until(lambda: host.node.allocs()[0].client_status == "lost")
            await asyncio.sleep(5)
            assert host.closed()
            host.has_tasks = False
            await host.until(lambda: host.rules is None)


async def test_a_rebooted_node_needs_no_server_unless_its_list_is_damaged(tmp_path):
    async with one_host(tmp_path) as host:
        alloc = await host.submit(Services=[route(ALLOW)])
        await host.start(alloc)
        before, host.is_online = host.rules, False
        host.reboot()
        await host.start(alloc, resumed=True)
        assert host.rules == before
        (tmp_path / STATE_FILE).write_bytes(b"\0")
        host.reboot()
        host.rules = before
        async with host.following():
            with pytest.raises(SetupError, match="cannot tell which ports"):
                await host.start(alloc, resumed=True)
        assert host.rules == before


async def test_a_task_does_not_start_if_its_port_cannot_be_closed(tmp_path):
    async with one_host(tmp_path) as host:
        host.is_root = False
        with pytest.raises(SetupError, match='nomadpy_public_ports = "http"'):
            await host.start(await host.submit(Services=[route(ALLOW)]))


async def test_the_ports_of_a_silent_node_are_listed_as_open(tmp_path):
    async with one_host(tmp_path) as host:
        await host.submit(Services=[route(ALLOW)])
        exposure = await host.world.get(network_policy.EXPOSURE)
        assert any(problem.startswith("n0: ") for problem in exposure["Problems"])
        warnings = {row["Reason"]: bool(row["Warning"]) for row in exposure["Ports"]}
        assert warnings == {'dynamic port "http"': True, 'dynamic port "metrics"': True}


async def test_a_static_port_that_bypasses_access_rules_gets_a_warning(tmp_path):
    async with one_host(tmp_path) as host:
        await host.submit(Services=[route(ALLOW)], Networks=STATIC)
        report = HostPorts(sockets=[HostSocket(protocol="tcp", address="*", port=8080)])
        [row] = OpenPorts(host.world.state, None, ()).of_host("n0", host.node.node, report)
        assert (row.job, row.protection) == ("web", "")
        assert "bypasses" in row.warning


async def test_a_private_port_that_would_stay_open_is_rejected():
    async with running() as world:
        meta = {"nomadpy_private_ports": "htpp"}
        with pytest.raises(ValidationError, match=r"(?s)only in a group's meta.*not a port label"):
            await world.register(job(Meta=meta, group={"Networks": DYNAMIC, "Meta": meta}))


def test_any_accepted_setting_yields_only_networks():
    rng, accepted = random.Random(1), 0
    parts = ["10.0.0.0", "::1", "fd00::", "/8", "/99", ",", " ", "%x", "\n", "}", "none", "1"]
    for _ in range(3000):
        text = "".join(rng.choices(parts, k=rng.randint(1, 4)))
        if not any(value_errors({perimeter.DYNAMIC_PORTS_SETTING: text})):
            accepted += 1
            for cidr in perimeter.parse_networks(text):
                assert set(cidr) <= set("0123456789abcdef.:/")
                ipaddress.ip_network(cidr)
    assert 100 < accepted < 1000
