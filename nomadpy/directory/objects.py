"""Decide what happens to the objects that the servers check, and to those that are no longer declared. Pure."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from msgspec.structs import replace

from nomadpy.config.integrations.cluster_settings import missing_errors
from nomadpy.directory.changes import Change, FieldChange, compare
from nomadpy.directory.files import Declaration, Directory
from nomadpy.directory.kinds import KINDS, WORKLOADS, Key, default_pool, in_order, requirements
from nomadpy.directory.secrets import references_in
from nomadpy.local.specs.spec_file import Part, Schema, Spec
from nomadpy.models.cluster.directory import (
    HIDDEN,
    CheckedObject,
    ClusterPlanResponse,
    DirectoryRecord,
    StoredObject,
)

NEW_SECRET = "<new secret>"  # noqa: S105 - it stands for one
PENDING = ""
"""The identity of an object that was about to be created when the record was last written."""
_RULE_FIELDS = ("AuthMethod", "Selector", "BindType", "BindName")


@dataclass(frozen=True)
class Cluster:
    """The servers' response for a directory."""

    directory: Directory
    response: ClusterPlanResponse

    @cached_property
    def record(self) -> DirectoryRecord:
        """The directory's record, which is empty before its first apply."""
        name = self.directory.name
        own = (record for record in self.response.records if record.name == name)
        return next(own, DirectoryRecord(name=name))

    @cached_property
    def declared(self) -> dict[Key, Declaration]:
        """The directory's objects."""
        return {row.key: row for row in self.directory.declarations}

    @cached_property
    def checked(self) -> dict[Key, CheckedObject]:
        """The servers' result for each declaration other than a workload."""
        keys = [key for key in self.declared if key.kind not in WORKLOADS]
        return dict(zip(keys, self.response.checked, strict=True))

    @cached_property
    def rule_ids(self) -> dict[str, str]:
        """The ID of each of the directory's binding rules that exists.

        A rule without a recorded ID is matched by its content, after an export or an interruption.
        """
        rules = {row.name: row.spec for row in self.response.stored if row.kind == "binding_rule"}
        ids = {name: rule_id for name, rule_id in self.record.rule_ids.items() if rule_id in rules}
        for key, row in self.declared.items():
            if key.kind == "binding_rule" and key.name not in ids:
                matches = [
                    rule_id
                    for rule_id, spec in rules.items()
                    if all(spec[name] == row.spec.get(name, "") for name in _RULE_FIELDS)
                ]
                taken = {ids.get(other.name) for other in self.declared if other.kind == key.kind}
                if rule_id := next((match for match in matches if match not in taken), ""):
                    # A block that was renamed takes its rule along.
                    ids = {name: other for name, other in ids.items() if other != rule_id}
                    ids[key.name] = rule_id
        return ids

    @cached_property
    def stored(self) -> dict[Key, StoredObject]:
        """The cluster's objects. The directory's binding rules have its names for them."""
        names = {Key("binding_rule", rule_id): name for name, rule_id in self.rule_ids.items()}
        keys = (Key(row.kind, row.name) for row in self.response.stored)
        return {
            Key(key.kind, names.get(key, key.name)): row
            for key, row in zip(keys, self.response.stored, strict=True)
        }

    def owns(self, key: Key, identity: str) -> bool:
        """Whether the directory created the object that has this identity now."""
        return self.record.created.get(str(key)) in (PENDING, identity_or_any(identity))

    def other_user(self, key: Key) -> str:
        """Return the name of another directory that declares an object, or ""."""
        for record in self.response.records:
            if record.name == self.record.name:
                continue
            if key.kind == "binding_rule":
                is_declared = self.rule_ids.get(key.name) in record.rule_ids.values()
            else:
                is_declared = str(key) in record.declared
            if is_declared:
                return record.name
        return ""


def identity_or_any(identity: str) -> str:
    """Return what a record stores for an object, whose kind may have no identities."""
    return identity or "*"


def plan_object(cluster: Cluster, row: Declaration, secrets: Mapping[str, str]) -> Change:
    """Return the change that makes the cluster match a declaration."""
    key, checked, stored = row.key, cluster.checked[row.key], cluster.stored.get(row.key)
    change = Change(kind=key.kind, name=key.name, action="update" if stored else "create")
    if checked.error:
        return replace(change, error=f"{row.place}: {' '.join(checked.error.split())}")
    old = stored.spec if stored else {}
    # Other commands, such as `postgres attach`, store items in the same variables.
    new = (
        {"Items": old["Items"] | checked.spec["Items"]}
        if key.kind == "variable" and old
        else checked.spec
    )
    fields = compare(key.kind, old, new)
    fields += tuple(
        FieldChange(_name_in_file(KINDS[key.kind].schema, path), HIDDEN, NEW_SECRET)
        for path in checked.changed_secrets
    )
    if stored and not fields:
        return replace(change, action="unchanged")
    change = replace(
        change,
        fields=fields,
        version=str(stored.modify_index if stored else 0),
        missing_secrets=tuple(
            name for name in _needed_secrets(row, old, fields) if name not in secrets
        ),
    )
    if key.kind == "binding_rule" and old and old["AuthMethod"] != new["AuthMethod"]:
        problem = "a rule cannot move to another auth method; give its block a new name"
        return replace(change, error=f"{row.place}: {problem}")
    return replace(change, error=missing_requirement(cluster, row))


