"""Work out what applying a directory changes. This changes nothing, and needs no token that could."""

import contextlib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Self

import msgspec
from msgspec.structs import replace

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.views import view
from nomadpy.directory import databases, jobs, stacks
from nomadpy.directory.changes import Change
from nomadpy.directory.files import Declaration, Directory
from nomadpy.directory.kinds import WORKLOADS, Key
from nomadpy.directory.objects import (
    Cluster,
    missing_requirement,
    obsolete_keys,
    plan_object,
    plan_pruning,
)
from nomadpy.directory.secrets import literal_items, references_in, resolved
from nomadpy.models.cluster.directory import (
    HIDDEN,
    ClusterPlanRequest,
    ClusterPlanResponse,
    DeclaredObject,
    StoredObject,
)
from nomadpy.stacks.plan import StackPlan

_AFFECT_ADMISSION = ("node_pool", "quota", "namespace", "admission_policy", "setting")
"""A change to one of these can decide whether the servers accept a job."""


class Clients(contextlib.AbstractContextManager["Clients"]):
    """A client for each namespace, because the libraries for jobs, stacks and databases work in their client's."""

    def __init__(self, client: Client) -> None:
        self.main = client
        self._by_namespace: dict[str, Client] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for client in self._by_namespace.values():
            client.close()

    def of(self, key: Key) -> Client:
        """Return the client for an object's namespace."""
        if key.namespace not in self._by_namespace:
            settings = self.main.settings._replace(namespace=key.namespace)
            self._by_namespace[key.namespace] = Client(settings, listener=self.main.listener)
        return self._by_namespace[key.namespace]


@dataclass(frozen=True)
class DirectoryPlan:
    """The changes in the order in which they are applied, and what they were computed from."""

    changes: list[Change]
    prune: bool
    cluster: Cluster = field(repr=False)
    secrets: Mapping[str, str] = field(repr=False)
    stack_plans: Mapping[Key, StackPlan] = field(repr=False)
    """The read-only plans of the stacks that could be planned."""

    @property
    def uncompared_secrets(self) -> list[str]:
        """The names of the secrets and variables' items whose stored values may differ without showing in the plan."""
        is_management = self.cluster.response.is_management
        names: set[str] = set()
        for key, row in self.cluster.declared.items():
            if key in self.cluster.stored:
                references = (secret.name for _, secret in references_in(row.spec))
                names.update(
                    name for name in references if not (is_management and name in self.secrets)
                )
                if key.kind == "variable" and not is_management:
                    names.update(literal_items(row.spec["Items"]))
        return sorted(names)


def read_cluster(client: Client, directory: Directory, secrets: Mapping[str, str]) -> Cluster:
    """Have the servers check a directory's objects, and list their own. Raises CliError."""
    objects = [
        DeclaredObject(
            kind=row.key.kind,
            name=row.key.name,
            spec=resolved(row.spec, lambda name: secrets.get(name, HIDDEN)),
        )
        for row in directory.declarations
        if row.key.kind not in WORKLOADS
    ]
    request = msgspec.to_builtins(ClusterPlanRequest(directory=directory.name, objects=objects))
    try:
        response = client.put("/v1/cluster/plan", request, doing="reading the cluster's objects")
    except ApiError as error:
        if error.code in (404, 405, 501) or error.has_code("unsupported"):
            raise CliError(
                "This cluster cannot be compared with a directory. Upgrade it, and run `nomadpy cluster finalize`."
            ) from error
        raise
    return Cluster(directory, view(ClusterPlanResponse, response))


def plan_directory(
    clients: Clients, directory: Directory, secrets: Mapping[str, str], *, prune: bool = False
) -> DirectoryPlan:
    """Return the plan. A problem with one object is in its change. Raises CliError if the cluster cannot be read."""
    cluster = read_cluster(clients.main, directory, secrets)
    changes = [
        plan_object(cluster, row, secrets)
        for row in directory.declarations
        if row.key.kind not in WORKLOADS
    ]
    removals = plan_pruning(cluster, dict(_obsolete_workloads(clients, cluster)), prune=prune)
    # Settings change in one request, and a policy that is being deleted must not reject a job.
    early = [row for row in removals if row.kind in ("setting", "admission_policy")]
    # A renamed job or stack needs the ports and host names of its predecessor.
    replaced = [row for row in removals if row.kind in WORKLOADS]
    position = sum(row.kind not in ("backup", "variable") for row in changes)
    changes[position:position] = sorted(early, key=lambda row: row.kind != "setting")
    changes += replaced
    workloads = _WorkloadPlanner(clients, cluster, secrets, changes, prune=prune)
    changes += [workloads.plan(row) for row in directory.declarations if row.key.kind in WORKLOADS]
    changes += [row for row in removals if row not in early and row not in replaced]
    return DirectoryPlan(changes, prune, cluster, secrets, workloads.stack_plans)


def _obsolete_workloads(clients: Clients, cluster: Cluster) -> Iterator[tuple[Key, StoredObject]]:
    for key in obsolete_keys(cluster):
        if stored := stored_workload(clients, key):
            yield key, stored


def stored_workload(clients: Clients, key: Key) -> StoredObject | None:
    """Describe a running job or stack. Returns None for any other object."""
    if key.kind == "job":
        return jobs.stored_job(clients.of(key), key)
    if key.kind == "stack":
        return stacks.stored_stack(clients.of(key), key)
    return None


class _WorkloadPlanner:
    def __init__(
        self,
        clients: Clients,
        cluster: Cluster,
        secrets: Mapping[str, str],
        earlier: list[Change],
        *,
        prune: bool,
    ) -> None:
        self._clients = clients
        self._cluster = cluster
        self._secrets = secrets
        self._prune = prune
        self._earlier = [change for change in earlier if change.writes]
        self._may_defer = any(
            change.kind in _AFFECT_ADMISSION or change.action == "delete"
            for change in self._earlier
        )
        self.stack_plans: dict[Key, StackPlan] = {}

    def plan(self, row: Declaration) -> Change:
        failed = Change(kind=row.key.kind, name=row.key.name, action="update")
        if problem := missing_requirement(self._cluster, row):
            return replace(failed, error=problem)
        try:
            return self._plan(row)
        except CliError as error:
            if error.is_temporary:
                raise
            return replace(failed, error=f"{row.place}: {error}")

    def _plan(self, row: Declaration) -> Change:
        client = self._clients.of(row.key)
        if row.key.kind == "postgres":
            return databases.plan_database(client, self._cluster, row)
        if row.key.kind == "job":
            return jobs.plan_job(client, row, may_defer=self._may_defer)
        pending = stacks.pending_variables(self._cluster, row.key, self._earlier, self._secrets)
        sources = stacks.sources_of(self._cluster, row, prune=self._prune)
        change, plan = stacks.plan_stack(
            client, row.key, sources, pending, may_defer=self._may_defer
        )
        if plan:
            self.stack_plans[row.key] = plan
        return change
