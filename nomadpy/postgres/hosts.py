"""Keep the databases of every namespace available while a host is rebooted or replaced."""

from typing import NamedTuple

from nomadpy.api_client.client import Client
from nomadpy.api_client.routes import job_filters
from nomadpy.api_client.routes.jobs import job_stubs
from nomadpy.models.job_owner import owning_database
from nomadpy.postgres import control, members
from nomadpy.postgres.record import Database


class Replicated(NamedTuple):
    """A database with several members, and a client for its namespace."""

    client: Client
    database: Database

    def has_primary_on(self, node_id: str) -> bool:
        """Whether its primary runs on this node."""
        current = members.read(self.client, self.database.name)
        return any(member.role == "primary" and member.node_id == node_id for member in current)

    def has_member_on(self, node_id: str) -> bool:
        """Whether any of its members is placed on this node."""
        return any(
            a.node_id == node_id for a in members.allocations(self.client, self.database.name)
        )

    def problem(self) -> str:
        """Return why it could not spare a member now, or ""."""
        current = members.read(self.client, self.database.name)
        reason = control.replication_wait(
            self.database, [m for m in current if m.state != "disconnected"]
        )
        return reason and f'the database "{self.database.name}" is not fully replicated ({reason})'


def replicated_databases(client: Client) -> list[Replicated]:
    """Return the running databases that have a replica."""
    databases = []
    for job in job_stubs(client, "*", job_filters.DATABASES):
        if owning_database(job) is not None and not job.stop:
            scoped = Client(
                client.settings._replace(namespace=job.namespace), listener=client.listener
            )
            if (database := control.load(scoped, job.id)) and database.members > 1:
                databases.append(Replicated(scoped, database))
    return databases
