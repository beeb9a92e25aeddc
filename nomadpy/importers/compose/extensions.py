"""Read the project's `x-nomadpy-postgres`, and report the `x-nomadpy-` keys that do not exist."""

import difflib
import hashlib
import re

from nomadpy.importers.compose.project import Project
from nomadpy.importers.model import Container, Secret, slug
from nomadpy.importers.report import NOT_TAKEN
from nomadpy.importers.source import Field
from nomadpy.importers.stack_storage import DATABASE_KEY, DeclaredDatabase
from nomadpy.models.jobs.preview import is_preview

_PREFIX = "x-nomadpy-"
_KEYS = {
    "the top level": ("accept", "copy-images", "postgres"),
    "a service": (
        "after-backup",
        "before-backup",
        "dispatch",
        "exclusive-gpus",
        "expose",
        "resize",
        "schedule",
        "secret-env",
        "update-group",
        "watch",
    ),
    "a volume": ("replication", "shared"),
}
_PLACES = {name: place for place, names in _KEYS.items() for name in names}
_POSTGRES = "x-nomadpy-postgres"
_POSTGRES_KEYS = ("name", "services", "database", "variable")
_MAX_SQL_NAME = 50
_DIGEST_LENGTH = 8


def declared_database(project: Project) -> DeclaredDatabase | None:
    """Return the project's database, if it declares one. Raises InvalidRequestError."""
    if not (field := project.root[_POSTGRES]):
        return None
    if field.is_text or field.is_list:
        raise field.invalid("a mapping, such as {name: db, services: [web]}")
    for key, entry in field.entries().items():
        if key not in _POSTGRES_KEYS:
            raise entry.error(f"is not one of {', '.join(_POSTGRES_KEYS)}")
    if is_preview(project.inputs.name):
        raise field.error(
            "would connect a preview to a real database. In an override file for previews, "
            f"set `{_POSTGRES}: !reset null` and add a database service"
        )
    item = field["variable"].text("DATABASE_URL")
    if not re.fullmatch(r"[A-Za-z_]\w*", item, re.ASCII):
        raise field["variable"].invalid("the name of an environment variable, such as DATABASE_URL")
    sql_name = field["database"].text() or _sql_name(slug(project.inputs.name))
    if not re.fullmatch(r"[a-z][a-z0-9_]{0,49}", sql_name):
        raise field["database"].invalid("up to 50 lowercase letters, digits and underscores")
    if not project.storage.is_live:
        field.differs(
            f"only `up` sets up the database; run `nomadpy postgres attach -database {sql_name}`"
        )
    return DeclaredDatabase(field["name"].required(), sql_name, item, _users(project, field))


def _users(project: Project, field: Field) -> frozenset[str]:
    """Return the tasks of the listed services, and of their `pre_start` steps."""
    names = set()
    for entry in field["services"].each():
        if entry.text() not in project.root["services"].entries():
            raise entry.error("is not a service in this project")
        names.add(entry.text())
    if not names:
        raise field.error("needs `services`, the list of those that use the database")
    steps = {name for name, step in project.steps.items() if step.service in names}
    return frozenset(map(slug, names | steps))


def _sql_name(stack: str) -> str:
    """The prefix keeps a stack away from a database that `postgres attach` created for another application."""
    name = f"stack_{stack.replace('-', '_')}"
    # The suffix _alt is reserved for the user that a password rotation switches to.
    if len(name) <= _MAX_SQL_NAME and not name.endswith("_alt"):
        return name
    digest = hashlib.sha256(stack.encode()).hexdigest()[:_DIGEST_LENGTH]
    return f"{name[: _MAX_SQL_NAME - _DIGEST_LENGTH - 2]}__{digest}"


def connect_database(database: DeclaredDatabase | None, container: Container) -> None:
    """Give a container the database's URL if it is one of its users."""
    if database and container.name in database.tasks:
        container.env[database.item] = container.reveal(Secret(database.item))
        container.meta[DATABASE_KEY] = database.label


def report_unknown_keys(root: Field) -> None:
    """Compose ignores every `x-` key, so a typo or a missing value would otherwise go unnoticed."""
    holders = [root], root["services"].entries().values(), root["volumes"].entries().values()
    for place, fields in zip(_KEYS, holders, strict=True):
        for field in fields:
            _report_keys_of(field, place)


def _report_keys_of(field: Field, place: str) -> None:
    for key, entry in field.entries().items():
        if not key.lower().startswith("x-nomad"):
            continue
        name = key.removeprefix(_PREFIX)
        if not entry:
            entry.remarks.append((NOT_TAKEN, "it has no value; give it one, or remove it"))
        elif _PLACES.get(name) != place:
            (nearest,) = difflib.get_close_matches(name, _PLACES, n=1, cutoff=0)
            entry.skip(
                f"no such key exists here; the nearest is {_PREFIX}{nearest}, for {_PLACES[nearest]}"
            )
