"""Imported checks and an image's HEALTHCHECK mean what they do at their source: through a whole agent, on virtual time."""

import asyncio
import json

import pytest

from nomadpy.agent.drivers.base import BuiltInHealth, ExecOutput
from nomadpy.agent.services.check_rules import Outcome
from nomadpy.agent.services.probes import Probes
from nomadpy.models.allocations.health_events import is_out_of_retries
from nomadpy.models.jobs.job import UpdateStrategy
from nomadpy.models.jobs.lifecycle import STARTUP_CHECK
from nomadpy.models.jobs.service import Service, ServiceCheck
from nomadpy.models.network.service_tags import gated_ports
from nomadpy.simulator.real_agents.scripted_tasks import Script, ScriptedDriver
from tests.support.agent.agent_world import SECOND, World, allocation, task
from tests.support.import_samples import imported

NATIVE = [
    ServiceCheck(
        name="c", type="script", command="c", task_name="a", interval=SECOND, timeout=SECOND
    )
]


def checks_of(format_, source, **options):
    text = source if isinstance(source, str) else json.dumps(source)
    return imported(format_, text, options=options).group().services[0].checks


def compose(swarm=False, **fields):
    service = {"image": "i", "healthcheck": {"test": "c", "interval": "10s", **fields}}
    return checks_of("compose", {"services": {"a": service}}, compose_semantics=not swarm)


def kubernetes(**probes):
    container = {name: {"exec": {"command": [name]}, **fields} for name, fields in probes.items()}
    spec = {"containers": [{"name": "a", "image": "i", **container}]}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": spec}
    return checks_of("kubernetes", pod)


def marathon():
    check = {"protocol": "COMMAND", "command": {"value": "c"}, "intervalSeconds": 10}
    return checks_of("marathon", {"id": "a", "cmd": "c", "healthChecks": [check]})


def ecs():
    check = {"command": ["CMD", "c"], "interval": 10}
    container = {"name": "a", "image": "i", "memory": 64, "healthCheck": check}
    return checks_of("ecs", {"family": "a", "containerDefinitions": [container]})


class Driver(ScriptedDriver):
    """exit_code: of every check. image: the result of the image's HEALTHCHECK."""

    exit_code = 1
    image = None

    async def exec(self, task_id, command, *, tty, inputs):
        yield ExecOutput(channel="exit", exit_code=self.exit_code)

    def built_in_health(self, task_id):
        return self.image and BuiltInHealth(self.image)

    def failing_check(self, task_id):
        return "" if self.image in (None, "healthy") else self.image

    async def notices(self, task_id):
        while self.image:
            await asyncio.sleep(1)
            if self.image != "starting":
                yield f"Image health check {'passed' if self.image == 'healthy' else 'failed'}"


class Release(World):
    """One allocation of a deployment, with a group service that has these checks."""

    def __init__(
        self, checks, *, exit_code=1, image=None, health_check="checks", tags=None, meta=None
    ):
        super().__init__()
        self.driver = Driver()
        self.driver.exit_code, self.driver.image = exit_code, image
        update = UpdateStrategy(
            health_check=health_check, min_healthy_time=SECOND, healthy_deadline=300 * SECOND
        )
        group = {
            "services": [Service(name="a", provider="nomad", checks=checks, tags=tags)],
            "update": update,
        }
        self.alloc = allocation(task("a", attempts=10, meta=meta), group=group, deployment_id="d")

    @property
    def verdict(self):
        status = self.servers.reported[self.alloc.id].deployment_status
        return status and status.healthy

    @property
    def is_out_of_retries(self):
        return is_out_of_retries(self.servers.reported[self.alloc.id])

    async def traffic(self, seconds):
        """Return whether the instance gets traffic after each of the next seconds."""
        if self.alloc.id not in self.servers.reported:
            self.servers.want(self.alloc)
        history = []
        for _ in range(seconds):
            await asyncio.sleep(1)
            history.append(any(not row.status for row in self.servers.services.values()))
        return history


class ProbedDriver(Driver):
    """Records the probes that run. Those in `passing` pass."""

    def __init__(self):
        super().__init__()
        self.passing, self.probes = {"readinessProbe"}, []

    async def exec(self, task_id, command, *, tty, inputs):
        self.probes.append(command[0])
        yield ExecOutput(channel="exit", exit_code=0 if command[0] in self.passing else 1)


