"""One decision about a volume's writers governs updates, one-off commands, scaling and the order of starts."""

import json

import msgspec
import pytest
from msgspec.structs import replace

from nomadpy.agent.runner.volume_turns import waits_for_volume
from nomadpy.importers.compose import writers
from nomadpy.jobspec.validation.writers import sharing_risk, writer_errors
from nomadpy.models.allocations import handover
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import all_services
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.scheduler.reconcile.updates import needs_replacement
from nomadpy.stacks.one_off import Service, exclusive_mounts
from nomadpy.stacks.reporting.shared_volumes import overlap_notes
from tests.support.import_samples import imported

APP = {"image": "app", "restart": "always", "volumes": ["files:/media"]}
WEB = APP | {"expose": [8000]}
SHARED = {"x-nomadpy-shared": True}
NOT_SHARED = {"x-nomadpy-shared": False}


def convert(volume=None, **services):
    text = json.dumps({"services": services, "volumes": {"files": volume, "more": None}})
    options = {"compose_semantics": True, "provide_image": lambda source: source.name}
    return imported("compose", text, options=options)


def job(result, name="web"):
    job_ids = [job.id for job in result.stack.jobs]
    return result.job(job_ids.index(f"s-{name}"))


def deployed(result):
    document = msgspec.to_builtins(job(result))
    group = document["TaskGroups"][0]
    return Service(document, group, group["Tasks"][0])


def pair(**fields):
    return {"web": WEB | fields, "worker": APP | fields}


@pytest.mark.parametrize(
    "project",
    [
        pair(),
        pair(image=None, build="."),
        {"web": WEB | {"build": "."}, "worker": APP},
        {"web": WEB | {"build": "./"}, "jobs": APP | {"image": "jobs", "build": {"context": "."}}},
        {"web": WEB, "jobs": APP | {"restart": None, "command": "celery -A shop worker"}},
        {"web": WEB, "volume": SHARED},
        {"web": WEB, "volume": SHARED | {"external": True}},
        pair(volumes=["files:/var/www/html"]) | {"volume": SHARED},
    ],
)
def test_a_service_with_only_shared_volumes_is_treated_as_stateless(project):
    result = convert(**project)
    stateless = job(convert(web=WEB | {"volumes": []}))
    assert job(result).task_groups[0].update == stateless.task_groups[0].update
    assert "versions overlap" in next(overlap_notes(job(result)))
    service = deployed(result)
    assert not exclusive_mounts(service)
    assert not objection_to_scaling(result)
    assert "x-nomadpy-shared" not in "".join(map(str, result.report))


@pytest.mark.parametrize(
    "project",
    [
        {"web": WEB},
        {"web": WEB, "worker": APP | {"image": "other"}},
        {"web": WEB, "worker": APP | {"volumes": ["files:/media:ro"]}},
        {"web": WEB, "worker": APP | {"volumes": ["files:/source"]}},
        {"web": WEB, "worker": APP | {"scale": 0}},
        {"web": WEB, "worker": APP | {"x-nomadpy-schedule": "@daily"}},
        {"web": WEB, "setup": APP | {"restart": None}},
        {"web": WEB, "backup": APP},
        {"web": WEB | {"volumes": ["files:/media", "more:/index"]}, "worker": APP},
        {"web": WEB | {"image": "other"}, "one": APP, "two": APP},
        pair() | {"db": APP | {"image": "db", "volumes": ["files:/var/lib/mysql"]}},
        pair(image="minio/minio"),
        pair(volumes=["files:/root"]),
        pair(volumes=["files:/var/lib/postgresql/data"]),
        pair(volumes=["files:/var/www/html"]),
        pair(environment={"PGDATA": "/media/17"}),
        pair(environment={"DATABASE_URL": "sqlite:///shop"}),
        pair(command="serve --bind unix:/media/web.sock"),
    ],
)
def test_in_doubt_a_volume_has_one_writer(project):
    result = convert(**project)
    update = job(result).task_groups[0].update
    assert not update.canary
    assert not update.auto_revert
    assert not list(overlap_notes(job(result)))
    service = deployed(result)
    assert exclusive_mounts(service)
    assert "corrupts" in objection_to_scaling(result)


def with_one_off(command, path, **services):
    mounts = {"volumes": [f"files:{path}"]}
    return {
        "web": WEB
        | mounts
        | {"depends_on": {"setup": {"condition": "service_completed_successfully"}}},
        "setup": APP | mounts | {"restart": None, "command": command},
        **services,
    }


NGINX = {"image": "nginx", "volumes": ["files:/srv:ro"]}


