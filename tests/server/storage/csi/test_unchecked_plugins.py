"""A `csi_plugin` block that a version without CSI stored stays inactive until the job is submitted again."""

from contextlib import asynccontextmanager

import msgspec
import pytest

from nomadpy.agent.csi.node import NodeCSI
from nomadpy.feature_state.csi import plugin_refs
from nomadpy.fsm.commands import LogFormatSet
from nomadpy.models import calls
from nomadpy.models.envelope import QueryOptions, WriteOptions
from nomadpy.rpc.methods import jobs, operator
from nomadpy.server.cluster.peers.log_format import LogFormats
from nomadpy.simulator.csi.scenario import plugin_job
from nomadpy.simulator.csi.storage import BLOCK, CSIClient, Storage
from tests.support.server.acl_world import managed


class Upgrade:
    """A cluster with ACLs and one client."""

    def __init__(self, root):
        self.root, self.world = root, root.world
        self.client = CSIClient(self.world.cluster, 0, Storage(self.world.cluster.entropy))
        self.client.calm_down()
        self.client.start()

    async def submit(self, job=None):
        await self.root.write(jobs.REGISTER, calls.JobWrite(job=job or plugin_job(BLOCK)))

    async def raise_format(self, version):
        if version > self.world.state.log_format():
            await self.world.leader.server.core.propose(LogFormatSet(version=version))

    async def starts_as_plugin(self, action):
        """Return whether the task that `action` starts gets a socket."""
        old = self.client.driver.running()
        await action
        (process,) = await self.world.until(
            lambda: [p for p in self.client.driver.running() if all(p is not o for o in old)],
            seconds=90,
        )
        return "CSI_ENDPOINT" in process.config.env

    async def reboot(self):
        await self.client.crash(power=True)
        self.client.start()

    async def event(self, text):
        await self.world.until(
            lambda: text in str(self.world.state.allocs_by_job("default", BLOCK))
        )


@pytest.fixture
def format_9(monkeypatch):
    monkeypatch.setattr(LogFormats, "common", lambda _: 9)
    monkeypatch.setattr("nomadpy.fsm.formats.PREVIOUS", 9)

    @asynccontextmanager
    async def cluster():
        async with managed() as root:
            yield Upgrade(root)

    return cluster


@pytest.mark.parametrize("formats", [(11,), (10, 11)])
async def test_only_a_new_submission_activates_the_block(format_9, formats):
    async with format_9() as c:
        assert not await c.starts_as_plugin(c.submit())
        await c.event("submit the job again")
        for version in formats:
            await c.raise_format(version)
            assert not await c.starts_as_plugin(c.reboot())
        assert not plugin_refs(c.world.state)
        inspected = msgspec.json.decode(msgspec.json.encode(c.world.state.job("default", BLOCK)))
        assert await c.starts_as_plugin(c.submit(inspected))
        await c.event("Plugin became healthy")
        revert = c.root.write(jobs.REVERT, calls.JobRevert(job_id=BLOCK, version=0))
        assert not await c.starts_as_plugin(revert)


async def test_restoring_an_old_snapshot_does_not_activate_the_block(format_9):
    async with format_9() as c:
        assert not await c.starts_as_plugin(c.submit())
        server, token = c.world.leader.server, c.root.secret
        save = calls.Read(options=QueryOptions(token=token))
        async with server.open(operator.SNAPSHOT_SAVE, save) as stream:
            await stream.receive()
            saved = await stream.receive()
        await c.raise_format(11)
        restore = calls.Write(options=WriteOptions(token=token))
        async with server.open(operator.SNAPSHOT_RESTORE, restore) as stream:
            await stream.send(saved)
            await stream.finish()
            await stream.receive()
        assert not await c.starts_as_plugin(c.reboot())


async def test_a_plugin_that_is_already_active_stays_active(format_9, monkeypatch):
    async def activate_anything(*_):
        """As the release of format 10 does."""

    async with format_9() as c:
        with monkeypatch.context() as patch:
            patch.setattr(NodeCSI, "check_plugin", activate_anything)
            await c.submit()
            await c.event("Plugin became healthy")
        for version in (10, 11):
            await c.raise_format(version)
            await c.root.write(jobs.DEREGISTER, calls.JobDeregister(job_id=BLOCK))
            await c.world.until(lambda: not c.client.tasks())
            revert = c.root.write(jobs.REVERT, calls.JobRevert(job_id=BLOCK, version=0))
            assert await c.starts_as_plugin(revert)


async def test_a_job_from_format_10_is_trusted_even_if_it_has_never_run(format_9):
    async with format_9() as c:
        await c.client.crash(power=True)
        await c.raise_format(10)
        await c.submit()
        await c.raise_format(11)
        assert await c.starts_as_plugin(c.reboot())
