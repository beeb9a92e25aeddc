"""Image settings, task options and log drivers on a real daemon.

The daemon's time zone is not UTC, which affects some log drivers.
"""

import json
from pathlib import Path

import pytest

from nomadpy.agent.drivers.base import DriverError, TaskConfig, TaskHandle
from nomadpy.models.jobs.resources import AllocatedMemoryResources, AllocatedTaskResources
from tests.support.agent.container_tasks import log_text, make_driver, make_task
from tests.support.agent.image_registry import registry
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


@pytest.mark.parametrize(("stop_signal", "expected"), [("SIGUSR1", "usr1"), ("", "term")])
async def test_a_container_gets_its_images_stop_signal(
    docker_host: str, tmp_path: Path, stop_signal: str, expected: str
) -> None:
    driver = make_driver(docker_host)
    script = "trap 'echo usr1; exit' USR1; trap 'echo term; exit' TERM; echo up; while :; do sleep 0.1; done"
    with registry() as images:
        name = images.push("signalled", stop_signal.lower() or "none", stop_signal=stop_signal)
        task = make_task(tmp_path, script, more={"image": name})
        await driver.start(task)
    await until(lambda: "up" in log_text(tmp_path))
    await driver.stop(task.id, signal="", timeout_s=10)
    assert (await driver.wait(task.id)).successful
    assert log_text(tmp_path) == f"up\n{expected}\n"
    await driver.destroy(task.id)
    await driver.close()


async def test_a_task_without_a_hard_limit_may_use_more_memory_than_its_share(
    docker_host: str, tmp_path: Path
) -> None:
    driver = make_driver(docker_host)
    memory = AllocatedMemoryResources(memory_mb=32, memory_max_mb=-1)
    task = make_task(
        tmp_path,
        "exec dd if=/dev/zero of=/dev/null bs=200M count=1",
        resources=AllocatedTaskResources(memory=memory),
    )
    await driver.start(task)
    assert (await driver.wait(task.id)).successful
    await driver.destroy(task.id)
    await driver.close()


async def test_cap_drop_applies_with_cap_add_all(docker_host: str, tmp_path: Path) -> None:
    driver = make_driver(docker_host, allow_caps=["all"])
    # Some virtual machines withhold sys_resource. Docker 20.10 needs it dropped there, and later versions reject that.
    version = (await driver._engine._json("GET", "/version"))["Version"]
    withheld = ["sys_resource"] if version.startswith("20.") else []
    for drop, allowed in ((["chown", *withheld], "no"), (withheld, "yes")):
        script = "echo > /tmp/f; busybox chown 5 /tmp/f 2>/dev/null && echo yes || echo no"
        task = make_task(tmp_path / allowed, script, more={"cap_add": ["all"], "cap_drop": drop})
        await driver.start(task)
        await driver.wait(task.id)
        assert log_text(tmp_path / allowed) == f"{allowed}\n"
        await driver.destroy(task.id)
    await driver.close()


@pytest.mark.parametrize(
    "logging",
    [
        {"type": "local"},
        # Nobody listens there; Docker keeps a copy that can be read.
        {"type": "syslog", "config": [{"syslog-address": "udp://127.0.0.1:1"}]},
    ],
    ids=lambda logging: str(logging["type"]),
)
@pytest.mark.parametrize("tty", [False, True])
async def test_each_line_is_logged_once_across_agent_restarts(
    docker_host: str, tmp_path: Path, logging: dict[str, object], tty: bool
) -> None:
    script = "i=0; while [ $i -lt 200 ]; do echo line $i; i=$((i+1)); sleep 0.01; done"
    task = make_task(tmp_path, script, more={"logging": logging, "tty": tty})
    driver = make_driver(docker_host, allow_log_drivers=["*"])
    handle = (await driver.start(task)).handle
    for lines in (20, 60):
        await until(lambda lines=lines: log_text(tmp_path).count("\n") > lines)
        await driver.close()
        driver = make_driver(docker_host, allow_log_drivers=["*"])
        await driver.recover(handle, task)
    assert (await driver.wait(task.id)).successful
    assert log_text(tmp_path).replace("\r", "") == "".join(f"line {i}\n" for i in range(200))
    await driver.destroy(task.id)
    await driver.close()