@pytest.mark.parametrize(
    ("project", "overlaps"),
    [
        (with_one_off("./manage.py collectstatic", "/app/staticfiles"), True),
        (with_one_off("rails assets:precompile", "/rails/public/assets"), True),
        (with_one_off("./release.sh", "/app/static", front=NGINX), True),
        (with_one_off("./manage.py migrate", "/app/static"), False),
        (with_one_off("./manage.py migrate", "/app/data", front=NGINX), False),
        (with_one_off("sh -c 'migrate && collectstatic'", "/app/data", front=NGINX), False),
        (with_one_off("collectstatic --database /app/static/shop.db", "/app/static"), False),
        (with_one_off("collectstatic", "/app/static", volume=NOT_SHARED), False),
    ],
)
def test_a_one_off_command_makes_a_volume_shared_only_if_it_writes_static_files(project, overlaps):
    assert bool(job(convert(**project)).task_groups[0].update.canary) == overlaps


def test_recognizing_static_files_replaces_no_container_and_leaves_the_command_alone(monkeypatch):
    project = with_one_off("./manage.py collectstatic", "/app/staticfiles")
    after = convert(**project)
    monkeypatch.setattr(writers, "_publishes_files", lambda *_, **__: False)
    before = convert(**project)
    assert job(before) != job(after)
    assert not needs_replacement(job(before), job(after), "web")
    assert job(before, "setup") == job(after, "setup")


def test_an_exposed_host_can_have_sticky_sessions():
    exposed = [{"host": "shop.example", "sticky": True}, "cdn.example"]
    group = job(convert(web=WEB | {"x-nomadpy-expose": exposed})).task_groups[0]
    routes = [service.ingress for service in all_services(group) if service.ingress]
    sticky = {route.host_names[0]: route.sticky for route in routes}
    assert sticky == {"shop.example": True, "cdn.example": False}


def test_the_key_overrides_what_the_file_suggests():
    result = convert(NOT_SHARED, **pair())
    assert not job(result).task_groups[0].update.canary
    service = deployed(result)
    assert exclusive_mounts(service)
    assert "only one instance" in objection_to_scaling(result)


def objection_to_scaling(result):
    stored = job(result)
    [group] = stored.task_groups
    scaled = replace(stored, task_groups=[replace(group, count=2)])
    return "".join(writer_errors(scaled, stored)) or sharing_risk(stored, group, 2)


@pytest.mark.parametrize(
    ("volume", "fields", "error"),
    [
        (SHARED, {"volumes": ["files:/var/lib/mysql/"]}, "keeps database files"),
        (SHARED, {"image": "redis:8", "volumes": ["files:/data"]}, "keeps database files"),
        (NOT_SHARED, {"scale": 2}, "would run two instances"),
        ({"x-nomadpy-shared": "maybe"}, {}, "must be one of"),
    ],
)
def test_a_key_that_cannot_hold_is_rejected(volume, fields, error):
    with pytest.raises(InvalidRequestError, match=error):
        convert(volume, web=WEB | fields)


def test_a_service_behind_the_projects_proxy_gets_advice_and_a_database_does_not():
    database = WEB | {"volumes": ["more:/var/lib/mysql"]}
    result = convert(web=WEB, db=database, front={"image": "nginx", "depends_on": ["web", "db"]})
    (advice,) = (text for text in map(str, result.report) if "x-nomadpy-shared: true" in text)
    assert "/media" in advice


def test_a_mounted_directory_cannot_have_the_key_so_its_advice_is_start_first():
    web = WEB | {"volumes": ["./uploads:/media"], "x-nomadpy-expose": "shop.example"}
    assert "order to start-first" in "".join(map(str, convert(web=web).report))


def test_a_new_decision_replaces_no_container():
    assert not needs_replacement(job(convert(web=WEB)), job(convert(SHARED, web=WEB)), "web")


def alloc(result, name, index, **fields):
    spec = job(result, name)
    return Allocation(
        job=spec, job_id=spec.id, task_group=name, name=f"{name}[0]", create_index=index, **fields
    )


@pytest.mark.parametrize(
    ("volume", "stopping", "predecessor", "waits"),
    [
        (None, "worker", "", False),
        (NOT_SHARED, "worker", "", True),
        (NOT_SHARED, "worker", handover.UPDATING, False),
        (NOT_SHARED, "worker", handover.NOT_NEEDED, True),
        (NOT_SHARED, "web", handover.UPDATING, True),
        (NOT_SHARED, "reader", "", False),
    ],
)
def test_a_service_does_not_wait_for_one_that_it_already_shares_a_volume_with(
    volume, stopping, predecessor, waits
):
    result = convert(volume, reader=APP | {"volumes": ["files:/media:ro"]}, **pair())
    previous = alloc(result, "web", 1, desired_description=predecessor, client_status="running")
    predecessors = [previous] if predecessor else []
    assert (
        waits_for_volume(alloc(result, "web", 3), alloc(result, stopping, 2), predecessors) == waits
    )


@pytest.mark.parametrize(
    ("paths", "waits"),
    [
        (["/srv/models:/models:ro"], False),
        (["/srv/models:/models"], True),
        (["/srv/models:/models:ro", "/srv/cache:/cache"], True),
    ],
)
def test_an_instance_waits_for_a_stopping_one_only_if_they_write_to_host_paths(paths, waits):
    result = convert(web=WEB | {"volumes": paths})
    assert waits_for_volume(alloc(result, "web", 3), alloc(result, "web", 2), []) == waits
