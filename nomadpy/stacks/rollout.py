"""Follow a stack's jobs as they come up in dependency order, and as they stop."""

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.routes.lookups import find
from nomadpy.api_client.views import view
from nomadpy.importers.jobs.stack import JobText
from nomadpy.models.jobs.health import DEGRADED, FAILED, FAILING
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.stacks.releases.following import ReleaseFollower
from nomadpy.stacks.releases.monitoring import RolloutMonitor, describe_job, job_health
from nomadpy.stacks.releases.without_leader import follow_jobs
from nomadpy.stacks.requests import Row

RELEASE_ID = "ReleaseID"
"""The key that marks a registration's response as part of a release that the servers carry out."""


class Rollout(RolloutMonitor):
    """Follows a stack until it has come up. A front end supplies `monitor`. Methods raise CliError."""

    def follow(self, registered: list[tuple[JobText, Row]]) -> int:
        """Return 0 if every job works, and otherwise 1 or NOT_PLACED."""
        if registered and (release_id := registered[0][1].get(RELEASE_ID)):
            return ReleaseFollower(self, [job for job, _ in registered], release_id).follow()
        return follow_jobs(self, registered)


def check_earlier_failure(client: Client, job: JobText, response: Row) -> int:
    """Report a job that does not work, and return 1 if that is because its deployment failed.

    Submitting it again unchanged starts no deployment, so there is no rollout that could fail.
    """
    health = job_health(client, job)
    if health is None or health.state not in (DEGRADED, FAILING, FAILED):
        return 0
    client.warn(describe_job(job, health))
    path = f"/v1/job/{escaped(job.id)}/deployment"
    latest = view(Deployment, find(client, path, job.namespace) or {})
    is_current = latest.job_spec_modify_index == response["JobModifyIndex"]
    return int(is_current and latest.status == "failed")
