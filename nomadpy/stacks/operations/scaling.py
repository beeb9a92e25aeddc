"""Scale a stack's services, and keep those counts through later deployments. Functions raise CliError."""

from collections.abc import Callable, Mapping

from msgspec.structs import replace

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError, if_interrupted
from nomadpy.api_client.monitoring.command_lock import local_user
from nomadpy.api_client.routes.releases import scale_stack
from nomadpy.api_client.views import view
from nomadpy.importers.jobs.stack import JobText, Stack
from nomadpy.importers.model import slug
from nomadpy.importers.saved_project import SavedProject
from nomadpy.jobspec.validation.writers import sharing_risk, writer_errors
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.shared_mounts import SINGLE_WRITER_KEY
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.apply import add_instance_volumes
from nomadpy.stacks.data_changes import check_files_are_saved
from nomadpy.stacks.deployed import StackState
from nomadpy.stacks.lock import DeployLock
from nomadpy.stacks.one_off import Service
from nomadpy.stacks.operations.services import find_service
from nomadpy.stacks.operations.status import require_history
from nomadpy.stacks.record import Record, update_record
from nomadpy.stacks.releases.submission import as_registrations
from nomadpy.stacks.requests import Row
from nomadpy.stacks.stored_inputs import read_projects


@if_interrupted("Some counts may have changed. Run the command again to finish.")
def scale_services(
    client: Client,
    stack: str,
    counts: Mapping[str, int],
    lock: DeployLock,
    confirm: Callable[[str, list[str]], None] | None = None,
) -> list[tuple[JobText, Row]]:
    """Return each service's job with the servers' response.

    confirm: gets a question and warnings before a volume that is not known to be shared gains a second writer, and raises
    to decline. Without it, such a count is rejected.
    """
    state, _ = require_history(client, stack)
    lock.acquire(state.namespace, slug(stack))
    changes = [(find_service(client, stack, name), count) for name, count in counts.items()]
    risks = [_sharing_risk(service, count) for service, count in changes]
    for risk in filter(None, risks):
        if confirm is None:
            raise CliError(f"No changes were made: {risk}")
        confirm("Scale it anyway?", [f"Warning: {risk}"])
    for (job, _, _), _ in changes:
        check_files_are_saved(client, state, view(Job, job))
    in_files = {key: n for row in read_projects(client, state) for key, n in row.counts.items()}

    def remember(record: Record) -> None:
        for (job, group, _), _ in changes:
            key = f"{job['ID']}/{group['Name']}"
            record.scaled.setdefault(key, in_files.get(key, int(group["Count"])))

    update_record(client, state.namespace, state.name, remember)
    for (job, group, _), count in changes:
        add_instance_volumes(client, job, group["Name"], count, client.listener)
    responses = _change_counts(client, state, changes, user=lock.origin or local_user())
    for ((_, group, task), count), (_, response) in zip(changes, responses, strict=True):
        if warnings := response.get("Warnings"):
            client.warn(warnings)
        client.report(
            one_line(f'Scaling service "{task["Name"]}" from {group["Count"]} to {count}')
        )
        if count > 1 and (task["Config"] or {}).get("hostname") == task["Name"]:
            client.warn(
                "Its instances share a hostname. If each needs its own, set `deploy.replicas` and run `nomadpy up`."
            )
        group["Count"] = count
    return responses


def _change_counts(
    client: Client, state: StackState, changes: list[tuple[Service, int]], *, user: str
) -> list[tuple[JobText, Row]]:
    """Scale the services as one release."""
    jobs = [JobText(service.job["ID"], state.namespace, "", service.job) for service, _ in changes]
    counts = [
        {"JobID": service.job["ID"], "Group": service.group["Name"], "Count": count}
        for service, count in changes
    ]
    body = {"Stack": state.name, "Counts": counts, "Origin": {"User": user}, "ShareVolumes": True}
    return as_registrations(jobs, scale_stack(client, state.namespace, body))


def _sharing_risk(service: Service, count: int) -> str:
    """Return what the user must confirm, or "". Raises CliError for a count that the servers would reject."""
    job = view(Job, service.job)
    group = view(TaskGroup, service.group)
    groups = [
        replace(other, count=count) if other.name == group.name else other
        for other in job.task_groups or ()
    ]
    if errors := writer_errors(replace(job, task_groups=groups), job):
        raise CliError(f"No changes were made: {errors[0]}.")
    return sharing_risk(job, group, count)


def keep_counts(
    client: Client,
    state: StackState,
    stack: Stack,
    earlier: SavedProject | None,
    saved: SavedProject | None,
    *,
    reset: bool = False,
) -> dict[str, int]:
    """Give the scaled groups their running counts, unless the count in the files has changed. Returns `Record.scaled`.

    earlier: the project that is being redeployed. saved: receives the counts in the files. reset: use the counts in the
    files instead. The servers still keep those of autoscaled groups.
    """
    running = {f"{job.id}/{g.name}": g.count for job in state.specs for g in job.task_groups or ()}
    scaled = {key: count for key, count in state.record.scaled.items() if key in running}
    for job in stack.jobs:
        for group in job.job["TaskGroups"]:
            key = f"{job.id}/{group['Name']}"
            count = 1 if group.get("Count") is None else group["Count"]
            if saved:
                saved.counts[key] = count
            file_count = scaled.pop(key, None)
            if reset:
                if not group.get("Scaling"):
                    group["Count"] = count
                continue
            if running.get(key, 0) > 1 and _allows_one_writer(group):
                continue
            if file_count == count and count != running[key]:
                scaled[key] = count
                group["Count"] = running[key]
                client.report(
                    one_line(
                        f'"{group["Name"]}" stays scaled to {running[key]}, although its file has {count}.'
                    )
                )
            elif earlier and earlier.counts.get(key) == count:
                group["Count"] = running.get(key, count)
    return scaled


def _allows_one_writer(group: Row) -> bool:
    return any(SINGLE_WRITER_KEY in (task.get("Meta") or {}) for task in group["Tasks"])
