"""Find what a job file would undo of the changes that `nomadpy postgres` made to a database's job. Pure."""

from nomadpy.models.job_owner import owning_database
from nomadpy.models.jobs.job import Job


def undone_changes(present: Job, job: Job) -> list[str]:
    """Return a warning if the new version of a database's job differs in a setting that those commands manage."""
    before, after = _managed(present), _managed(job)
    if not (changed := [name for name in before if before[name] != after[name]]):
        return []
    return [
        f"this file changes the database's {', '.join(changed)}; if it is from before a `nomadpy postgres` command, it "
        f"undoes that command. `nomadpy job history -namespace {job.namespace} -p {job.id}` shows the differences"
    ]


def _managed(job: Job) -> dict[str, object]:
    groups = job.task_groups or ()
    tasks = [task for group in groups for task in group.tasks or () if task.name == "postgres"]
    return {
        "ID": owning_database(job),
        "attached jobs": set((job.network_policy and job.network_policy.allow_from) or ()),
        "number of members": [group.count for group in groups if group.name == "postgres"],
        "image": [(task.config or {}).get("image") for task in tasks],
        "excluded nodes": {
            constraint.r_target
            for group in groups
            for constraint in group.constraints or ()
            if (constraint.l_target, constraint.operand) == ("${node.unique.id}", "!=")
        },
    }
