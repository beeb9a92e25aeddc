"""Reserve the keys of a `nomadpy postgres` database for its members.

Tasks can write their namespace's keys by default, and whoever writes Patroni's can reconfigure PostgreSQL. They are below
`service/NAME-SUFFIX/`, and the database's variable exists for as long as its data does.
"""

import re
from collections.abc import Iterable, Iterator

from nomadpy.acl.permissions import Rights
from nomadpy.acl.workload import WorkloadRights
from nomadpy.feature_state.kv import entries
from nomadpy.models.consul.kv import WRITING_VERBS, KVOperation
from nomadpy.runtime.errors import PermissionDeniedError
from nomadpy.state.engine.snapshot import Snapshot

_ROOT = "service/"
_DATABASE_KEY = re.compile(_ROOT + r"([a-z0-9-]{1,40})-[0-9a-f]{8}(?:/|$)")


def database_at(snapshot: Snapshot, namespace: str, key: str) -> str:
    """Return the name of the database that owns a key or a prefix, or ""."""
    match = _DATABASE_KEY.match(key)
    return (
        match[1]
        if match and snapshot.variable(namespace, f"nomad/jobs/{match[1]}/postgres")
        else ""
    )


def written_keys(
    snapshot: Snapshot, namespace: str, operations: Iterable[KVOperation]
) -> Iterator[str]:
    """Yield the keys that the operations change, at least those that may be a database's."""
    for operation in operations:
        key = operation.key
        if operation.verb in WRITING_VERBS:
            yield key
        if operation.verb == "delete-tree" and _ROOT.startswith(key[: len(_ROOT)]):
            yield from (entry.key for entry in entries.tree(snapshot, namespace, max(key, _ROOT)))


def check_writer(snapshot: Snapshot, rights: Rights, namespace: str, keys: Iterable[str]) -> None:
    """Raise PermissionDeniedError if a task would change another job's database without a policy that allows it."""
    if not isinstance(rights, WorkloadRights):
        return
    for key in keys:
        name = database_at(snapshot, namespace, key)
        if name and name != rights.job_id and not rights.is_granted_key(namespace, key, "write"):
            raise PermissionDeniedError(
                f'Permission denied: only the members of database "{name}" can change its keys and sessions; '
                f'another job needs a policy with a kv rule for "{_ROOT}{name}-*"'
            )
