"""Find the services of a stack or of plain jobs, by the names that users know them by."""

import re
from collections.abc import Iterable
from typing import NamedTuple

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.routes.jobs import job_allocations
from nomadpy.api_client.routes.lookups import readable
from nomadpy.api_client.views import view, views
from nomadpy.chaos.outside_links import outside_dependencies
from nomadpy.importers.inputs import Sandbox
from nomadpy.importers.model import slug
from nomadpy.models.allocations.allocation import AllocationListStub
from nomadpy.models.jobs.health import STOPPED, SUCCEEDED
from nomadpy.models.jobs.job import Job, JobListStub
from nomadpy.models.jobs.preview import is_preview
from nomadpy.server.applications.faults.targets import services_of
from nomadpy.stacks.jobs import job_tasks, listed_jobs, stack_name, task_names
from nomadpy.stacks.requests import Row

MAX_SERVICES = 100
_ADDRESS = re.compile(r"(?:://|@)([\w-]++)(?![.@]|:\D)|(?<![\w./-])([\w-]++):\d{2,5}\b")


class Service(NamedTuple):
    """A job that is meant to be running. `document` is the job as the API returns it."""

    name: str
    job: Job
    document: Row
    replicas: int

    @property
    def dependencies(self) -> list[str]:
        """The IDs of the jobs that it waits for."""
        lists = (self.job.depends_on, *(group.depends_on for group in self.job.task_groups or ()))
        return list(dict.fromkeys(entry.job for listed in lists for entry in listed or ()))


class Services:
    """The services under test, which start as those of the stack or job `name`, if any. Methods raise CliError.

    sandbox, original: for a temporary preview, its limits and the name of the stack that it copies.
    """

    def __init__(
        self, client: Client, name: str = "", sandbox: Sandbox | None = None, original: str = ""
    ) -> None:
        self.sandbox = sandbox
        self.original = original
        if client.settings.namespace == "*":
            raise UsageError("Specify a single namespace instead of *")
        self.client, self.by_name = client, dict[str, Service]()
        self._stubs = {stub.id: stub for stub in views(JobListStub, listed_jobs(client))}
        members = [s for s in self._stubs.values() if name and stack_name(s) == slug(name)]
        self.stack = slug(name) if members else ""
        if name and not members:
            if name not in self._stubs:
                raise CliError(
                    f'No stack or job "{name[:80]}" is deployed in this namespace. Deploy it with '
                    "`nomadpy up`, or add -preview to test a temporary copy of the project."
                )
            members = [self._stubs[name]]
        self.include(stub.id for stub in members)
        if name and not self.by_name:
            raise CliError(f'"{name[:80]}" has no running services. Start it first.')

    @property
    def title(self) -> str:
        """What is being tested, for headings."""
        return f'stack "{self.stack}"' if self.stack else ", ".join(self.by_name)

    def links(self) -> tuple[tuple[str, str], ...]:
        """Return each (caller, service) that `depends_on`, or an address in a variable or a command, declares."""
        links = []
        for caller in self.by_name.values():
            named = {*caller.dependencies, *_mentioned_hosts(caller.job)}
            links += [
                (caller.name, service.name)
                for service in self.by_name.values()
                if service is not caller and named & {service.name, service.job.id}
            ]
        return tuple(links)

    def outside_links(self) -> tuple[tuple[str, str], ...]:
        """Return each (caller, address) outside the cluster that a variable, a command or `extra_hosts` names."""
        blocks = [block for s in self.by_name.values() for block in services_of(s.job)]
        fronts = [front for block in blocks for front in (block.ingress, block.proxy) if front]
        own_hosts = {name for front in fronts for name in front.host_names or ()}
        if self.sandbox:
            own_hosts |= self.sandbox.host_names
        return tuple(
            (caller.name, address)
            for caller in self.by_name.values()
            for address in outside_dependencies(caller.job, own_hosts)
        )

    def include(self, job_ids: Iterable[str]) -> None:
        """Add jobs, except those that are stopped, finished or scheduled."""
        for stub in filter(None, map(self._stubs.get, sorted(set(job_ids)))):
            is_over = stub.health is not None and stub.health.state in (STOPPED, SUCCEEDED)
            if (
                is_over
                or stub.parent_id
                or stub.periodic
                or stub.parameterized_job
                or self.of_job(stub.id)
            ):
                continue
            if len(self.by_name) == MAX_SERVICES:
                raise CliError(f"A test is limited to {MAX_SERVICES} services. Name a single job.")
            document = self.client.get(f"/v1/job/{escaped(stub.id)}", doing="reading the job")
            name = stub.id.removeprefix(f"{self.stack}-") if self.stack else stub.id
            name = stub.id if name in self.by_name else name
            replicas = stub.health.desired if stub.health else 1
            self.by_name[name] = Service(name, view(Job, document), document, replicas)

    def include_node(self, node: str) -> None:
        """Add the jobs on a node, which is a name, an ID or `leader`."""
        if node == "leader":
            node = self.client.get("/v1/status/leader").rpartition(":")[0].strip("[]")
        for row in readable(self.client, "/v1/nodes") or ():
            if node in (row["ID"], row["Name"], row["Address"]):
                selected = f'NodeID == "{row["ID"]}" and ClientStatus == "running"'
                allocs = readable(
                    self.client, "/v1/allocations", filter=selected, task_states=False
                )
                self.include(alloc["JobID"] for alloc in allocs or ())

    def of_job(self, job_id: str) -> Service | None:
        """Return a job's service, if it is under test."""
        return next((s for s in self.by_name.values() if s.job.id == job_id), None)

    def has(self, name: str) -> bool:
        """Whether a name belongs to a service under test, or to a job."""
        return name in self.by_name or slug(name) in self.by_name or name in self._stubs

    def find(self, name: str) -> Service:
        """Return a service by its name or job ID, and add it to the test. A preview's test stays within the preview."""
        service = self.by_name.get(name) or self.by_name.get(slug(name)) or self.of_job(name)
        owners = [
            s for s in self.by_name.values() if self.stack and slug(name) in task_names(s.job)
        ]
        if service is None and len(owners) == 1:
            return owners[0]
        if service is None and not is_preview(self.stack):
            self.include([name])
            service = self.of_job(name)
        if service is None:
            hint = (
                f"The services are: {', '.join(self.by_name)}."
                if self.stack
                else ("Use a job ID, or add the stack's name as an argument.")
            )
            raise CliError(f'No service or job "{name[:80]}" is running. {hint}')
        return service


def _mentioned_hosts(job: Job) -> set[str]:
    hosts = set[str]()
    for _, task in job_tasks(job):
        env = task.env or {}
        hosts.update(value for name, value in env.items() if name.endswith("HOST"))
        text = " ".join(map(str, [*env.values(), *((task.config or {}).get("args") or ())]))
        hosts.update(in_url or with_port for in_url, with_port in _ADDRESS.findall(text))
    return {host.lower().replace("_", "-") for host in hosts}


def allocations(client: Client, service: Service) -> list[AllocationListStub]:
    """Return a service's allocations, newest first. Raises CliError."""
    return sorted(job_allocations(client, service.job.id), key=lambda alloc: -alloc.create_index)


def is_running(alloc: AllocationListStub) -> bool:
    """Whether an allocation runs, and is meant to."""
    return (alloc.desired_status, alloc.client_status) == ("run", "running")