def starting_pod():
    """Its startup probe has 50 seconds to pass, and its liveness probe would allow only one."""
    checks = kubernetes(
        startupProbe={"failureThreshold": 6},
        readinessProbe={},
        livenessProbe={"failureThreshold": 1, "periodSeconds": 1},
    )
    release = Release(checks, meta={STARTUP_CHECK: checks[-1].name})
    release.driver = ProbedDriver()
    return release


def restarts(release):
    return release.servers.reported[release.alloc.id].task_states["a"].restarts


async def test_a_startup_probe_holds_back_the_others_and_stops_once_it_has_passed():
    release = starting_pod()
    async with release.running():
        assert not any(await release.traffic(25))
        assert set(release.driver.probes) == {"startupProbe"}
        release.driver.passing |= {"startupProbe", "livenessProbe"}
        assert (await release.traffic(15))[-1]
        release.driver.passing.remove("startupProbe")
        release.driver.probes.clear()
        assert all(await release.traffic(100))
        assert set(release.driver.probes) == {"readinessProbe", "livenessProbe"}
    async with release.running():
        assert (await release.traffic(100))[-1]
        assert (release.verdict, restarts(release)) == (True, 0)
        release.driver.passing.remove("livenessProbe")
        await release.traffic(5)
        release.driver.passing.add("livenessProbe")
        assert not any(await release.traffic(30))
        assert restarts(release) == 1


async def test_a_startup_probe_that_never_passes_restarts_the_task():
    release = starting_pod()
    async with release.running():
        assert not any(await release.traffic(70))
        assert (bool(release.verdict), restarts(release)) == (False, 1)


SOURCES = {
    "compose": compose,
    "swarm": lambda: compose(swarm=True),
    "readiness": lambda: kubernetes(readinessProbe={}),
    "liveness": lambda: kubernetes(livenessProbe={}),
    "marathon": marathon,
    "ecs": ecs,
}


@pytest.mark.parametrize("source", SOURCES)
async def test_an_instance_whose_check_exits_with_1_never_gets_traffic(source):
    release = Release(SOURCES[source]())
    async with release.running():
        assert not any(await release.traffic(60))
        assert release.is_out_of_retries == (source in ("compose", "swarm"))


@pytest.mark.parametrize("source", SOURCES)
async def test_a_healthy_instance_keeps_its_traffic_until_the_third_failure(source):
    release = Release(SOURCES[source](), exit_code=0)
    async with release.running():
        assert (await release.traffic(5))[-1]
        release.driver.exit_code = 1
        assert 22 <= (await release.traffic(40)).index(False) <= 28
        assert len(release.driver.started) == (1 if source in ("compose", "readiness") else 2)


async def test_exit_code_1_of_a_native_check_is_a_warning_that_gets_traffic():
    release = Release(NATIVE)
    async with release.running():
        assert all((await release.traffic(60))[3:])
        assert release.verdict is None


@pytest.mark.parametrize("swarm", [False, True])
async def test_a_release_fails_after_its_start_period_and_retries(swarm):
    release = Release(compose(swarm, start_period="65s", retries=2))
    async with release.running():
        await release.traffic(74)
        assert release.verdict is None
        await release.traffic(14)
        assert release.is_out_of_retries


async def test_a_slow_pod_may_fail_its_readiness_probe_any_number_of_times():
    release = Release(kubernetes(readinessProbe={}, livenessProbe={"initialDelaySeconds": 600}))
    async with release.running():
        assert not any(await release.traffic(200))
        release.driver.exit_code = 0
        assert (await release.traffic(15))[-1]
        assert release.verdict is True


async def test_a_pod_is_ready_after_its_initial_delay_and_success_threshold():
    probe = {"initialDelaySeconds": 30, "successThreshold": 2}
    release = Release(kubernetes(readinessProbe=probe), exit_code=0)
    async with release.running():
        assert 38 <= (await release.traffic(50)).index(True) <= 42


