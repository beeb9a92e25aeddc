"""Image pulls and garbage collection, with a real daemon and a registry on loopback."""

import asyncio
import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import docker
import pytest

from nomadpy.agent.drivers.base import DriverError, TaskConfig, TaskHandle
from nomadpy.agent.drivers.docker.driver import DockerDriver
from nomadpy.agent.drivers.docker.image.images import image_name, is_latest
from nomadpy.agent.drivers.docker.policy import DockerPolicy, GCPolicy
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.errors import NotFoundError
from tests.support.agent.container_tasks import log_text, make_driver, make_task
from tests.support.agent.image_registry import Registry, registry
from tests.support.docker_daemon import IMAGE, PrivateDocker
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


@pytest.fixture
def images() -> Iterator[Registry]:
    with registry() as server:
        yield server


async def run_image(
    driver: DockerDriver, root: Path, image: str, **kwargs: Any
) -> tuple[str, list[str]]:
    """Return the output and startup warnings of a task with this image."""
    before = log_text(root) if (root / "alloc/logs").exists() else ""
    task = make_task(root, "cat /says", more={"image": image, **kwargs})
    started = await driver.start(task)
    assert (await driver.wait(task.id)).successful
    await driver.destroy(task.id)
    return log_text(root).removeprefix(before), started.warnings


async def test_only_latest_is_pulled_at_every_start(
    docker_host: str, tmp_path: Path, images: Registry
) -> None:
    driver = make_driver(docker_host)
    latest = images.push("app", "latest", says="one\n")
    fixed = images.push("app", "1.0", says="one\n")
    bare = latest.removesuffix(":latest")
    assert await run_image(driver, tmp_path, latest) == ("one\n", [])
    images.push("app", "latest", says="two\n")
    assert await run_image(driver, tmp_path, bare) == ("two\n", [])
    assert (await run_image(driver, tmp_path, fixed))[0] == "one\n"
    digest = f"{bare}@{(await driver._engine.image(latest) or {})['RepoDigests'][0].split('@')[1]}"
    images.push("app", "1.0", says="two\n")
    images.requests.clear()
    assert (await run_image(driver, tmp_path, fixed))[0] == "one\n"
    assert (await run_image(driver, tmp_path, digest))[0] == "two\n"
    assert images.requests == []
    assert (await run_image(driver, tmp_path, fixed, force_pull=True))[0] == "two\n"
    await driver.close()


async def test_an_image_is_loaded_only_from_a_regular_file_of_the_allocation(
    docker_host: str, tmp_path: Path, images: Registry
) -> None:
    driver = make_driver(docker_host, allow_image_load=True)
    root, name = tmp_path / "allocation", images.push("packed", "1.0", says="packed\n")
    await run_image(driver, root, name)
    with contextlib.closing(docker.APIClient(docker_host)) as client:
        (tmp_path / "image.tar").write_bytes(b"".join(client.get_image(name)))
        client.remove_image(name)
    images.forget()
    (root / "web/local/link.tar").symlink_to(tmp_path / "image.tar")
    os.mkfifo(root / "web/local/pipe.tar")
    for file, reason in (
        ("link.tar", "is outside the allocation"),
        ("pipe.tar", "not a regular file"),
    ):
        with pytest.raises(DriverError, match=reason):
            await run_image(driver, root, name, load=file)
    (tmp_path / "image.tar").rename(root / "web/local/image.tar")
    assert await run_image(driver, root, name, load="image.tar") == ("packed\n", [])
    await driver.close()


async def test_an_image_missing_from_the_registry_only_warns_if_cached(
    docker_host: str, tmp_path: Path, images: Registry
) -> None:
    driver = make_driver(docker_host)
    name = images.push("lost", "latest", says="here\n")
    await run_image(driver, tmp_path, name)
    images.forget()
    text, (warning,) = await run_image(driver, tmp_path, name)
    assert text == "here\n"
    assert f"Failed to pull `{name}`" in warning
    assert "Using the image already on this node" in warning
    with pytest.raises(DriverError, match="Failed to pull"):
        await run_image(driver, tmp_path, name, force_pull=True)
    await driver.close()


async def test_tasks_that_start_together_share_one_pull(
    docker_host: str, tmp_path: Path, images: Registry
) -> None:
    driver = make_driver(docker_host)
    name = images.push("many", "latest", says="x\n")
    await run_image(driver, tmp_path / "first", name)
    images.requests.clear()
    await run_image(driver, tmp_path / "first", name)
    requests_per_pull = len(images.requests)
    images.requests.clear()
    await asyncio.gather(*(run_image(driver, tmp_path / str(n), name) for n in range(5)))
    assert len(images.requests) <= 2 * requests_per_pull
    await driver.close()


def driver_with_gc(endpoint: str, directory: Path, delay: str = "1s") -> DockerDriver:
    policy = DockerPolicy(endpoint=endpoint, gc=GCPolicy(image_delay=delay))
    return DockerDriver(SystemClock(), policy, state_dir=str(directory))


