"""A task's definition as seen from inside real containers and processes."""

from pathlib import Path
from typing import Any

import pytest

from nomadpy.agent.alloc_dir.task_dir import HostDirectories
from nomadpy.agent.drivers.docker.driver import DockerDriver
from nomadpy.agent.drivers.docker.policy import DockerPolicy
from nomadpy.agent.drivers.raw_exec import RawExecDriver, RawExecPolicy
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.task import Task
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy
from tests.support.agent.agent_world import World, allocation, kinds, task
from tests.support.docker_daemon import IMAGE, docker_host, private_docker

__all__ = ["docker_host", "private_docker"]

pytestmark = pytest.mark.real_time


class Node:
    """An agent on this host's disk, with real drivers."""

    def __init__(
        self, directory: Path, docker: str = "", env: dict[str, str] | None = None
    ) -> None:
        self.world = World()
        self.folder = directory / "alloc"
        self.world.directories = HostDirectories(self.folder, mount_secrets=False)
        clock = SystemClock()
        self.world.drivers["raw_exec"] = RawExecDriver(
            clock, RawExecPolicy(enabled=True), host_env=env
        )
        if docker:
            policy = DockerPolicy(endpoint=docker)
            self.world.drivers["docker"] = DockerDriver(clock, policy)

    async def run(self, *tasks: Task, **kwargs: Any) -> Allocation:
        """Return the allocation after all its tasks have exited."""
        alloc = allocation(*tasks, id=SystemEntropy().uuid(), kind="batch", **kwargs)
        servers = self.world.servers
        async with self.world.running(task_certificates=False):
            servers.want(alloc)
            await servers.until(
                lambda: servers.status(alloc.id) in ("complete", "failed"), within_s=40
            )
        return servers.reported[alloc.id]

    def output(self, alloc: Allocation, name: str = "task") -> str:
        return (self.folder / alloc.id / f"alloc/logs/{name}.stdout.0").read_text()


def contained(*command: str, **kwargs: Any) -> Task:
    config = {"image": IMAGE, "command": command[0], "args": list(command[1:])}
    return task(driver="docker", config={**config, **kwargs.pop("config", {})}, **kwargs)


def plain(*command: str, **kwargs: Any) -> Task:
    return task(
        driver="raw_exec", config={"command": command[0], "args": list(command[1:])}, **kwargs
    )


async def test_variables_name_the_containers_paths_in_arguments_and_environment(
    docker_host: str, tmp_path: Path
) -> None:
    node = Node(tmp_path, docker_host)
    script = (
        'ls -d "$1" $DATA; echo $FLAG; echo made > /local/shared/file; cat ${NOMAD_TASK_DIR}/b/file'
    )
    alloc = await node.run(
        contained(
            "sh",
            "-c",
            script,
            "sh",
            "${NOMAD_TASK_DIR}",
            env={"DATA": "${NOMAD_ALLOC_DIR}/data", "FLAG": "--secrets=${NOMAD_SECRETS_DIR}"},
            # The left side of a volume is the host's.
            config={
                "volumes": ["${NOMAD_TASK_DIR}/shared:${NOMAD_TASK_DIR}/b"],
                "work_dir": "${NOMAD_TASK_DIR}",
            },
        )
    )
    assert alloc.client_status == "complete", alloc.task_states
    assert sorted(node.output(alloc).splitlines()) == [
        "--secrets=/secrets", "/alloc/data", "/local", "made",
    ]  # fmt: skip


async def test_a_plain_task_can_build_on_variables_of_its_host(tmp_path: Path) -> None:
    node = Node(tmp_path, env={"PATH": "/usr/bin:/bin", "LANG": "C", "MY_TOKEN": "x"})
    script = 'echo $PATH; word=shell; echo $${word} ${word}; echo "$TOKEN"'
    alloc = await node.run(
        plain("sh", "-c", script, env={"PATH": "/opt/bin:${PATH}", "TOKEN": "${MY_TOKEN}"})
    )
    assert node.output(alloc) == "/opt/bin:/usr/bin:/bin\nshell shell\n${MY_TOKEN}\n"


async def test_an_undefined_variable_is_reported_at_task_start(
    tmp_path: Path,
) -> None:
    node = Node(tmp_path)
    alloc = await node.run(
        plain("echo", "${meta.rak}", "${NOMAD_DC}", env={"URL": "http://${DB_HOST}"})
    )
    assert "Task hook message" in kinds(alloc)
    assert alloc.task_states is not None
    messages = [event.message for event in alloc.task_states["task"].events or []]
    assert any("${DB_HOST} in Env; ${meta.rak} in Config" in text for text in messages)
    silent = await node.run(plain("echo", "$${HOME} ${NOMAD_DC}"))
    assert "Task hook message" not in kinds(silent)


async def test_docker_options_can_reference_task_files(docker_host: str, tmp_path: Path) -> None:
    node = Node(tmp_path, docker_host)
    mount = {"type": "bind", "source": "${NOMAD_ALLOC_DIR}/data", "target": "/data"}
    alloc = await node.run(contained("ls", "-d", "/data", config={"mount": [mount]}))
    assert node.output(alloc) == "/data\n"