async def test_an_agent_restart_does_not_repeat_the_start_period():
    release = Release(compose(start_period="100s"), exit_code=0)
    async with release.running():
        await release.traffic(110)
    release.driver.exit_code = 1
    async with release.running():
        assert 18 <= (await release.traffic(40)).index(False) <= 34


async def test_a_restarted_task_gets_no_traffic_until_it_passes_again():
    release = Release(compose(interval="5m"), exit_code=0)
    release.driver.script("a", Script(runs_s=10, exit_code=1), Script())
    async with release.running():
        assert (await release.traffic(9))[-1]
        release.driver.exit_code = 1
        assert not any((await release.traffic(30))[2:])
        release.driver.exit_code = 0
        assert (await release.traffic(15))[-1]


@pytest.mark.parametrize("checks", [None, NATIVE])
async def test_an_image_check_controls_traffic_and_fails_the_release(checks):
    release = Release(checks, exit_code=0, image="starting")
    async with release.running():
        assert any(await release.traffic(20)) == bool(checks)
        assert release.verdict is None
        release.driver.image = "unhealthy"
        assert not (await release.traffic(20))[3]
        assert release.is_out_of_retries
        release.driver.image = "healthy"
        assert (await release.traffic(3))[-1]


async def test_a_job_that_ignores_checks_gets_traffic_despite_its_image_check():
    release = Release(None, image="unhealthy", health_check="task_states")
    async with release.running():
        assert (await release.traffic(5))[-1]
        assert release.verdict is True


def gates(**fields):
    text = json.dumps({"services": {"a": {"image": "redis", **fields}}})
    group = imported("compose", text, options={"compose_semantics": True}).group()
    return [gated_ports(service.tags) for service in group.services]


def test_only_declared_tcp_ports_without_a_health_check_are_gated():
    fields = {"ports": ["81:80", "53:53/udp"], "expose": [90], "x-nomadpy-expose": "a.test:80"}
    assert gates(**fields) == [{80: False, 90: False}, {80: False}, {80: True}, {}]
    assert not any(gates(**fields, healthcheck={"test": "c"}))
    assert not any(gates(**fields, healthcheck={"disable": True}))
    assert not any(gates(expose=["3000-3050"]))


@pytest.fixture
def listening(monkeypatch):
    ports = set()

    async def connect(self, spec):
        return Outcome(status="success" if spec.port in ports else "failure", output="")

    monkeypatch.setattr(Probes, "_connect", connect)
    return ports


@pytest.mark.parametrize("kind", ["await", "require"])
async def test_traffic_and_the_deployment_wait_until_the_port_has_opened(listening, kind):
    release = Release(None, tags=[f"nomadpy.{kind}-port=80"])
    async with release.running():
        assert not any(await release.traffic(30))
        assert release.verdict is None
        listening.add(80)
        assert all((await release.traffic(6))[1:])
        assert release.verdict is True
    async with release.running():
        assert all(await release.traffic(10))
        listening.clear()
        assert all(await release.traffic(10))


@pytest.mark.parametrize(("kind", "verdict"), [("await", True), ("require", False)])
async def test_only_a_required_port_that_stays_closed_fails_a_deployment(listening, kind, verdict):
    release = Release(None, tags=[f"nomadpy.{kind}-port=80"])
    async with release.running():
        assert not any(await release.traffic(58))
        assert any(await release.traffic(250)) is verdict
        assert release.verdict is verdict


@pytest.mark.parametrize(("opens_late", "wait_s"), [(False, 5), (True, 60)])
async def test_only_a_port_that_never_opened_gets_a_short_wait_next_time(
    listening, opens_late, wait_s
):
    release = Release(None, tags=["nomadpy.await-port=80"])
    release.driver.script("a", Script(runs_s=100, exit_code=1), Script())
    async with release.running():
        assert all((await release.traffic(80))[63:])
        listening.update([80] * opens_late)
        assert all(await release.traffic(10))
        listening.clear()
        assert wait_s <= (await release.traffic(100)).count(False) <= wait_s + 10


async def test_an_images_health_check_replaces_the_port_gate(listening):
    release = Release(None, image="healthy", tags=["nomadpy.require-port=80"])
    async with release.running():
        assert (await release.traffic(5))[-1]