async def present(driver: DockerDriver, name: str) -> bool:
    return await driver._engine.image(name) is not None


async def gone(driver: DockerDriver, name: str) -> None:
    async with asyncio.timeout(20):
        while await present(driver, name):
            await asyncio.sleep(0.1)


async def test_an_unused_image_is_removed_after_the_delay(
    docker_host: str, tmp_path: Path, images: Registry
) -> None:
    driver = driver_with_gc(docker_host, tmp_path)
    used = images.push("used", "1", says="used\n")
    old = images.push("old", "latest", says="old\n")
    task = make_task(tmp_path / "long", "cat /says; sleep 300", more={"image": used})
    await driver.start(task)
    await run_image(driver, tmp_path / "short", old)
    first = (await driver._engine.image(old) or {})["Id"]
    images.push("old", "latest", says="new\n")
    await run_image(driver, tmp_path / "short", old)
    # The tag has moved, but the driver still owns the old image.
    await gone(driver, old)
    await gone(driver, first)
    assert await present(driver, used)
    await driver.close()
    # The next agent knows what this one pulled.
    following = driver_with_gc(docker_host, tmp_path)
    await following.fingerprint()
    await following.recover(TaskHandle(driver="docker", task_id=task.id), task)
    await until(lambda: "used" in log_text(tmp_path / "long"))
    assert await present(following, used)
    await following.stop(task.id, signal="SIGKILL", timeout_s=5)
    await following.destroy(task.id)
    await gone(following, used)
    await following.close()


