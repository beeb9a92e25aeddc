"""A test framework that records events and responds to offers with a given policy."""

import asyncio
import contextlib
import itertools
from collections.abc import Awaitable, Callable
from typing import Any, get_type_hints

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.calls import Read
from nomadpy.models.envelope import QueryOptions, WriteOptions
from nomadpy.models.frameworks.framework import Size, launched_by
from nomadpy.models.frameworks.framework_api import FrameworkEvent, Offer
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import frameworks
from nomadpy.runtime.errors import ConflictError, NomadError
from nomadpy.simulator.workloads.frameworks import events_of
from tests.support.server.server_world import World, body

SMALL = Size(100, 64, 110)
"""The same size as the jobs in server_world.py. 20 fill a node."""
MOCK = {"Driver": "mock_driver"}


class Scheduler:
    """policy: called with each offer; None leaves offers unanswered."""

    def __init__(
        self, world: World, name: str, *, namespace: str = "default", token: str = ""
    ) -> None:
        self.world, self.id = world, name
        self.options = {"namespace": namespace, "token": token}
        self.policy: Policy | None = None
        self.events: list[FrameworkEvent] = []
        self.names = (f"t{number}" for number in itertools.count())
        self.reader: asyncio.Task[Any] | None = None

    async def call(self, method: Method[Any, Any], **fields: Any) -> Any:
        """fields: the request body, if the method has one."""
        kind = get_type_hints(method.request).get("body")
        arguments = fields if kind is None else {"body": kind(**fields)}
        request = method.request(id=self.id, options=WriteOptions(**self.options), **arguments)
        return body(await self.world.call(method, request))

    async def subscribe(self, method: Any = frameworks.STREAM) -> None:
        """Subscribe through a follower, if there is one."""
        server = (self.world.followers or [self.world.leader])[0].server
        self.events = []

        async def read() -> None:
            self.reader = asyncio.current_task()
            with contextlib.suppress(NomadError):
                async with server.open(
                    method, Read(id=self.id, options=QueryOptions(**self.options))
                ) as stream:
                    async for event in events_of(stream):
                        self.events.append(event)
                        if event.offer is not None and self.policy is not None:
                            await self.policy(self, event.offer)

        self.world.cluster.tasks.start(read(), name=self.id)
        await self.next("SUBSCRIBED")

    def die(self) -> None:
        assert self.reader is not None
        self.reader.cancel()

    def seen(self, kind: str) -> list[Any]:
        return [event for event in self.events if event.type == kind]

    async def next(self, kind: str, seconds: float = 30) -> Any:
        """Take the oldest event of a type."""
        event = (await self.world.until(lambda: self.seen(kind), kind, seconds=seconds))[0]
        self.events.remove(event)
        return event

    async def wait_for_state(self, state: str) -> Any:
        """Take updates until one has this state."""
        async with asyncio.timeout(120):
            while (status := (await self.next("UPDATE", 90)).status).state != state:
                pass
        return status

    async def accept(self, offer: Offer, *tasks: dict[str, Any]) -> Any:
        sent = [{"ID": next(self.names), **task} for task in tasks or [{"Task": MOCK}]]
        return await self.call(frameworks.ACCEPT, offer_ids=[offer.id], tasks=sent)

    async def launch(self, *tasks: dict[str, Any]) -> Any:
        return await self.accept((await self.next("OFFER")).offer, *tasks)

    def live(self) -> list[Allocation]:
        return live_allocs(self.world, self.id)


Policy = Callable[[Scheduler, Offer], Awaitable[None]]


def live_allocs(world: World, framework_id: str) -> list[Allocation]:
    """Return a framework's live allocations, or those of regular jobs for ""."""
    return [
        a for a in world.state.allocs() if launched_by(a.job) == framework_id and not terminal(a)
    ]


async def greedy(scheduler: Scheduler, offer: Offer) -> None:
    with contextlib.suppress(ConflictError):
        await scheduler.accept(offer, *[{"Task": MOCK}] * offer.slots)


async def subscribed(
    world: World,
    name: str = "spark",
    policy: Policy | None = None,
    *,
    namespace: str = "default",
    token: str = "",
    **settings: Any,
) -> Scheduler:
    scheduler = Scheduler(world, name, namespace=namespace, token=token)
    scheduler.policy = policy
    await scheduler.call(frameworks.REGISTER, **{"id": name, "task_size": SMALL, **settings})
    await scheduler.subscribe()
    return scheduler


async def role(world: World, name: str, **settings: Any) -> None:
    await Scheduler(world, name).call(frameworks.UPSERT_ROLE, **{"namespaces": ["*"], **settings})
