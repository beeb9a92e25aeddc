"""Under leader crashes and partitions, acknowledged token creations and revocations apply on every server."""

import asyncio

import pytest

from nomadpy.daemon.setup.server_process import ServerProcess
from nomadpy.fsm import commands
from nomadpy.models.access.acl import Policy, Token
from nomadpy.models.calls import Read
from nomadpy.models.envelope import QueryOptions
from nomadpy.rpc.methods import jobs
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import NomadError, PermissionDeniedError
from tests.support.server.server_world import World, running

USERS = 4
FAULTS = 8
READER = 'namespace "default" { policy = "read" }'


class Faults:
    """Kills the leader, or cuts it off, every few seconds."""

    def __init__(self, world: World, seed: int) -> None:
        self.world = world
        self.entropy = SeededEntropy(f"token faults {seed}")
        self.leaders: list[str] = []

    async def run(self, done: asyncio.Event) -> None:
        cluster = self.world.cluster
        while len(self.leaders) < FAULTS:
            await asyncio.sleep(self.entropy.uniform(1.0, 4.0))
            leader = cluster.leader()
            if leader is None:
                continue
            self.leaders.append(leader.name)
            if self.entropy.choice([True, False]):
                await leader.crash(power=self.entropy.choice([True, False]))
                await asyncio.sleep(self.entropy.uniform(0.5, 4.0))
                await leader.start()
            else:
                rest = [server.name for server in cluster.servers if server is not leader]
                cluster.network.partition([leader.name], rest)
                await asyncio.sleep(self.entropy.uniform(1.0, 6.0))
                cluster.network.heal()
        done.set()


class User:
    """Creates tokens, uses each on every server, and revokes it."""

    def __init__(self, world: World, number: int) -> None:
        self.world = world
        self.number = number
        self.violations: list[str] = []
        self.responses = 0
        self.created = 0

    async def write(self, command: commands.Command, request_id: str) -> None:
        """Repeat a write until it is acknowledged."""
        while True:
            leader = self.world.cluster.leader()
            if leader is not None and leader.process is not None:
                try:
                    core = leader.process.server.core
                    await core.propose(command, request_id=request_id, timeout_s=3)
                    return
                except NomadError:
                    pass
            await asyncio.sleep(0.1)

    async def may_read(self, server: ServerProcess, secret: str, *, stale: bool) -> bool | None:
        """Whether the server accepts the token, or None if it cannot tell."""
        options = QueryOptions(token=secret, allow_stale=stale)
        try:
            await server.server.call(jobs.LIST, Read(options=options), timeout_s=8)
        except PermissionDeniedError:
            return False
        except NomadError:
            return None
        return True

    async def check(self, secret: str, *, good: bool) -> None:
        for server in self.world.cluster.live():
            for stale in (False, True) if good else (False,):
                if server.process is None:
                    # It was killed during another request.
                    break
                allowed = await self.may_read(server.process, secret, stale=stale)
                self.responses += allowed is not None
                if allowed is not None and allowed is not good:
                    state = "acknowledged" if good else "revoked"
                    self.violations.append(
                        f"{state} token on {server.name} (stale: {stale}): {allowed}"
                    )

    async def run(self, done: asyncio.Event) -> None:
        while not done.is_set():
            self.created += 1
            name = f"{self.number}-{self.created}"
            token = Token(accessor_id=name, secret_id=f"secret-{name}", policies=["reader"])
            await self.write(commands.ACLTokenUpsert(tokens=[token]), f"make {name}")
            await self.check(token.secret_id, good=True)
            await self.write(commands.ACLTokenDelete(accessor_ids=[name]), f"end {name}")
            await self.check(token.secret_id, good=False)
            await asyncio.sleep(0.2)


@pytest.mark.parametrize("seed", [1, 2])
async def test_acknowledged_token_changes_apply_on_every_server(seed: int) -> None:
    async with running(3, acl_enabled=True, leader_wait_s=3.0) as world:
        users = [User(world, number) for number in range(USERS)]
        policy = Policy(name="reader", rules=READER)
        await users[0].write(commands.ACLPolicyUpsert(policies=[policy]), "policy")
        faults, done = Faults(world, seed), asyncio.Event()
        async with asyncio.TaskGroup() as group:
            group.create_task(faults.run(done), name="faults")
            for user in users:
                group.create_task(user.run(done), name=f"user {user.number}")
        assert [text for user in users for text in user.violations] == []
        assert len(set(faults.leaders)) > 1
        created = sum(user.created for user in users)
        assert created > 10 * USERS
        assert sum(user.responses for user in users) > 4 * created


async def test_partitioned_server_does_not_authorize_node_calls_from_stale_state() -> None:
    async with running(3, acl_enabled=True, acl_token_ttl_s=10.0) as world:
        user = User(world, 0)
        await user.write(
            commands.ACLPolicyUpsert(policies=[Policy(name="reader", rules=READER)]), "p"
        )
        token = Token(accessor_id="a", secret_id="secret", policies=["reader"])
        await user.write(commands.ACLTokenUpsert(tokens=[token]), "t")
        await world.caught_up()
        follower = world.followers[0]
        names = [server.name for server in world.servers if server.process is not follower]
        isolated = next(server.name for server in world.servers if server.process is follower)
        world.cluster.network.partition([isolated], names)
        guard = follower.dispatcher.guard
        assert guard is not None
        await guard.require("secret", "namespace:read-job", place="default")
        await asyncio.sleep(11)
        with pytest.raises(NomadError):
            await guard.require("secret", "namespace:read-job", place="default")
        # A stale read is authorized against the same state that it returns.
        assert await user.may_read(follower, "secret", stale=True)
