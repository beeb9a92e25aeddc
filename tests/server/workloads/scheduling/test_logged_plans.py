"""Plans are packed in the log once every server supports it, and give the same state on all servers."""

from nomadpy.feature_state.registry import SCHEMA
from nomadpy.fsm.codec import decode_entry
from nomadpy.fsm.commands import Command, PackedPlans, PlanResults
from nomadpy.raft.pysyncobj_seam import REGULAR
from tests.support.server.server_world import World, job, running


def logged_plans(world: World) -> list[Command]:
    """The entries with plans, as the leader has them on its disk."""
    commands = [
        decode_entry(data[1:], SCHEMA).command
        for data, _index, _term in world.leader.raft.journal.entries
        if data[0] == REGULAR
    ]
    return [command for command in commands if isinstance(command, PlanResults | PackedPlans)]


async def test_plans_are_logged_in_their_packed_form() -> None:
    async with running(servers=3) as world:
        await world.node()
        response = await world.register(job(count=3, cpu=10))
        await world.evaluated(response["EvalID"])
        (written,) = logged_plans(world)
        assert type(written) is PackedPlans
        await world.caught_up()
        sums = {server.process.state_machine.checksum() for server in world.servers}
        assert len(sums) == 1
        assert len(world.state.allocs_by_job("default", "web")) == 3
