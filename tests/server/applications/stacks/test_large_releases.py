"""A release that does not fit in one log entry is staged in parts, and still starts all at once."""

import pytest

from nomadpy.feature_state.releases.commands import ReleaseStage
from nomadpy.feature_state.releases.schema import RELEASE_PARTS
from nomadpy.fsm.codec import serialize
from nomadpy.fsm.commands import Entry
from nomadpy.models.calls import JobWrite
from nomadpy.models.envelope import WriteOptions
from nomadpy.models.jobs.job import JobSubmission
from nomadpy.models.stacks.calls import ReleaseSubmit
from nomadpy.rpc.methods import releases
from nomadpy.runtime.errors import InvalidRequestError, NomadError
from nomadpy.server.applications.releases.writes import PART_BYTES
from tests.support.server.release_world import app_in, service, stack
from tests.support.server.server_world import running

NAMES = [f"part{number}" for number in range(10)]


def large(version, **fields):
    """Return a release of 4 MB."""
    source = JobSubmission(source=f"# {version}\n" * 100_000, format="hcl2")
    writes = (JobWrite(job=service(name, version), submission=source) for name in NAMES)
    return ReleaseSubmit(stack="app", jobs=tuple(writes), **fields)


def after_each_proposal(world, monkeypatch, observe):
    core = world.leader.server.core
    propose = core.propose

    async def observed(command, **options):
        applied = await propose(command, **options)
        await observe(command)
        return applied

    monkeypatch.setattr(core, "propose", observed)


async def test_a_large_release_starts_in_one_transaction_from_small_entries(monkeypatch):
    async with stack() as app:
        world = app.world
        sizes = []

        async def measure(command):
            sizes.append(len(serialize(Entry(now_ns=0, command=command))))

        after_each_proposal(world, monkeypatch, measure)
        await world.call(releases.SUBMIT, large(1))
        assert {job.job_modify_index for job in world.state.jobs()} == {app.release.create_index}
        assert (await app.result()).status == "deployed"
        # All members of an update group but the first wait in the release.
        await world.call(releases.SUBMIT, large(2, update_groups=(tuple(NAMES[:4]),)))
        assert [step.state for step in app.release.services].count("waiting") == 3
        assert (await app.result()).status == "deployed"
        assert app.running() == [(name, 2) for name in NAMES]
        assert world.state.job_submission("default", NAMES[3], 1).source.startswith("# 2")
        assert max(sizes) < PART_BYTES * 1.1
        assert not len(world.state.rows(RELEASE_PARTS))


async def test_a_repeated_request_is_one_release_and_leaves_no_parts():
    async with stack() as app:
        request = large(1, options=WriteOptions(request_id="once"))
        await app.world.call(releases.SUBMIT, request)
        first = app.release.id
        await app.world.call(releases.SUBMIT, request)
        assert app.release.id == first
        assert not len(app.world.state.rows(RELEASE_PARTS))


async def test_the_next_leader_deletes_the_parts_of_an_interrupted_release(monkeypatch):
    async with stack(3) as app:
        world = app.world
        leader = world.leading

        async def interrupt(command):
            if isinstance(command, ReleaseStage):
                raise InvalidRequestError("interrupted")

        after_each_proposal(world, monkeypatch, interrupt)
        monkeypatch.setattr(
            "nomadpy.server.applications.releases.writes.ReleaseUnstage", unreachable
        )
        with pytest.raises(NomadError, match="interrupted"):
            await world.call(releases.SUBMIT, large(1))
        assert len(world.state.rows(RELEASE_PARTS)) == 1
        await leader.crash(power=False)
        await world.has_leader()
        await world.until(lambda: not len(world.state.rows(RELEASE_PARTS)), "the cleanup")
        assert not list(world.state.jobs())


def unreachable(**_):
    raise InvalidRequestError("no longer the leader")


async def test_a_large_release_needs_a_finalized_upgrade():
    async with running(log_formats=(1, 15)) as world:
        await app_in(world)
        with pytest.raises(InvalidRequestError, match=r"over 3 MiB.*cluster finalize"):
            await world.call(releases.SUBMIT, large(1))
