"""The backup policy on simulated servers."""

import asyncio
import re

import pytest
from msgspec.structs import replace

from nomadpy.backups.access import CHECK_TIMEOUT_S
from nomadpy.backups.s3 import ATTEMPTS, CONNECT_TIMEOUT_S
from nomadpy.doctor.cluster import check_backup_status
from nomadpy.feature_state.alerts import ALERTS
from nomadpy.models import calls
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.calls.volume_backups import VolumeTaskReply
from nomadpy.models.cluster.backup_calls import BackupWrite, RelayRequest, TaskResult
from nomadpy.models.cluster.backups import BackupChange, Retention
from nomadpy.models.cluster.cluster_status import BackupStatus
from nomadpy.models.cluster.settings import ClusterSettingsChange, SettingsWrite
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.nodes.volume_backup import BackupPolicy
from nomadpy.rpc.methods import backups as methods
from nomadpy.rpc.methods import cluster_settings, host_volumes, namespaces, operator
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.runtime.units import SECOND
from nomadpy.server.storage.backup_policy import policy_of, verified_snapshots
from nomadpy.server.storage.volume_operations import schedule
from nomadpy.state.engine.table import values
from tests.support.server.acl_world import managed
from tests.support.server.backup_policy import STORAGE, SimulatedBucket, enable
from tests.support.server.server_world import body, job, running
from tests.support.server.volume_storage import StorageNode, storage


@pytest.fixture
def bucket(monkeypatch):
    return SimulatedBucket(monkeypatch)


def statuses(world):
    return {item.kind: item.status for item in world.leader.server.backups.inventory().items}


async def test_a_new_leader_continues_to_back_up_the_state_and_a_later_volume(bucket):
    async with storage(servers=3) as store:
        world = store.world
        await bucket.connect(store)
        await enable(world, interval=20 * SECOND)
        await store.create()
        await store.until(lambda: statuses(world).get("volume") == "ok")
        count = len(store.repository)
        await store.until(
            lambda: len(set(bucket.saved_by)) == 2 and len(store.repository) > count, crash_at=0
        )
        volume = body(await world.call(host_volumes.GET, calls.Read(id=store.volume.id)))
        assert volume["ClusterBackupInterval"] == 20 * SECOND


async def test_the_state_is_backed_up_when_the_servers_change(bucket):
    async with storage(servers=3) as store:
        world = store.world
        await bucket.connect(store)
        await enable(world, interval=2000 * 3600 * SECOND)
        await store.until(lambda: statuses(world)["state"] == "ok")
        count, raft = len(bucket.saved_by), world.leader.server.core.raft
        follower = next(server for server in world.servers if server is not world.leader)
        peer = next(peer for peer, _ in raft.peers() if peer.address == follower.address)
        await raft.remove_server(peer.id)
        await store.until(lambda: len(bucket.saved_by) > count)


async def test_failed_backups_are_retried_long_before_the_next_scheduled_ones(bucket):
    async with storage() as store:
        world = store.world
        await bucket.connect(store)
        await store.create()
        store.failures["task"] = bucket.is_down = True
        await enable(world, interval=2000 * 3600 * SECOND)
        await store.until(lambda: set(statuses(world).values()) == {"failing"})
        assert {
            finding.status for finding in check_backup_status(await world.get(methods.STATUS))
        } == {"fail"}
        store.failures["task"] = bucket.is_down = False
        await store.until(lambda: set(statuses(world).values()) == {"ok"})
        await world.call(methods.RUN, calls.Write())
        await store.until(lambda: len(store.repository) == 2 and not store.volume.is_busy)
        sibling = replace(
            store.volume, last_scheduled_time=store.volume.last_scheduled_time + 90 * SECOND
        )
        assert schedule.due_ns(world.state, sibling) == schedule.due_ns(world.state, store.volume)


async def test_a_volume_with_an_alert_is_failing_while_its_backup_is_retried(bucket, monkeypatch):
    replies, run = [], StorageNode.run
    monkeypatch.setattr(StorageNode, "run", lambda *call: replies[-1] if replies else run(*call))
    async with storage() as store:
        world = store.world
        await bucket.connect(store)
        await store.create()
        await enable(world, interval=60 * SECOND)
        await store.until(lambda: statuses(world)["volume"] == "ok")
        replies.append(VolumeTaskReply(done=True, error="no bucket"))
        await store.until(
            lambda: any("no bucket" in alert.cause for alert in values(world.state.rows(ALERTS)))
        )
        replies.append(VolumeTaskReply())
        await store.until(lambda: store.volume.is_busy)
        assert statuses(world)["volume"] == "failing"
        replies.clear()
        await store.until(lambda: statuses(world)["volume"] == "ok")


