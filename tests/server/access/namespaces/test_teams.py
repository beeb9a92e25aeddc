"""What a team's namespace adds to its jobs, and what it rejects."""

import pytest

from nomadpy.models import calls
from nomadpy.models.access.namespace import Team
from nomadpy.models.envelope import WriteOptions
from nomadpy.rpc.methods import jobs
from nomadpy.runtime.errors import ValidationError
from tests.support.server.kv_client import KVClient
from tests.support.server.server_world import job, running


async def submit(world, driver="docker", group=None, **config):
    task = {"Name": "t", "Driver": driver, "Config": {"image": "i", **config}}
    await world.register(job("web", group={"Tasks": [task], **(group or {})}), namespace="a")
    return world.state.job("a", "web").task_groups[0]


async def test_tasks_get_a_network_and_limits_that_they_cannot_raise():
    async with running() as world:
        await KVClient(world).namespace("a", team=Team(max_processes=100))
        for requested, expected in ((0, 100), (-1, 100), (101, 100), ("${meta.n}", 100), (50, 50)):
            group = await submit(
                world, pids_limit=requested, memory_hard_limit=900, volumes=["../alloc/data:/d"]
            )
            assert group.tasks[0].config["pids_limit"] == expected
        assert (group.networks[0].mode, group.tasks[0].resources.memory_mb) == ("bridge", 900)


async def test_ways_to_the_host_are_rejected():
    async with running() as world:
        await KVClient(world).namespace("a", team=Team())
        for options in (
            {"driver": "raw_exec"},
            {"network_mode": "host"},
            {"privileged": True},
            {"${NOMAD_META_key}": True},
            {"pid_mode": "${NOMAD_META_mode}"},
            {"cap_add": ["SYS_ADMIN"]},
            {"security_opt": ["seccomp=unconfined"]},
            {"cpuset_cpus": "0"},
            {"memory_hard_limit": "${NOMAD_META_mb}"},
            {"ulimit": [{"rtprio": "99"}]},
            *(
                {"volumes": [f"{path}:/d"]}
                for path in ("/etc", "local/../../..", "${NOMAD_META_path}")
            ),
            {"mount": [{"source": "shared", "target": "/d"}]},
            {"group": {"Networks": [{"Mode": "cni/lan"}]}},
            {"group": {"Networks": [{"ReservedPorts": [{"Label": "ssh", "Value": 22}]}]}},
            {"group": {"Services": [{"Name": "s", "Address": "192.0.2.1"}]}},
        ):
            with pytest.raises(ValidationError, match='namespace "a"'):
                await submit(world, **options)


async def test_the_rules_cover_reverts_and_stay_until_they_are_disabled():
    async with running() as world:
        apply = KVClient(world).namespace
        await apply("a")
        await submit(world)
        await apply("a", team=Team())
        await submit(world)
        await apply("a", description="from a tool that does not know teams")
        revert = calls.JobRevert(job_id="web", version=0, options=WriteOptions(namespace="a"))
        with pytest.raises(ValidationError, match="lacks the limits"):
            await world.call(jobs.REVERT, revert)
        await apply("a", team=Team(enabled=False))
        await world.call(jobs.REVERT, revert)


async def test_a_team_does_not_use_memory_beyond_its_reservation():
    task = {"Name": "t", "Driver": "docker", "Config": {"image": "i"}}
    raw = job(group={"Tasks": [task | {"Resources": {"MemoryMB": 64, "MemoryMaxMB": 900}}]})
    async with running(memory_oversubscription=True) as world:
        await KVClient(world).namespace("a", team=Team())
        assert "memory_max" not in (await world.register(raw))["Warnings"]
        assert "raise memory instead" in (await world.register(raw, namespace="a"))["Warnings"]
