"""The probes of real programs. tests/drill/test_dependencies.py runs every dependency and fault on whole hosts."""

import asyncio
import contextlib
import errno
import os
import signal
import threading

import psutil
import pytest

from nomadpy.agent.dependencies import data_disk
from nomadpy.agent.dependencies.base import Reading
from nomadpy.agent.drivers import daemon_probe, supervised
from nomadpy.agent.ingress import runtime_api
from nomadpy.agent.ingress.supervision import haproxy_dependency
from nomadpy.agent.proxy.controller import client
from nomadpy.agent.proxy.controller.supervision import ProxySupervision
from nomadpy.agent.proxy.messages import Request
from nomadpy.agent.proxy.table import Table
from nomadpy.demo.leftovers import end_processes_of
from nomadpy.models.nodes.proxy import ProxiedService
from tests.support import docker_daemon
from tests.support.agent import container_tasks, plain_tasks
from tests.support.agent.ingress_world import HOST, ingress_node, route
from tests.support.waiting import until, wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

SHORT_S = 2.0


def is_stopped(thread_id):
    return psutil.Process(thread_id).status() == psutil.STATUS_STOPPED


@contextlib.contextmanager
def frozen(pid):
    process = psutil.Process(pid)
    process.suspend()
    try:
        # Signals are asynchronous, so another thread could still answer a request.
        wait(lambda: all(is_stopped(thread.id) for thread in process.threads()), "the SIGSTOP")
        yield
    finally:
        with contextlib.suppress(psutil.NoSuchProcess):
            process.resume()


async def test_haproxy_counts_its_crashes_and_serves_again_after_a_hang(tmp_path, monkeypatch):
    async with ingress_node(tmp_path) as node:
        haproxy = haproxy_dependency(node.haproxy)
        assert await haproxy.probe() == Reading()
        await node.serve(route("web", await node.instance("one")))

        async def has_restarted(times):
            return await haproxy.probe() == Reading(exits=times)

        await node.serve(route("web", await node.instance("two")))
        os.kill((await node.haproxy.api.worker()).pid, signal.SIGKILL)
        await until(lambda: has_restarted(1))
        await node.serve(route("web", await node.instance("three")))
        monkeypatch.setattr(runtime_api, "ANSWER_S", SHORT_S)
        with frozen((await node.haproxy.api.worker()).pid):
            assert (await haproxy.probe()).is_hung
            await haproxy.kill()
            await until(lambda: has_restarted(2))
        assert await node.responds(f"http://{HOST}") == 200


async def test_a_hung_proxy_is_killed_so_that_another_can_start(tmp_path, monkeypatch):
    proxy = client.ProxyClient(str(tmp_path))
    process, _ = ProxySupervision(proxy, lambda: True).dependencies()
    table = Table(services=[ProxiedService(namespace="default", name="web")])
    try:
        await proxy.ensure()
        status = await proxy.request(Request(op="table", table=table))
        assert await process.probe() == Reading()
        with frozen(status.pid), monkeypatch.context() as patch:
            patch.setattr(client, "ANSWER_S", SHORT_S)
            assert (await process.probe()).is_hung
            await process.kill()
            await until(lambda: not plain_tasks.is_alive(status.pid))
        assert (await process.probe()).problem == "the proxy and DNS process is not running"
        await proxy.ensure()
        assert await process.probe() == Reading(exits=1)
    finally:
        end_processes_of(tmp_path)


async def test_the_task_of_a_hung_supervisor_is_unknown_but_can_be_stopped(tmp_path, monkeypatch):
    driver, task = plain_tasks.make_driver(), plain_tasks.make_task(tmp_path, "sleep 300")
    (supervisors,) = driver.dependencies()
    started = await driver.start(task)
    assert await supervisors.probe() == Reading()
    monkeypatch.setattr(supervised, "PING_TIMEOUT_S", SHORT_S)
    monkeypatch.setattr(supervised, "HUNG_S", SHORT_S)
    with frozen((await driver._client(task).request("ping"))["pid"]):
        assert (await supervisors.probe()).alloc_ids == (task.alloc_id,)
        async with asyncio.timeout(30):
            await driver.stop(task.id, signal="SIGTERM", timeout_s=5)
    await until(lambda: not plain_tasks.is_alive(started.handle.state["pid"]))
    assert await supervisors.probe() == Reading(exits=1)
    await driver.destroy(task.id)
    await driver.close()


async def test_docker_and_containerd_are_told_apart(tmp_path, monkeypatch):
    docker = docker_daemon.PrivateDocker()
    driver = container_tasks.make_driver(docker.endpoint)
    _, containerd = driver.dependencies()
    try:
        assert await driver.probe() == Reading(), "a host without Docker has no failure"
        await asyncio.to_thread(docker.start)
        docker_daemon.import_image(docker.socket)
        task = container_tasks.make_task(tmp_path, "sleep 300")
        await driver.start(task)
        waiting = asyncio.ensure_future(driver.wait(task.id))
        assert await driver.probe() == await containerd.probe() == Reading()
        with monkeypatch.context() as patch:
            patch.setattr(daemon_probe, "TIMEOUT_S", SHORT_S)
            with frozen(docker._containerd.pid):
                assert (await containerd.probe()).problem == "Docker cannot reach containerd"
                assert await driver.probe() == Reading()
            with frozen(docker._daemon.pid):
                assert (await driver.probe()).problem == "Docker is not responding"
                assert await containerd.probe() == Reading()
        docker.kill()
        assert await containerd.probe() == Reading()
        assert (await driver.probe()).problem == "Docker is not responding"
        await asyncio.to_thread(docker.start)
        reading = await driver.probe()
        assert reading.exits
        assert not reading.problem
        await driver.stop(task.id, signal="SIGKILL", timeout_s=5)
        await waiting
    finally:
        await driver.close()
        docker.remove()


async def test_a_disk_that_rejects_or_holds_writes_fails_but_a_full_one_does_not(
    tmp_path, monkeypatch
):
    (disk,) = data_disk.DataDisk([str(tmp_path), str(tmp_path / "not yet")]).dependencies()
    assert await disk.probe() == Reading()
    assert not os.listdir(tmp_path)
    for number, problem in ((errno.ENOSPC, ""), (errno.EIO, "the data disk is not writable")):

        def fail(_, number=number):
            raise OSError(number, os.strerror(number))

        monkeypatch.setattr(os, "fsync", fail)
        assert (await disk.probe()).problem == problem
    thawed = threading.Event()
    monkeypatch.setattr(os, "fsync", lambda _: thawed.wait())
    monkeypatch.setattr(data_disk, "TIMEOUT_S", 0.1)
    try:
        assert (await disk.probe()).problem == "the data disk is not responding"
    finally:
        thawed.set()
