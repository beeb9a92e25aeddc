"""Operator.VaultIdentities: report what must change before tasks can use Vault with workload
identities.
"""

from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.task import Task
from nomadpy.models.replies import VaultIdentityCheckResponse
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import operator
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.kernel.reads.stubs import job_stub
from nomadpy.state.engine.snapshot import Snapshot

DEFAULT_CLUSTER = "default"


class UpgradeChecks:
    """The RPC handler."""

    def __init__(self, services: Services) -> None:
        self._queries = services.queries
        services.router.register(operator.VAULT_IDENTITIES, self.vault)

    async def vault(self, _: CallContext, request: calls.Read) -> Answer:
        """List jobs with tasks that use Vault without a workload identity.

        The other lists are always empty: every nomadpy agent supports identities, and none has
        used Vault tokens.
        """

        def read(snapshot: Snapshot) -> Found:
            jobs = [
                job_stub(job, snapshot.job_summary(job.namespace, job.id), meta=False)
                for job in snapshot.jobs()
                if lacks_identity(job)
            ]
            index = snapshot.table_index("jobs")
            body = VaultIdentityCheckResponse(
                jobs_without_vault_identity=jobs, index=index, known_leader=True
            )
            return Found(index=index, value=body)

        return await self._queries.answer(request.options, [("table", "jobs")], read)


def lacks_identity(job: Job) -> bool:
    """Whether any task has a vault block but no identity for that Vault cluster."""
    tasks = [task for group in job.task_groups or [] for task in group.tasks or []]
    return not job.stop and any(_lacks_identity(task) for task in tasks)


def _lacks_identity(task: Task) -> bool:
    if task.vault is None:
        return False
    target = f"vault_{task.vault.cluster or DEFAULT_CLUSTER}"
    return all(identity.name != target for identity in task.identities or [])
