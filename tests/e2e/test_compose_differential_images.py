"""While tags move or vanish and the registry fails, every instance runs the same image as it does on Docker Compose.

Before each action, the tags move to a new version. Each action is drawn once with a working registry, and once with a fault.
NOMADPY_COMPOSE_SEEDS="4 5" selects other seeds.

One difference is intended. If `pull_policy: always` cannot pull, Compose fails, but nomadpy warns and deploys the image that it has.
"""

import contextlib
import os
import random
import signal

import pytest

from tests.e2e.test_compose_differential import SEEDS
from tests.support.compose_site import App, compose_site, service
from tests.support.docker_daemon import PrivateDocker
from tests.support.partners import partner
from tests.support.registry import running_registry
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

ACTIONS = ("crash", "scale", "environment", "policy", "down", "up", "up -pull")
FAULTS = ("deleted tags", "deleted images", "outage")
REGISTRY_ADDRESS = "10.88.0.1"
DOCKER_FLAGS = (
    f"--insecure-registry={REGISTRY_ADDRESS}/32",
    *os.environ.get("NOMADPY_TEST_DOCKERD_FLAGS", "").split(),
)


@pytest.fixture(scope="module")
def site():
    with compose_site(*DOCKER_FLAGS) as running:
        yield running


@pytest.fixture(scope="module")
def compose_docker(site):
    """Compose has its own daemon, so that `nomadpy up` cannot use or change the images that Compose has pulled."""
    docker = PrivateDocker(flags=DOCKER_FLAGS)
    try:
        docker.start()
        yield docker
    finally:
        docker.remove()


class Side(App):
    """A project, observed only through the Docker daemon that runs it."""

    def __init__(self, site, directory, daemon):
        super().__init__(site, directory)
        self.endpoint = daemon.endpoint

    def docker(self, *words):
        return self.run("docker", *words, DOCKER_HOST=self.endpoint).split()

    def containers(self, name):
        return self.docker("ps", "-q", "-f", "status=running", "-f", f"label=compared={name}")

    def wait_for_count(self, name, count):
        wait(lambda: len(self.containers(name)) == count, f"{count} of {name}", seconds=60)

    def versions(self, name):
        return [self.docker("exec", id_, "cat", "/version")[0] for id_ in self.containers(name)]

    def pids(self, name):
        containers = self.containers(name)
        return {
            int(self.docker("inspect", "-f", "{{.State.Pid}}", container)[0])
            for container in containers
        }

    def crash(self, name):
        """Kill an instance as the kernel would. Docker does not restart one after `docker kill`."""
        before = self.pids(name)
        victim = max(before)
        assert victim > 0
        os.kill(victim, signal.SIGKILL)
        wait(lambda: not os.path.exists(f"/proc/{victim}"), "the process to exit")

        def has_restarted():
            # The crashed container can be removed between the listing and the inspection.
            with contextlib.suppress(AssertionError):
                return len(self.pids(name) - {0, victim}) == len(before)

        wait(has_restarted, f"{name} of {self.name} to restart", seconds=120)


class ProjectPair:
    def __init__(self, site, compose_docker, registry, directory, seed):
        self.random, self.registry, self.seed = random.Random(seed), registry, seed
        self.theirs = Side(site, directory / f"docker{seed}", compose_docker)
        self.ours = Side(site, directory / f"ours{seed}", site.node_docker)
        self.version, self.published = 0, []
        self.tags = {"db": "db", "web": "web:main"}
        self.services = {
            name: service(*volumes, scale=1, labels={"compared": name})
            for name, volumes in (("db", ["data:/data"]), ("web", []))
        }
        self._multi_platform = self.random.choice(list(self.services))

    def move_tags(self):
        self.version += 1
        for name, tag in self.tags.items():
            digest = self.registry.publish(
                tag,
                f"{name}-{self.seed}.{self.version}",
                created=f"{1990 + self.version}-01-01T00:00:00Z",
                architectures=("arm64", "amd64") if name == self._multi_platform else (),
            )
            self.published.append((name, digest))

    def inject(self, fault):
        """A fault affects both images. If only one pull fails, chance decides whether Compose finishes the other."""
        if fault == "outage":
            self.registry.stop()
        elif fault == "deleted tags":
            for tag in self.tags.values():
                self.registry.delete_tag(tag)
        elif fault == "deleted images":
            while self.published:
                self.registry.delete_manifest(*self.published.pop())

    def edit(self, action, name):
        chosen = self.services[name]
        if action == "scale":
            chosen["scale"] = chosen["scale"] % 3 + 1
        elif action == "environment":
            chosen["environment"] = {"STEP": str(self.version)}
        elif action == "policy":
            removed = [entry.pop("pull_policy", None) for entry in self.services.values()]
            if not any(removed):
                chosen["pull_policy"] = "always"
        elif action == "other tag":
            self.tags[name] = f"{name}:{self.version}"
            self.move_tags()
        elif action == "down":
            self.down()

    def compose(self, *words):
        program = partner("docker-compose")
        return self.theirs.attempt(program, *words, DOCKER_HOST=self.theirs.endpoint)

    def up(self, pull=False):
        for name, tag in self.tags.items():
            self.services[name]["image"] = f"{self.registry.host}/{tag}"
        for side in (self.theirs, self.ours):
            side.define(self.services, volumes={"data": {}})
        theirs = self.compose("up", "--detach", *(["--pull=always"] if pull else []))
        failed = theirs.returncode != 0
        assert not failed or self.registry.host in theirs.stdout
        if pull:
            self.ours.cli("up", "-pull", status=1 if failed else 0)
        else:
            assert ('" keeps ' in self.ours.cli("up")) == failed
            if failed:
                assert self.compose("up", "--detach", "--pull=never").returncode == 0

    def down(self, *flags):
        assert self.compose("down", *flags).returncode == 0
        self.ours.cli("down", *flags)

    def compare(self):
        for name in self.services:
            expected = self.theirs.versions(name)
            self.ours.wait_for_count(name, len(expected))
            assert self.ours.versions(name) == expected

    def step(self, action, fault):
        print(f"Step: {action}, with {fault}")
        self.move_tags()
        self.inject(fault)
        if action == "crash":
            for name in self.services:
                self.theirs.crash(name)
                self.ours.crash(name)
        else:
            self.edit(action, self.random.choice(list(self.services)))
            self.up(pull=action == "up -pull")
        for name, definition in self.services.items():
            assert len(self.theirs.containers(name)) == definition["scale"]
        self.compare()
        self.registry.start()


@pytest.mark.parametrize("seed", SEEDS)
def test_every_instance_runs_the_image_that_compose_runs(site, compose_docker, tmp_path, seed):
    with running_registry(REGISTRY_ADDRESS) as registry:
        twins = ProjectPair(site, compose_docker, registry, tmp_path, seed)
        steps = [(action, "moved tags") for action in (*ACTIONS, "other tag")]
        steps += zip(ACTIONS, twins.random.sample(FAULTS * 3, len(ACTIONS)), strict=True)
        twins.random.shuffle(steps)
        try:
            for action, fault in [("up", "moved tags"), *steps]:
                twins.step(action, fault)
        finally:
            twins.down("-v")
