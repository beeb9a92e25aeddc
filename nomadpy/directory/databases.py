"""Plan and apply a directory's `postgres` blocks. A setting that a block omits is left alone."""

import msgspec
from msgspec.structs import replace

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.directory.changes import Change, compare
from nomadpy.directory.files import Declaration
from nomadpy.directory.kinds import BACKUP, Key
from nomadpy.directory.objects import Cluster
from nomadpy.local.specs.spec_file import Spec
from nomadpy.models.cluster.directory import StoredObject
from nomadpy.postgres import cluster_backups, control, job, lifecycle, operations, record
from nomadpy.postgres.changes import Changes, with_changes
from nomadpy.postgres.record import Database
from nomadpy.postgres.sessions import member_runner

_ONLY_AT_CREATION = ("image",)
"""The cluster stores an uploaded image under another name, so these cannot be compared."""
_SET_BY_BACKUP_POLICY = ("backup", "retention")


def read_database(client: Client, key: Key, stored: StoredObject) -> tuple[Database, bool]:
    """Return a database without its secrets, and whether it is running. client: for its namespace."""
    location = {"name": key.label, "namespace": key.namespace}
    database = msgspec.convert(stored.spec["Items"] | location, Database, strict=False)
    if deployed := job.deployed(client, database):
        job.adopt_edits(database, deployed)
    return database, bool(deployed and not deployed["Stop"] and database.state == "ready")


def settings_of(database: Database) -> Spec:
    """Return a database's settings in the form of a declaration."""
    is_relayed = cluster_backups.is_relayed(database)
    return {
        "members": database.members,
        "cpu": database.cpu,
        "memory": database.memory_mb,
        # The backup policy decides that of a database which it covers.
        "retention": None if is_relayed else database.retention_days,
        "replication": database.replication,
        "node_pool": database.node_pool,
        "backup": cluster_backups.LOCATION if is_relayed else database.backup,
        "base_image": database.base_image,
        "package": database.packages.split(),
    }


def plan_database(client: Client, cluster: Cluster, row: Declaration) -> Change:
    """Return the change for a `postgres` block. client: for its namespace. Raises CliError."""
    key, stored = row.key, cluster.stored.get(row.key)
    _check(cluster, row)
    if stored is None:
        fields = compare(key.kind, {}, row.spec)
        return Change(kind=key.kind, name=key.name, action="create", fields=fields)
    database, is_running = read_database(client, key, stored)
    if database.state == "deleting":
        raise CliError("it is partly deleted; finish that with `nomadpy postgres delete -data`")
    current = settings_of(database)
    wanted = _wanted(current, row.spec)
    if wanted["node_pool"] != current["node_pool"]:
        raise CliError(f'it cannot leave the node pool "{database.node_pool}"')
    fields = compare(key.kind, current, wanted)
    return Change(
        kind=key.kind,
        name=key.name,
        action="unchanged" if is_running and not fields else "update",
        fields=fields,
        notes=() if is_running else ("it is not running, and starts from the data that it has",),
        version=_version(database),
    )


def _check(cluster: Cluster, row: Declaration) -> None:
    record.route(row.key.label)
    changes = msgspec.convert(row.spec, Changes)
    # The storage's key comes from the environment, and only a new database needs it now.
    skips_key = (changes.backup or "").startswith("s3:") and row.key in cluster.stored
    checked = replace(changes, backup=None) if skips_key else changes
    with_changes(record.new(row.key.label, row.key.namespace), checked)
    has_policy = BACKUP in cluster.declared or BACKUP in cluster.stored
    if changes.backup == cluster_backups.LOCATION and not has_policy:
        raise CliError('backup = "cluster" needs a backup block')
    if changes.retention and (changes.backup or "cluster") == "cluster" and has_policy:
        raise CliError("the backup policy decides its retention; remove that setting")


def _wanted(current: Spec, declared: Spec) -> Spec:
    """An image keeps every package that was ever added, because data may depend on its extension."""
    wanted = current | {
        name: value for name, value in declared.items() if name not in _ONLY_AT_CREATION
    }
    wanted["package"] = sorted({*current["package"], *wanted["package"]})
    wanted["backup"] = wanted["backup"].rstrip("/")
    return wanted


def _version(database: Database) -> str:
    """The record's index would not do, because earlier steps of the same plan can change the backup settings."""
    settings = settings_of(database)
    values = (str(value) for name, value in settings.items() if name not in _SET_BY_BACKUP_POLICY)
    return " ".join((database.id, *values))


def apply_database(client: Client, change: Change, row: Declaration) -> None:
    """Create, start or change a database, and wait until it is ready. Raises CliError."""
    name, run = row.key.label, member_runner(client)
    database = control.load(client, name)
    if (_version(database) if database else "") != change.version:
        raise CliError(f'Database "{name}" has changed since the plan.')
    if database is None:
        changes = msgspec.convert(row.spec, Changes)
        lifecycle.start(client, lifecycle.plan_create(client, name, changes), run)
        return
    if change.notes:
        image = "" if database.image else row.spec.get("image", "")
        lifecycle.start(client, lifecycle.plan_create(client, name, Changes(image=image)), run)
        database = control.require(client, name)
    current = settings_of(database)
    wanted = _wanted(current, row.spec)
    changed = {field: value for field, value in wanted.items() if value != current[field]}
    members = changed.pop("members", None)
    if changed:
        operations.update(client, database, msgspec.convert(changed, Changes))
    if members:
        operations.scale(client, control.require(client, name), members, run)