async def test_a_volume_is_failing_until_its_backup_is_a_point_in_time_copy(bucket, monkeypatch):
    causes, run = ["a file changed"], StorageNode.run
    monkeypatch.setattr(
        StorageNode, "run", lambda *call: replace(run(*call), inconsistent="".join(causes))
    )
    async with storage() as store:
        await bucket.connect(store)
        await store.create()
        await enable(store.world, interval=2000 * 3600 * SECOND)
        await store.until(lambda: statuses(store.world).get("repository") == "ok")
        items = (await store.world.get(methods.STATUS))["Items"]
        (item,) = (item for item in items if item["Kind"] == "volume")
        # These fields decide the exit codes of `backup status` and `backup run`.
        assert (item["Status"], "a file changed" in item["Error"]) == ("failing", True)
        causes.clear()
        await store.world.call(methods.RUN, calls.Write())
        await store.until(lambda: statuses(store.world)["volume"] == "ok")


async def test_excluded_volumes_and_a_disabled_policy_take_no_backups(bucket):
    async with storage() as store:
        await bucket.connect(store)
        await store.create()
        await enable(store.world, interval=10 * SECOND, exclude=["*/da*"])
        await store.until(lambda: len(bucket.saved_by) == 3)
        assert statuses(store.world)["volume"] == "excluded"
        await store.world.call(methods.DISABLE, calls.Write())
        await asyncio.sleep(30)
        assert (store.repository, len(bucket.saved_by)) == ([], 3)


async def test_jobs_with_data_outside_volumes_are_listed_as_unprotected():
    def container(name, **config):
        spec = job(name, config={"image": "app", **config})
        spec["TaskGroups"][0]["Tasks"][0]["Driver"] = "docker"
        return spec

    async with running() as world:
        for spec in (
            container("bind", volumes=["/srv/uploads:/data"]),
            container("named", mount=[{"type": "volume", "source": "db", "target": "/data"}]),
            container("reader", volumes=["/srv/site:/site:ro", "/run/docker.sock:/docker.sock"]),
            job("sticky", group={"EphemeralDisk": {"Sticky": True}}),
            job("stateless"),
        ):
            await world.register(spec)
        _state, *items = (await world.get(methods.STATUS))["Items"]
    assert {item["Name"]: item["Status"] for item in items} == dict.fromkeys(
        ("bind", "named", "sticky"), "unprotected"
    )
    assert "the host directory /srv/uploads" in items[0]["Detail"]


async def test_an_existing_repository_and_schedule_stay_as_they_are(bucket):
    async with storage() as store:
        world = store.world
        await bucket.connect(store)
        await store.create(backup=BackupPolicy(schedule="@yearly", keep=2))
        own = {"volume_backups.repository": "s3:127.0.0.1:1/own", "volume_backups.password": "own"}
        await world.call(
            cluster_settings.UPDATE, SettingsWrite(change=ClusterSettingsChange(set=own))
        )
        before = (await world.get(cluster_settings.READ))["Settings"]
        for _ in range(2):
            await enable(world)
        assert (await world.get(cluster_settings.READ))["Settings"] == before
        await store.until(lambda: store.repository)
        assert schedule.keep(world.state, store.volume) == 2
        assert schedule.retention(world.state, store.volume) is None


async def test_nothing_is_stored_if_a_host_fails_the_test_or_a_value_is_invalid(bucket):
    async with storage() as store:
        store.nodes[1].dispatcher.register(
            methods.CHECK_NODE, lambda *_: asyncio.sleep(0, TaskResult(error="cannot connect"))
        )
        for message, change in {
            "Host n1: cannot connect": {},
            "interval": {"interval": 0},
            "add up": {"retention": Retention(hourly=0, daily=0, weekly=0)},
            "NAMESPACE/NAME": {"exclude": ["data"]},
            "s3://BUCKET": {"storage": replace(STORAGE, url="s3://backups/../other")},
        }.items():
            with pytest.raises(InvalidRequestError, match=message):
                await enable(store.world, **change)
        assert not policy_of(store.world.state).url