def missing_requirement(cluster: Cluster, row: Declaration) -> str:
    """Return the error for a declaration that refers to something that will not exist, or ""."""
    for needed in requirements(row.key, row.spec):
        if needed not in cluster.declared and needed not in cluster.stored:
            return (
                f'{row.place}: {needed.kind} "{needed.name}" is neither declared nor in the cluster'
            )
    return ""


def _name_in_file(schema: Schema, path: str) -> str:
    wire, _, rest = path.partition(".")
    name, known = next(pair for pair in schema.items() if pair[1].wire == wire)
    if isinstance(known, Part):
        rest = _name_in_file(known.fields, rest)
    return f"{name}.{rest}" if rest else name


def _needed_secrets(row: Declaration, old: Spec, fields: Sequence[FieldChange]) -> list[str]:
    """A secret that is already stored is needed only if its route cannot keep it."""
    rewrites_all = row.key.kind == "alert_channel" or changes_storage(fields)
    names = []
    for path, secret in references_in(row.spec):
        stored: Any = old
        for part in path.split(".", 1 if row.key.kind == "variable" else -1):
            stored = (stored or {}).get(part)
        if rewrites_all or not stored:
            names.append(secret.name)
    return list(dict.fromkeys(names))


def changes_storage(fields: Iterable[FieldChange]) -> bool:
    """Whether a change of the backup policy affects its destination or its key."""
    return any(field.path.startswith("storage.") for field in fields)


def plan_pruning(
    cluster: Cluster, workloads: Mapping[Key, StoredObject], *, prune: bool
) -> list[Change]:
    """Return what happens to the objects that the directory created and no longer declares, dependents first.

    workloads: those of its jobs and stacks that still exist.
    """
    stored = cluster.stored | dict(workloads)
    remaining = {key: row.spec for key, row in stored.items()}
    remaining |= {key: row.spec for key, row in cluster.declared.items()}
    changes = []
    for key in obsolete_keys(cluster):
        change = Change(kind=key.kind, name=key.name, action="keep")
        if KINDS[key.kind].holds_data:
            changes.append(replace(change, notes=("pruning never deletes data",)))
        elif key in stored and cluster.owns(key, stored[key].identity):
            reason = stored[key].keep_reason or next(
                _reasons_to_keep(cluster, key, remaining, stored), ""
            )
            if reason or not prune:
                note = reason or "it is no longer declared; -prune deletes it"
                changes.append(replace(change, notes=(note,)))
            else:
                del remaining[key]
                if key.kind in WORKLOADS:
                    change = replace(change, notes=("it is stopped, and its volumes are kept",))
                changes.append(
                    replace(change, action="delete", version=str(stored[key].modify_index))
                )
    return changes


def obsolete_keys(cluster: Cluster) -> list[Key]:
    """Return what the record lists as created and the directory no longer declares, dependents first."""
    keys = (Key.parse(text) for text in sorted(cluster.record.created))
    obsolete = [key for key in keys if key.kind in KINDS and key not in cluster.declared]
    return sorted(obsolete, key=in_order, reverse=True)


def _reasons_to_keep(
    cluster: Cluster, key: Key, remaining: Mapping[Key, Spec], stored: Mapping[Key, StoredObject]
) -> Iterator[str]:
    if other := cluster.other_user(key):
        yield f'the directory "{other}" declares it'
    for user, spec in remaining.items():
        if key in (*requirements(user, spec), *default_pool(user, spec)):
            yield f'{user.kind} "{user.name}" uses it'
    if key.kind == "setting":
        # The settings of one group can go together, but not while another setting needs them.
        obsolete = {other for other in obsolete_keys(cluster) if other in stored}
        leaving = {other for other in obsolete if not cluster.other_user(other)}
        kept = [
            other.name for other in remaining if other.kind == key.kind and other not in leaving
        ]
        if set(missing_errors(kept)) != set(missing_errors([*kept, key.name])):
            yield "other settings require it"
