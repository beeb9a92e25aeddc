"""Which services of a failed release go back, and that a dry run predicts it."""

import asyncio
import contextlib

import msgspec
import pytest

from nomadpy.models import calls
from nomadpy.models.access.job_policy import HARD, SentinelPolicy
from nomadpy.models.nodes.volume_contents import InspectReply
from nomadpy.models.stacks.release import ReleaseResponse
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.methods import client, job_policies, releases
from nomadpy.server.organizations.job_policies.evaluate import evaluate
from tests.support.server.acl_world import managed
from tests.support.server.release_world import app_in, service, stack, submission, web

REMEDY = "set `deploy.update_config.failure_action: rollback`"


@contextlib.asynccontextmanager
async def stack_whose_volumes_hold(contents):
    """An "old" node lacks the method, and a "silent" one never replies."""

    async def inspect(_context, _request):
        if contents == "silent":
            await asyncio.Event().wait()
        return InspectReply(contents=contents)

    dispatcher = Dispatcher()
    if contents != "old":
        dispatcher.register(client.INSPECT_VOLUME, inspect)
    async with stack() as app, app.node.attached(dispatcher, app.world.servers[0].address):
        yield app


def site(version, path="/data", volume="a", **options):
    spec = service("site", version, volume=volume, **options)
    spec["TaskGroups"][0]["Tasks"][0]["VolumeMounts"][0]["Destination"] = path
    return spec


async def forecast(app, *specs):
    answer = await app.world.call(releases.SUBMIT, submission(*specs, dry_run=True))
    return msgspec.json.decode(answer.body, type=ReleaseResponse)


@pytest.mark.parametrize(
    ("contents", "path", "goes_back"),
    [
        ("plain", "/data", True),
        ("plain", "/var/lib/mysql", False),
        ("partly plain", "/app/uploads", True),
        ("partly plain", "/data", False),
        ("state", "/app/uploads", False),
        ("unknown", "/app/uploads", False),
        ("old", "/app/uploads", False),
        ("silent", "/app/uploads", False),
    ],
)
async def test_only_a_volume_that_may_be_a_database_blocks_a_revert(contents, path, goes_back):
    async with stack_whose_volumes_hold(contents) as app:
        await app.up(site(1, path, image="x"), service("worker", 1, image="x"))
        broken = site(2, path, image="y", fails=True), service("worker", 2, image="y")
        predicted = (await forecast(app, *broken)).not_reverted
        assert await app.history() == ["deployed"]
        release = await app.up(*broken)
        if goes_back:
            assert app.running() == [("site", 1), ("worker", 1)]
            assert not predicted
        else:
            assert app.running() == [("worker", 2)]
            assert path in predicted["site"]
            assert predicted["site"].endswith(REMEDY)
            assert set(release.notes) == {
                f'"{job_id}" was not reverted, because {why.partition(";")[0]}.'
                for job_id, why in predicted.items()
            }


async def test_the_suggested_setting_reverts_a_service_with_a_database():
    async with stack_whose_volumes_hold("state") as app:
        await app.up(site(1))
        broken = site(2, fails=True, AutoRevert=True)
        assert not (await forecast(app, broken)).not_reverted
        await app.up(broken)
        assert app.running() == [("site", 1)]


async def test_a_service_whose_volumes_have_changed_stays():
    async with stack_whose_volumes_hold("plain") as app:
        await app.up(site(1), web(1))
        broken = site(2, volume="b"), web(2, fails=True)
        assert (await forecast(app, *broken)).not_reverted == {"site": "its volumes have changed"}
        release = await app.up(*broken)
        assert app.running() == [("site", 2), ("web", 1)]
        assert '"site" was not reverted, because its volumes have changed.' in release.notes


async def test_a_version_that_a_job_policy_rejects_does_not_come_back():
    async def evaluate_in_process(question):
        return evaluate(question)

    async with managed() as admin:
        app = await app_in(admin.world)
        await admin.write(releases.SUBMIT, submission(service("worker", 1, image="banned")))
        await app.result()
        admin.world.leader.server.enforcement.evaluate = evaluate_in_process
        rule = "job.TaskGroups[0].Tasks[0].Config.image != 'banned'"
        policy = SentinelPolicy(name="images", policy=rule, enforcement_level=HARD)
        await admin.write(job_policies.UPSERT, calls.JobPolicyWrite(policy=policy))
        broken = service("worker", 2, fails=True)
        predicted = await admin.write(releases.SUBMIT, submission(broken, dry_run=True))
        await admin.write(releases.SUBMIT, submission(broken))
        release = await app.result()
        assert (release.status, release.reverts) == ("failed", ())
        obstacle = 'a job policy rejects the earlier version of "worker"'
        assert predicted["RevertObstacle"] == obstacle
        assert obstacle in release.notes[0]
