"""Query the servers for the services that would stay on a new release if it failed."""

from typing import NamedTuple

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError
from nomadpy.api_client.routes.releases import submit_release
from nomadpy.stacks.apply import CheckedStack, registration


class RevertForecast(NamedTuple):
    """staying: why each job would stay, and what changes that. obstacle: why nothing would be reverted, or ""."""

    staying: dict[str, str]
    obstacle: str = ""

    def notes(self, job_id: str, action: str = "") -> list[str]:
        """Return the plan's lines for one job. action: what the plan does to it."""
        if not (reason := self.staying.get(job_id)):
            return []
        if action == "unchanged":
            return [f"keeps an earlier release's changes even if this one fails, because {reason}"]
        return [f"is not reverted if the release fails, because {reason}"]

    def summary(self) -> list[str]:
        """Return the plan's lines for the whole release."""
        if not self.obstacle:
            return []
        return [f"Nothing is reverted if the release fails, because {self.obstacle}."]


def forecast_revert(client: Client, namespace: str, checked: CheckedStack) -> RevertForecast:
    """Submit the release as a dry run. The result is empty if the servers cannot tell. Raises CliError."""
    request = {
        "Stack": checked.stack.name,
        "Jobs": list(map(registration, checked.stack.jobs)),
        "DryRun": True,
        "Removed": [stub.id for stub in checked.pruned if not stub.parent_id],
    }
    try:
        response = submit_release(client, namespace, request)
    except ApiError:
        # A token may plan without being able to submit. The real submission reports any other rejection.
        return RevertForecast({})
    return RevertForecast(response.not_reverted, response.revert_obstacle)
