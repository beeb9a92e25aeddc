"""`x-nomadpy-postgres` in plans. tests/drill/test_directory.py runs the database itself."""

import json

import pytest

from nomadpy.importers.compose.extensions import _sql_name
from nomadpy.postgres.access import _RESERVED

pytestmark = pytest.mark.real_time
SERVICE = {"image": "app", "pull_policy": "missing", "restart": "always"}
URL = "postgresql://{0}:hunter2@db.default.virtual.nomad:5432/{0}"


def plan(repository, *words, status, **database):
    services = {"web": SERVICE | {"pre_start": [{"command": "migrate"}]}, "cache": SERVICE}
    declared = {"name": "db", "services": ["web"]} | database
    repository.write(
        "compose.yaml", json.dumps({"services": services, "x-nomadpy-postgres": declared})
    )
    return repository.cli(*words, f"-f={repository.path / 'compose.yaml'}", status=status)


def test_a_plan_names_the_database_and_the_jobs_that_get_it(repository, planner):
    name = repository.name
    printed = plan(repository, "stack", "plan", planner, status=2)
    assert 'Creates the database "db"' in printed
    assert f'Gives {name}-web-pre-start-1 and {name}-web the SQL database "stack_{name}"' in printed


def test_a_url_that_leads_elsewhere_is_never_replaced(api, repository):
    api.put(
        f"/v1/var/nomad/jobs/{repository.name}-web", {"Items": {"DATABASE_URL": URL.format("app")}}
    )
    assert "`name: db` and `database: app`" in plan(repository, "up", status=1)
    assert 'the SQL database "app"' in plan(repository, "stack", "plan", status=2, database="app")


@pytest.mark.parametrize(
    ("words", "database", "message"),
    [
        ((), {"services": ["wbe"]}, "is not a service in this project"),
        ((), {"services": []}, "needs `services`"),
        ((), {"nmae": "db"}, "is not one of name, services"),
        ((), {"name": "DB"}, "Invalid database name"),
        ((), {"database": "a-b"}, "lowercase letters, digits and underscores"),
        (("-preview=branch",), {}, "would connect a preview to a real database"),
    ],
)
def test_mistakes_stop_the_deployment(repository, words, database, message):
    assert message in plan(repository, "up", *words, status=1, **database)


def test_every_stack_gets_a_valid_sql_name_of_its_own():
    stacks = ["app", "1st", "postgres", "shop", "shop-alt", "a" * 63, "a" * 62 + "b", "a-b", "ab"]
    names = [_sql_name(stack) for stack in stacks]
    assert len(set(names)) == len(stacks)
    assert not [
        name for name in names if len(name) > 50 or _RESERVED.fullmatch(name) or name == "app"
    ]