async def test_a_namespace_gets_neither_the_credential_nor_its_predecessors_repository(bucket):
    async with managed(isolate_namespace_history=True) as admin:
        world, seen = admin.world, []
        await enable(world, admin.secret)
        node = await world.node()
        for _ in range(2):
            await admin.write(
                namespaces.UPSERT, calls.NamespaceWrite(namespace=Namespace(name="red"))
            )
            read = calls.Read(options=QueryOptions(namespace="red", token=admin.secret))
            seen.append(body(await world.call(methods.DATABASE_REPOSITORY, read)))
            request = RelayRequest(node_id=node.id, secret_id=node.node.secret_id, namespace="red")
            grant = await world.leader.server.router.call(methods.RELAY_GRANT, request)
            await admin.write(namespaces.DELETE, calls.Write(id="red"))
            await asyncio.sleep(1)
        assert STORAGE.access_key_id not in str(seen)
        assert STORAGE.secret_access_key not in str(seen)
        assert seen[0]["Passphrase"] != seen[1]["Passphrase"]
        keys = [repository["URL"].removeprefix("s3://backups/") for repository in seen]
        assert [bool(re.fullmatch(grant.repositories, key)) for key in keys] == [False, True]


async def test_doctor_fails_while_the_leader_lacks_the_snapshot_agent_block():
    async with running(3) as world:
        follower = next(server for server in world.servers if server is not world.leading)
        follower.process.server.members.backups = lambda: [BackupStatus(destination="/saved")]
        await asyncio.sleep(15)
        (finding,) = check_backup_status(await world.get(methods.STATUS))
        assert finding.status == "fail"
        assert world.leader.server.settings.name in finding.message


@pytest.mark.parametrize(
    "method", [host_volumes.BACK_UP, host_volumes.MOVE, host_volumes.DELETE], ids=str
)
async def test_the_policys_backup_does_not_make_the_owners_request_fail(bucket, method):
    async with storage() as store:
        await bucket.connect(store)
        await store.create()
        await enable(store.world)
        await store.world.until(lambda: store.volume.is_busy)
        await store.start(method)
        if method is not host_volumes.DELETE:
            await store.until(lambda: not store.volume.is_busy)
            await asyncio.sleep(5)
            assert (store.volume.operation.scheduled, store.volume.operation.error) == (False, "")


async def test_a_recovery_does_not_silently_undo_a_restore(bucket):
    async with storage() as store:
        await bucket.connect(store)
        await store.create(node_id=store.nodes[0].node.id)
        await enable(store.world, interval=2000 * 3600 * SECOND)
        await store.until(lambda: store.repository and not store.volume.is_busy)
        await store.start(host_volumes.RESTORE, backup="0")
        await store.until(lambda: len(store.repository) == 2 and not store.volume.is_busy)
        await store.start(host_volumes.RESTORE, backup="0")
        await store.until(lambda: not store.volume.is_busy)
        await store.nodes[0].node.heartbeat("down")
        plan = await store.world.get(host_volumes.PLAN_RECOVERY, store.volume.id)
        assert "recover with -backup 0" in plan["Warnings"][-1]


async def test_busy_hosts_have_time_to_test_the_destination(monkeypatch):
    async def respond_slowly(*_):
        await asyncio.sleep(CHECK_TIMEOUT_S - 1)
        return TaskResult(passed=True)

    monkeypatch.setattr(SimulatedBucket, "respond", respond_slowly)
    bucket = SimulatedBucket(monkeypatch)
    async with storage(servers=3, heartbeat_min_ttl_s=3600.0) as store:
        await bucket.connect(store)
        request = BackupWrite(change=BackupChange(storage=STORAGE))
        result = body(await store.world.call(methods.ENABLE, request))
    assert (len(result["Hosts"]), result["Warnings"]) == (5, [])
    assert ATTEMPTS * CONNECT_TIMEOUT_S < CHECK_TIMEOUT_S < methods.ENABLE.node_wait_s / 2


async def test_cluster_status_notices_an_overdue_backup_and_a_failed_test_restore(bucket):
    async with storage() as store:
        world = store.world
        await bucket.connect(store)
        await enable(world)
        await store.until(lambda: statuses(world)["state"] == "ok")
        assert [
            row["Failing"] for row in (await world.get(operator.CLUSTER_STATUS))["Backups"]
        ] == [False]
        (late,) = verified_snapshots(
            world.state, world.leader.server.core.clock.now_ns() + 3 * 3600 * SECOND
        )
        assert (late.failing, late.last_error) == (True, "The backup is overdue")
        bucket.result = TaskResult(error="cannot decrypt")
        await world.call(methods.TEST, calls.Write())
        await store.until(lambda: statuses(world)["state"] == "failing")
        (status,) = (await world.get(operator.CLUSTER_STATUS))["Backups"]
        assert status["Failing"]
        assert status["LastError"] == "The test restore failed: cannot decrypt"