async def test_log_collection_stops_if_docker_keeps_no_log(
    docker_host: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    driver = make_driver(docker_host)
    task = make_task(tmp_path, "sleep 300", more={"logging": {"type": "none"}})
    await driver.start(task)
    follower = driver._tasks[task.id].follower
    assert follower is not None
    await until(follower.done)
    assert [r.getMessage() for r in caplog.records].count("container logs cannot be read back") == 1
    await driver.stop(task.id, signal="SIGKILL", timeout_s=5)
    await driver.destroy(task.id)
    await driver.close()


async def test_a_long_tty_line_arrives_intact(docker_host: str, tmp_path: Path) -> None:
    driver = make_driver(docker_host)
    # Docker stores it in pieces of 16 KiB.
    script = "head -c 100000 /dev/zero | busybox tr '\\0' x; echo; echo end"
    task = make_task(tmp_path, script, more={"tty": True})
    await driver.start(task)
    await driver.wait(task.id)
    assert log_text(tmp_path).replace("\r", "") == "x" * 100_000 + "\nend\n"
    await driver.destroy(task.id)
    await driver.close()


async def test_a_container_with_few_labels_is_found_after_an_unfinished_start(
    docker_host: str, tmp_path: Path
) -> None:
    task = make_task(tmp_path, "sleep 300")
    first = make_driver(docker_host, extra_labels=[])
    await first.start(task)
    await first.close()
    second = make_driver(docker_host, extra_labels=[])
    await second.recover(TaskHandle(driver="docker", task_id=task.id), task)
    await second.stop(task.id, signal="SIGKILL", timeout_s=5)
    await second.destroy(task.id)
    await second.close()


async def test_image_health_checks_are_followed_across_an_agent_restart(
    docker_host: str, tmp_path: Path
) -> None:
    driver = make_driver(docker_host)
    second = 1_000_000_000
    check = {
        "Test": ["CMD", "cat", "/alloc/ready"],
        "Interval": second // 5,
        "Timeout": 5 * second,
        "Retries": 1,
    }
    with registry() as images:
        name = images.push("checked", "1", health=check)
        task = make_task(tmp_path, "sleep 300", more={"image": name})
        handle = (await driver.start(task)).handle
    assert driver.failing_check(task.id)
    notice = await anext(driver.notices(task.id))
    assert notice.startswith("Image health check failed: exit code 1: cat: ")
    assert "exit code 1" in driver.failing_check(task.id)
    await driver.close()
    driver = make_driver(docker_host)
    await driver.recover(handle, task)
    assert "exit code 1" in driver.failing_check(task.id)
    (tmp_path / "alloc/ready").touch()
    assert await anext(driver.notices(task.id)) == "Image health check passed"
    assert driver.failing_check(task.id) == ""
    await driver.stop(task.id, signal="SIGKILL", timeout_s=5)
    await driver.destroy(task.id)
    off = make_task(tmp_path, "true", more={"image": name, "healthchecks": [{"disable": True}]})
    await driver.start(off)
    assert driver.failing_check(off.id) == ""
    assert [notice async for notice in driver.notices(off.id)] == []
    await driver.wait(off.id)
    await driver.destroy(off.id)
    await driver.close()


async def test_a_seccomp_profile_is_read_from_a_file_of_the_task(
    docker_host: str, tmp_path: Path
) -> None:
    driver = make_driver(docker_host, allow_security_opts=["seccomp=*"])
    profile = tmp_path / "web/local/profile.json"

    def task(option: str) -> TaskConfig:
        script = "busybox mkdir /tmp/x && echo made"
        return make_task(tmp_path, script, more={"security_opt": [f"seccomp={option}"]})

    # Allow by default, because a realistic allowlist would be long.
    rule = {"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO"}
    text = json.dumps({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [rule]})
    for option, reason in (
        ("/local/profile.json", "cannot be read: .*No such file"),
        ("/etc/passwd", "outside the allocation"),
        (text, "requires allow_privileged"),
        ("{}", "not a valid seccomp profile"),
    ):
        with pytest.raises(DriverError, match=reason):
            await driver.start(task(option))
    await driver.close()
    profile.write_text(text)
    driver = make_driver(docker_host, allow_privileged=True, allow_security_opts=["*"])
    rejected = task("/local/profile.json")
    await driver.start(rejected)
    assert not (await driver.wait(rejected.id)).successful
    assert "not permitted" in log_text(tmp_path, "stderr")
    await driver.destroy(rejected.id)
    await driver.close()
