"""A world whose servers hold variables and services, for tests of templates through a whole agent."""

import asyncio
from typing import Any

import msgspec

from nomadpy.agent.agent import Agent
from nomadpy.agent.services.certificates import NoCredentials
from nomadpy.agent.template.settings import TemplateSettings, Wait
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls import Read
from nomadpy.models.envelope import Answer
from nomadpy.models.jobs.task import Task
from nomadpy.models.jobs.task_blocks import Template
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import service_registrations, variables
from nomadpy.runtime.errors import NotFoundError, PermissionDeniedError, UnreachableError
from tests.support.agent.agent_world import SECOND, FakeServers, World, allocation, task

PATH = "nomad/jobs/web"
NO_WAIT = TemplateSettings(wait=Wait(least_s=0.0, most_s=0.0))


class Signed(NoCredentials):
    """Every task has an identity."""

    async def identity(self, alloc: Allocation, task: Task) -> str:
        return f"{alloc.job_id}/{task.name}"


class TemplateServers(FakeServers):
    """FakeServers with services and default-namespace variables. `denied` lists unreadable paths."""

    def __init__(self) -> None:
        super().__init__()
        self.held: dict[str, dict[str, Any]] = {}
        self.listed: list[dict[str, Any]] = []
        self.denied: set[str] = set()
        self.reads: list[Read] = []
        self.waiting = 0
        self._changed = asyncio.Event()

    def put(self, path: str = PATH, **items: str) -> None:
        self.index += 1
        self.held[path] = {
            **{"Namespace": "default", "Path": path, "CreateIndex": 1, "ModifyIndex": self.index},
            **{"CreateTime": 0, "ModifyTime": self.index * SECOND, "Items": items},
        }
        self._notify()

    def drop(self, path: str = PATH) -> None:
        self.index += 1
        del self.held[path]
        self._notify()

    def list_service(self, name: str, *addresses: str) -> None:
        self.index += 1
        fields = {"ServiceName": name, "NodeID": "n", "Port": 80, "Datacenter": "dc1", "Tags": []}
        self.listed = [
            {"ID": address, "Address": address, "JobID": name, "AllocID": address, **fields}
            for address in addresses
        ]
        self._notify()

    def stop(self, up: bool) -> None:
        super().stop(up)
        self._notify()

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    async def call(
        self, method: Method[Any, Any], request: Any, *, timeout_s: float | None = None
    ) -> Any:
        handlers = {
            variables.GET.name: self._variable,
            variables.LIST.name: self._variables,
            service_registrations.GET_SERVICE.name: self._service,
        }
        handler = handlers.get(method.name)
        if handler is None:
            return await super().call(method, request, timeout_s=timeout_s)
        self.reads.append(request)
        end = asyncio.get_running_loop().time() + request.options.wait_ns / SECOND
        while True:
            changed = self._changed
            await asyncio.sleep(0.001)
            if not self.up:
                raise UnreachableError("connection refused")
            response = handler(request)
            index = (
                response.index if isinstance(response, Answer) else response.details.get("index", 0)
            )
            remaining_s = end - asyncio.get_running_loop().time()
            if index > request.options.min_index or remaining_s <= 0:
                break
            self.waiting += 1
            try:
                async with asyncio.timeout(remaining_s):
                    await changed.wait()
            except TimeoutError:
                pass
            finally:
                self.waiting -= 1
        if isinstance(response, Answer):
            return response
        raise response

    def _variable(self, request: Read) -> Answer | NotFoundError:
        if request.id in self.denied:
            raise PermissionDeniedError
        variable = self.held.get(request.id)
        if variable is None:
            return NotFoundError("variable not found", index=self.index)
        return Answer(body=msgspec.json.encode(variable), index=variable["ModifyIndex"])

    def _variables(self, request: Read) -> Answer:
        rows = [
            {k: v for k, v in row.items() if k != "Items"}
            for path, row in sorted(self.held.items())
            if path.startswith(request.options.prefix)
        ]
        return Answer(body=msgspec.json.encode(rows), index=self.index)

    def _service(self, request: Read) -> Answer:
        rows = [row for row in self.listed if row["ServiceName"] == request.id]
        return Answer(body=msgspec.json.encode(rows), index=self.index)


class TemplateWorld(World):
    """A World with a Shelf. `settings` configures agents that start afterward."""

    def __init__(self) -> None:
        super().__init__()
        self.catalog = self.servers = TemplateServers()
        self.settings = NO_WAIT

    def agent(self, **kwargs: Any) -> Agent:
        return super().agent(**{"credentials": Signed(), "templates": self.settings, **kwargs})

    async def file(self, alloc: Allocation, name: str, directory: str = "task") -> str | None:
        data = await self.directories.read(alloc.id, directory, name)
        return None if data is None else data.decode()

    async def until_file(self, alloc: Allocation, name: str, text: str) -> None:
        async with asyncio.timeout(120):
            while await self.file(alloc, name) != text:
                await asyncio.sleep(0.05)

    def starts(self, name: str = "task") -> int:
        return self.driver.started.count(name)


def template(text: str, to: str = "local/out", **kwargs: Any) -> Template:
    return Template(embedded_tmpl=text, dest_path=to, splay=kwargs.pop("splay", 0), **kwargs)


def templated(*templates: Template, number: int = 1, **kwargs: Any) -> Allocation:
    """An allocation with one task that has these templates."""
    return allocation(task(templates=list(templates), **kwargs), number=number)


def event_messages(world: World, alloc: Allocation, name: str = "task") -> list[str]:
    """Return a task's event messages."""
    states = world.servers.reported[alloc.id].task_states or {}
    return [event.display_message for event in states[name].events or []]
