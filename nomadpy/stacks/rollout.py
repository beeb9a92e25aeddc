"""Follow a stack's jobs as they come up in dependency order, and as they stop."""

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.routes.lookups import find
from nomadpy.api_client.routes.releases import watch_release
from nomadpy.api_client.views import view
from nomadpy.importers.jobs.stack import JobText
from nomadpy.models.jobs.health import DEGRADED, FAILED, FAILING
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.releases.following import ReleaseFollower
from nomadpy.stacks.releases.monitoring import RolloutMonitor, describe_job, job_health
from nomadpy.stacks.requests import Row

RELEASE_ID = "ReleaseID"
"""The key of a registration's response that holds its release's ID. That is "" if this region has no job of the stack."""
OTHER_RELEASE_IDS = "OtherReleaseIDs"
"""The key that holds the release's ID in each other region."""


class Rollout(RolloutMonitor):
    """Follows a stack until it has come up. A front end supplies `monitor`. Methods raise CliError."""

    def follow(self, registered: list[tuple[JobText, Row]]) -> int:
        """Return 0 if every job works, and otherwise 1 or NOT_PLACED."""
        if not registered:
            return 0
        jobs = [job for job, _ in registered]
        _, response = registered[0]
        if response[RELEASE_ID] and (
            status := ReleaseFollower(self, jobs, response[RELEASE_ID]).follow()
        ):
            return status
        statuses = [
            self._await_region(region, jobs[0].namespace, release_id)
            for region, release_id in response[OTHER_RELEASE_IDS].items()
        ]
        return max(statuses, default=0)

    def _await_region(self, region: str, namespace: str, release_id: str) -> int:
        """Return 1 if another region's release fails. That region's leader judges and reverts it."""
        self.client.report(one_line(f'Waiting for the release in region "{region}".'), "step")
        for release in watch_release(self.client, namespace, release_id, region):
            if release.phase == "done" or (release.has_result and self.watch_mode == "none"):
                break
            self.pause(f"release {release.number} in region {region}")
        if not release.failure:
            return 0
        details = " ".join(release.details)
        self.client.warn(one_line(f'The release failed in region "{region}". {details}'))
        return 1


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