async def test_a_task_that_starts_while_its_image_is_removed_gets_it_again(
    docker_host: str, tmp_path: Path, images: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    driver = make_driver(docker_host)
    name = images.push("raced", "1", says="again\n")
    await run_image(driver, tmp_path, name)
    engine = driver._engine
    inspect_image, removed = engine.image, []

    async def seen_then_removed(requested: str) -> dict[str, Any] | None:
        info = await inspect_image(requested)
        if info is not None and not removed:
            removed.append(requested)
            await engine.remove_image(requested)
        return info

    monkeypatch.setattr(engine, "image", seen_then_removed)
    assert await run_image(driver, tmp_path, name) == ("again\n", [])
    assert removed == [name]
    await driver.close()


async def test_a_container_of_the_same_name_left_by_a_stopped_daemon_is_replaced(
    private_docker: PrivateDocker, tmp_path: Path
) -> None:
    driver = make_driver(private_docker.endpoint)
    task = make_task(tmp_path, "echo up; sleep 300")
    await driver.start(task)
    await until(lambda: log_text(tmp_path) == "up\n")
    engine = driver._engine
    await engine.kill(driver._tasks[task.id].container, "SIGKILL")
    private_docker.kill()
    await asyncio.to_thread(private_docker.start)
    result = await driver.wait(task.id)
    # Docker reports 255 if it was killed before it stored the exit status.
    assert result.signal == 9 or result.exit_code == 255
    # The restart policy starts it again, although nobody removed the old container.
    driver._tasks.clear()
    await driver.start(task)
    await until(lambda: log_text(tmp_path) == "up\nup\n")
    await driver.stop(task.id, signal="SIGKILL", timeout_s=5)
    await driver.destroy(task.id)
    await driver.close()


async def test_foreign_and_in_use_images_are_kept(
    docker_host: str, tmp_path: Path, images: Registry
) -> None:
    driver = driver_with_gc(docker_host, tmp_path)
    engine = driver._engine
    kept = images.push("kept", "latest", says="kept\n")
    async for _ in engine.pull(kept):
        pass
    in_use = images.push("taken", "1", says="taken\n")
    last = images.push("last", "1", says="last\n")
    await run_image(driver, tmp_path / "a", kept)
    long = make_task(tmp_path / "c", "sleep 300", more={"image": in_use})
    await driver.start(long)
    container = await engine.create(f"others-{tmp_path.name}", {"Image": in_use, "Cmd": ["sleep"]})
    await driver.stop(long.id, signal="SIGKILL", timeout_s=5)
    await driver.destroy(long.id)
    task = make_task(tmp_path / "b", "true", config={"image": IMAGE, "command": "true"})
    await driver.start(task)
    await driver.wait(task.id)
    await driver.destroy(task.id)
    await run_image(driver, tmp_path / "a", last)
    # This image is the newest, so the delay has passed for the others too.
    await gone(driver, last)
    assert [await present(driver, name) for name in (kept, IMAGE, in_use)] == [True] * 3
    await engine.remove(container)
    await gone(driver, in_use)
    await driver.close()


@pytest.mark.parametrize("content", [b"", b"[]", b'{"\xff": {}}', b'{"a": {"names": 1}}'])
async def test_a_corrupt_pull_list_does_not_break_the_driver(
    tmp_path: Path, content: bytes
) -> None:
    (tmp_path / "docker-images.json").write_bytes(content)
    driver = driver_with_gc("unix:///nonexistent", tmp_path)
    await driver._images.watch()
    assert driver._images._pulled == {}
    await driver.close()


@pytest.mark.parametrize(
    ("image", "name", "latest"),
    [
        ("app", "app:latest", True),
        ("https://host:5000/app", "host:5000/app:latest", True),
        ("host:5000/app:1", "host:5000/app:1", False),
        ("app:latest@sha256:00", "app:latest@sha256:00", False),
        ("app:not-latest", "app:not-latest", False),
    ],
)
def test_a_name_without_a_tag_means_latest(image: str, name: str, latest: bool) -> None:
    assert image_name(image) == name
    assert is_latest(name) is latest


class Preparation:
    """A fake `Preparing` with preset variables."""

    def __init__(self, **variables: dict[str, str]) -> None:
        self.variables = variables
        self.messages: list[str] = []

    def tell(self, message: str) -> None:
        self.messages.append(message)

    async def variable(self, path: str) -> dict[str, str]:
        if path not in self.variables:
            raise NotFoundError("variable not found")
        return self.variables[path]


async def test_credentials_come_from_a_variable_and_are_shown_nowhere(
    docker_host: str, tmp_path: Path, images: Registry, caplog: pytest.LogCaptureFixture
) -> None:
    driver = make_driver(docker_host)
    name = images.push("private", "1", says="private\n")
    images.login = "robot:hunter2"
    preparation = Preparation(
        good={"username": "robot", "password": "hunter2"},
        old={"username": "robot", "password": "hunter1"},
        empty={"user": "robot"},
    )

    def task(variable: str, **kwargs: Any) -> TaskConfig:
        auth = [{"variable": variable}]
        return make_task(tmp_path, "cat /says", more={"image": name, "auth": auth, **kwargs})

    messages = []
    for variable, reason in (
        ("none", "variable 'none': variable not found"),
        ("empty", "add the items username and password"),
        ("old", "Failed to pull"),
    ):
        with pytest.raises(DriverError, match=reason) as caught:
            await driver.make_ready(task(variable), preparation)
        assert caught.value.recoverable
        messages.append(caught.value.message)
    with pytest.raises(DriverError, match="Failed to pull"):
        await driver.make_ready(task("none", auth_soft_fail=True), preparation)
    ready = await driver.make_ready(task("good"), preparation)
    await driver.start(ready)
    assert (await driver.wait(ready.id)).successful
    assert log_text(tmp_path) == "private\n"
    await driver.destroy(ready.id)
    await driver.close()
    outputs = [
        *messages,
        *preparation.messages,
        repr(ready),
        *(repr(vars(r)) for r in caplog.records),
    ]
    assert not any("hunter" in text for text in outputs)
    assert any(text.startswith("Pulling without credentials") for text in preparation.messages)


async def test_canceling_a_start_aborts_the_pull(
    docker_host: str, tmp_path: Path, images: Registry
) -> None:
    driver = make_driver(docker_host)
    name = images.push("large", "1", says="large\n")
    images.flows.clear()
    tasks = [make_task(tmp_path / str(n), "cat /says", more={"image": name}) for n in range(2)]
    preparation = Preparation()
    starts = [asyncio.create_task(driver.make_ready(task, preparation)) for task in tasks]
    await until(lambda: images.partial_downloads and len(preparation.messages) == 2)
    starts[0].cancel()
    await asyncio.wait(starts[:1])
    images.flows.set()
    assert (await starts[1]).fetched["image"].startswith("sha256:")
    other = images.push("other", "1", says="other\n")
    images.flows.clear()
    images.partial_downloads = 0
    last = asyncio.create_task(
        driver.make_ready(make_task(tmp_path, "true", more={"image": other}), preparation)
    )
    await until(lambda: images.partial_downloads)
    last.cancel()
    await until(lambda: images.dropped)
    await driver.close()


async def test_a_private_image_runs_only_in_namespaces_that_can_pull_it(
    docker_host: str, tmp_path: Path, images: Registry
) -> None:
    name = images.push("team-a", "1", says="only for team a\n")
    images.login = "robot:hunter2"
    login = {"auth": [{"username": "robot", "password": "hunter2"}]}

    async def fetch(
        namespace: str, image: str = name, *, private: bool = True, **kwargs: Any
    ) -> str:
        """With a new agent process each time."""
        policy = DockerPolicy(endpoint=docker_host, private_images=private)
        driver = DockerDriver(SystemClock(), policy, state_dir=str(tmp_path))
        task = make_task(tmp_path, "true", namespace=namespace, more={"image": image, **kwargs})
        try:
            return (await driver.make_ready(task, Preparation())).fetched["image"]
        finally:
            await driver.close()

    image = await fetch("a", **login)
    with pytest.raises(DriverError, match="Failed to pull"):
        await fetch("b")
    assert await fetch("b", private=False) == image
    assert await fetch("c", **login) == image
    images.forget()
    assert await fetch("a") == await fetch("c") == image
