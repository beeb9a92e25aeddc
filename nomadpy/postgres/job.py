"""Render a database's job, and change the deployed one without undoing the user's edits."""

import string
from pathlib import Path

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.routes.jobs import job_document
from nomadpy.api_client.views import view
from nomadpy.config.cluster_defaults import quoted
from nomadpy.models.job_owner import owning_database
from nomadpy.models.jobs.job import DATABASE_META, Job, TaskGroup
from nomadpy.models.jobs.task import Task
from nomadpy.postgres.record import Database, Row

IMAGE_CONTEXT = Path(__file__).with_name("image")
TASK = "postgres"
"""Also the name of its group."""
NODE_ID = "${node.unique.id}"
_MONITORED = {
    "replicas": "all replicas streaming",
    "lag": "replication lag",
    "archiving": "WAL archiving",
    "backups": "backups",
    "checksums": "page checksums",
    "connections": "free connection slots",
    "locks": "no long lock waits",
    "configuration": "valid configuration",
}
_MIN_SHM_BYTES = 256 << 20


class _Template(string.Template):
    delimiter = "@"


def render(database: Database) -> str:
    """Return the job as HCL. It contains no secrets."""
    volume = database.backup_volume
    return _Template(Path(__file__).with_name("job.hcl.in").read_text()).substitute(
        name=database.name,
        id=database.id,
        namespace=quoted(database.namespace),
        node_pool=quoted(database.node_pool),
        allow_from=quoted(database.allow_from.split()),
        members=database.members,
        image=quoted(database.image),
        cpu=database.cpu,
        memory_mb=database.memory_mb,
        # Only the pages in use count, and they count toward the task's memory.
        shm_bytes=database.memory_mb << 20,
        constraints="".join(
            _block(2, "constraint", attribute=NODE_ID, operator="!=", value=node)
            for node in database.retired_nodes.split()
        ),
        backup_volume=volume and _block(2, 'volume "backups"', type="host", source=volume),
        backup_mount=volume and _block(3, "volume_mount", volume="backups", destination="/backups"),
        primary_checks=_check("primary", "primary", "1s", port=8008),
        replica_checks=_check("serves reads", "reads", "2s"),
        member_checks=_check("primary or streaming", "member", "3s", on_update="require_healthy"),
        failover_checks=_check("no recent failover", "failover", "3s"),
        monitor_checks="".join(_check(name, path, "10s") for path, name in _MONITORED.items()),
    )


def _check(name: str, path: str, interval: str, port: int = 8009, on_update: str = "ignore") -> str:
    return _block(
        3,
        "check",
        name=name,
        type="http",
        address_mode="alloc",
        port=port,
        path=f"/{path}",
        interval=interval,
        timeout="5s",
        on_update=on_update,
    )


def _block(depth: int, header: str, **values: object) -> str:
    indent, width = "  " * depth, max(map(len, values))
    body = "".join(
        f"{indent}  {key:{width}} = {quoted(value).replace('$' + NODE_ID, NODE_ID)}\n"
        for key, value in values.items()
    )
    return f"\n{indent}{header} {{\n{body}{indent}}}\n"


def parse(client: Client, database: Database) -> Row:
    """Return the job as the API represents it."""
    job: Row = client.put("/v1/jobs/parse", {"JobHCL": render(database)}, doing="parsing the job")
    return job


def deployed(client: Client, database: Database) -> Row | None:
    """Return the database's job. Raises CliError if another job has its name."""
    job = job_document(client, database.name)
    ids = (database.id, *database.former_ids)
    if job is not None and owning_database(view(Job, job)) not in ids:
        raise CliError(f'The job "{database.name}" already exists, and is not this database.')
    return job


def adopt_edits(database: Database, job: Row) -> None:
    """Take over the settings that `job run` or `job rollback` may have changed."""
    documents, policy = _parts(job), view(Job, job).network_policy
    group, task = view(TaskGroup, documents[0]), view(Task, documents[1])
    database.members = group.count or database.members
    database.image = (task.config or {})["image"]
    if task.resources:
        database.cpu, database.memory_mb = task.resources.cpu, task.resources.memory_mb
    database.allow_from = " ".join((policy and policy.allow_from) or ())


def submit(client: Client, database: Database, *, start: bool = False) -> str:
    """Register the job, or apply the database's settings to it. Returns the servers' warnings."""
    wanted, job = parse(client, database), deployed(client, database)
    if job is None:
        source = {"Source": render(database), "Format": "hcl2"}
        body: Row = {"Job": wanted, "Submission": source, "JobModifyIndex": 0}
    else:
        _apply(wanted, job)
        job["Stop"] = job["Stop"] and not start
        body = {"Job": job, "JobModifyIndex": job["JobModifyIndex"]}
    response = client.put("/v1/jobs", body | {"EnforceIndex": True}, doing="submitting the job")
    return response.get("Warnings") or ""


def _apply(wanted: Row, job: Row) -> None:
    (group, task), (new_group, new_task) = _parts(job), _parts(wanted)
    if job["Meta"][DATABASE_META] != wanted["Meta"][DATABASE_META]:
        job["Meta"] |= wanted["Meta"]
        group["Volumes"].pop("data", None)
    group["Count"] = new_group["Count"]
    config, memory_mb = task["Config"], task["Resources"]["MemoryMB"]
    has_new_image = config["image"] != new_task["Config"]["image"]
    restarts = has_new_image or memory_mb != new_task["Resources"]["MemoryMB"]
    if restarts and config.get("shm_size") in (_MIN_SHM_BYTES, memory_mb << 20):
        config["shm_size"] = new_task["Config"]["shm_size"]
    if has_new_image:
        _add_services(group, new_group)
    config["image"] = new_task["Config"]["image"]
    task["Resources"] |= {key: new_task["Resources"][key] for key in ("CPU", "MemoryMB")}
    if job.get("NetworkPolicy"):
        job["NetworkPolicy"]["AllowFrom"] = wanted["NetworkPolicy"].get("AllowFrom")
    group["Volumes"].pop("backups", None)
    group["Volumes"] = new_group["Volumes"] | group["Volumes"]
    for old, new, field, ours in (
        (group, new_group, "Constraints", {"LTarget": NODE_ID, "Operand": "!="}),
        (task, new_task, "VolumeMounts", {"Volume": "backups"}),
    ):
        kept = [row for row in old[field] or () if row | ours != row]
        old[field] = kept + [row for row in new[field] if row | ours == row]


def _add_services(group: Row, wanted: Row) -> None:
    """Add the services, tags and checks that a job from an earlier version lacks."""
    services = group["Services"] = group["Services"] or []
    for new in wanted["Services"]:
        old = next((row for row in services if row["Name"] == new["Name"]), None)
        if old is None:
            services.append(new)
            continue
        tags, checks = old.get("Tags") or [], old.get("Checks") or []
        if missing := [tag for tag in new.get("Tags") or () if tag not in tags]:
            old["Tags"] = tags + missing
        names = {check["Name"] for check in checks}
        old["Checks"] = checks + [check for check in new["Checks"] if check["Name"] not in names]


def _parts(job: Row) -> tuple[Row, Row]:
    for group in job["TaskGroups"]:
        for task in group["Tasks"]:
            if group["Name"] == task["Name"] == TASK:
                return group, task
    raise CliError(f'The job "{job["ID"]}" must keep the group and the task named "{TASK}".')
