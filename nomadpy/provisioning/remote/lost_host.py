"""Confirm that a host is dead, recover its volumes, and revoke it."""

from collections.abc import Sequence

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.logins import Login, saved_login
from nomadpy.api_client.monitoring.volume_operations import follow_operation
from nomadpy.api_client.routes.nodes import read_node
from nomadpy.models.nodes.host_volume import HostVolumeStub
from nomadpy.models.nodes.node import Node, is_suspect
from nomadpy.postgres.hosts import replicated_databases
from nomadpy.provisioning import inventory, maintenance, replacement
from nomadpy.provisioning.inventory import Member
from nomadpy.provisioning.progress import Progress
from nomadpy.provisioning.remote.hosts import Connections
from nomadpy.provisioning.remote.operation import lasting_problem
from nomadpy.provisioning.replacement import OldHost, Recovery
from nomadpy.runtime.printable import one_line

_DOWN_S = 60


class LostHost:
    """A host whose node is down. databases: the replicated ones that had a member on it. jobs: those whose volumes were recovered."""

    def __init__(self, client: Client, old: OldHost, progress: Progress) -> None:
        self._client = client
        self.identity = old
        self._progress = progress
        self.jobs: set[maintenance.JobKey] = set()
        # The servers end such a move soon after its node goes down. Until then, they plan no recovery.
        if problem := lasting_problem(lambda: replacement.move_problem(client, old), _DOWN_S):
            raise CliError(
                f"Nothing was changed, because {one_line(problem)}. Wait for it, or run `nomadpy volume cancel`."
            )
        names = {(volume.namespace, volume.name) for volume in replacement.volumes_of(client, old)}
        self.databases = [
            db
            for db in replicated_databases(client)
            if (db.database.namespace, db.database.id) in names
        ]

    def plan_recoveries(self) -> list[Recovery]:
        """Ask the servers how they would recover each of its volumes now."""
        return [replacement.plan_recovery(self._client, volume) for volume in self._volumes()]

    def recover_volumes(self, approved: Sequence[Recovery], *, is_last_chance: bool) -> list[str]:
        """Recover what the nodes can take now, and return the failures. A copy that is not in `approved` needs its own approval."""
        sources = {recovery.volume.id: recovery.source for recovery in approved}
        tried = set[str]()
        failures = []
        # A service's volumes recover together, so each round lists them again.
        while volume := next((v for v in self._volumes() if v.id not in tried), None):
            tried.add(volume.id)
            recovery = replacement.plan_recovery(self._client, volume)
            if recovery.obstacle:
                failures.append(
                    one_line(f"The volume {recovery.title} was not recovered: {recovery.obstacle}")
                )
            elif recovery.is_ready or is_last_chance:
                self._recover(recovery, is_confirmed=sources.get(volume.id) == recovery.source)
        return failures

    def revoke(self) -> None:
        """Revoke its certificate. Raises CliError if it has reconnected."""
        old = self.identity
        if old.is_revoked:
            return
        if any(member.is_up and member.id in old.ids for member in inventory.members(self._client)):
            raise _still_running(old)
        response = self._client.put(
            "/v1/cluster/revoke", {"Node": old.ids[-1]}, doing="revoking the host"
        )
        self._progress.report(f"Revoked {old.name}")
        for warning in response["Warnings"]:
            self._progress.warn(f"Warning: {warning}")

    def _volumes(self) -> list[HostVolumeStub]:
        """A replicated database has newer data than any copy of its volume, and shares its backup volume."""
        skipped = {
            (database.namespace, name)
            for _, database in self.databases
            for name in (database.id, database.backup_volume)
        }
        volumes = replacement.volumes_of(self._client, self.identity)
        return [volume for volume in volumes if (volume.namespace, volume.name) not in skipped]

    def _recover(self, recovery: Recovery, *, is_confirmed: bool) -> None:
        volume = recovery.volume
        plan = recovery.plan
        operation = msgspec.to_builtins(volume.operation)
        if plan is not None:
            step = one_line(
                f"Recovering the volume {recovery.title} on {plan.node_name}. {recovery.loss}"
            )
            self._progress.report(step)
            question = "The plan did not name this copy. Continue?"
            if not (is_confirmed or self._progress.approves(question)):
                raise CliError(f"Canceled. The volume {recovery.title} was not recovered.")
            self.jobs.update((volume.namespace, job_id) for job_id in plan.jobs)
            query = {
                "namespace": volume.namespace,
                "node_id": plan.node_id,
                "force": "true",
                **recovery.source,
            }
            operation = self._client.put(
                f"/v1/volume/host/{volume.id}/recover", None, query, doing="starting the recovery"
            )
        follow_operation(self._client, msgspec.to_builtins(volume), operation)


def wait_for_jobs(
    client: Client, jobs: set[maintenance.JobKey], timeout_s: float, done: str
) -> None:
    """Wait until these jobs are healthy, and report any others that are not. done: begins the message of the CliError."""
    if problem := lasting_problem(lambda: maintenance.jobs_problem(client, jobs), timeout_s):
        raise CliError(one_line(f"{done}, but {problem}. See `nomadpy job status`."))
    if problem := maintenance.jobs_problem(client, maintenance.service_health(client)):
        client.warn(one_line(f"Warning: {problem}. See `nomadpy job status`."))


def require_silent(client: Client, connections: Connections, old: OldHost, login: Login) -> None:
    """Raise CliError if the host accepts an SSH login."""
    client.report(f"Checking that {old.name} is gone")
    if connections.runs_any(login, old.ids):
        raise CliError(
            f"{old.name} still responds at {login.destination}, so its tasks may be writing to its volumes. "
            "Nothing was changed.\nStart its agent with `systemctl start nomadpy`, or power it off and rerun this command."
        )


def require_dead(
    client: Client, connections: Connections, old: OldHost, members: Sequence[Member]
) -> Node | None:
    """Return the old host's node if it is still registered. Raises CliError if the host shows any sign of life."""
    roles = [member for member in members if member.id in old.ids]
    has_node = any(not member.is_server for member in roles)
    node = read_node(client, old.node_id) if has_node else None
    if any(member.is_up and (member.is_server or not is_suspect(node)) for member in roles):
        raise _still_running(old)
    login = connections.login(roles[0]) if roles else saved_login(old.ids[0])
    if login and not old.is_revoked:
        require_silent(client, connections, old, login)

    def still_ready() -> str:
        is_ready = read_node(client, old.node_id).status == "ready"
        return f"the servers have not marked {old.name} as down" if is_ready else ""

    if node and (problem := lasting_problem(still_ready, _DOWN_S)):
        raise CliError(
            f"Nothing was changed, because {problem}. Run `nomadpy node lost {node.id[:8]}` first."
        )
    return node


def _still_running(old: OldHost) -> CliError:
    return CliError(
        f"{old.name} is connected to the cluster, so it was not replaced. "
        "To retire it without losing writes, use `nomadpy cluster add` and then `nomadpy cluster remove`."
    )
