"""What a caller sends with a dispatch never expands into the job's secrets."""

import itertools

import msgspec
import pytest
from msgspec.structs import replace

from nomadpy.agent import task_env
from nomadpy.agent.artifact.hook import interpolated
from nomadpy.jobspec.children import dispatched, launched
from nomadpy.jobspec.connect_variables import resolved_service
from nomadpy.jobspec.findings.cluster import Cluster
from nomadpy.jobspec.findings.report import findings
from nomadpy.jobspec.interpolate import escape, interpolate
from nomadpy.models.jobs.job import ParameterizedJobConfig
from nomadpy.models.jobs.service import Service
from nomadpy.models.jobs.task_blocks import TaskArtifact
from tests.agent.test_task_env import NODE, environment
from tests.fields.test_job_settings import run
from tests.support.agent.agent_world import World, allocation, task

TITLE = "${NOMAD_META_title}"
RULES = ParameterizedJobConfig(meta_required=["title"], meta_optional=["rest", "login"])
META = {"private": "hidden", "copy": TITLE, "login": "${secret.db.password}"}
SOURCES = {
    "extra": {"NOMAD_TOKEN": "hidden", "VAULT_TOKEN": "hidden"},
    "more_names": {"secret.db.password": "hidden"},
    "chosen": {"FROM_TEMPLATE": "hidden"},
    "inherited": {"AGENT_KEY": "hidden"},
}
REFERENCES = [
    *(f"${{{name}}}" for source in SOURCES.values() for name in source),
    '${env["VAULT_TOKEN"]}',
    '${ secret["db"]["password"] }',
    "${lower(VAULT_TOKEN)}",
    "${PASSWORD}",
    "${NOMAD_META_private}",
    "${NOMAD_META_login}",
    "${meta.rack}",
]


def run_of(meta, prefix="", **fields):
    env = {"PASSWORD": "hidden", "DIRECT": TITLE, "INDIRECT": "${DIRECT}"}
    config = {"args": ["${lower(VAULT_TOKEN)}"]}
    alloc = allocation(
        task(env=env, config=config, **fields), job={"meta": META, "parameterized_job": RULES}
    )
    child = dispatched(alloc.job, payload=b"", meta=meta, now_ns=0, random="r", prefix=prefix)
    return replace(alloc, job=child, job_id=child.id)


@pytest.mark.parametrize("value", REFERENCES)
def test_a_reference_stays_text_wherever_the_job_uses_the_value(value):
    alloc = run_of({"title": value})
    seen = environment(alloc, **SOURCES)
    group_scope = task_env.in_group_scope(alloc, seen)
    service = resolved_service(alloc.job, task_env.group_of(alloc), None, Service(name=TITLE))
    scheduled = environment(replace(alloc, job=launched(alloc.job, 0, 0)), **SOURCES)
    assert {
        *(
            seen.variables[name]
            for name in ("NOMAD_META_TITLE", "NOMAD_META_copy", "DIRECT", "INDIRECT")
        ),
        seen.template_names["NOMAD_META_title"],
        seen.resolve(TITLE),
        group_scope.resolve(TITLE),
        scheduled.resolve(TITLE),
        task_env.names_of(alloc, NODE, "eu")["NOMAD_META_title"],
        interpolated(TaskArtifact(getter_source=TITLE), seen).getter_source,
        service.name,
    } == {value}


@pytest.mark.parametrize(
    ("meta", "prefix"),
    [
        ({"title": "$${VAULT_TOKEN}"}, ""),
        ({"title": "$", "rest": "{VAULT_TOKEN}"}, ""),
        ({"title": "${NOMAD_JOB_ID}"}, "${VAULT_TOKEN}"),
    ],
)
def test_a_reference_cannot_be_assembled_in_two_steps(meta, prefix):
    alloc = run_of(meta, prefix)
    alloc.job.meta["joined"] = TITLE + "${NOMAD_META_rest}"
    seen = environment(alloc, **SOURCES)
    for scope in (seen, task_env.in_group_scope(alloc, seen)):
        assert "${VAULT_TOKEN}" in scope.resolve("${NOMAD_META_joined}")


async def test_the_user_is_interpolated_only_once():
    world = World()
    async with world.running():
        await run(world, run_of({"title": "${PASSWORD}"}, user=TITLE))
    assert world.driver.configs[0].user == "${PASSWORD}"


def test_a_value_can_refer_to_its_placement():
    seen = environment(run_of({"title": "${NOMAD_ALLOC_DIR}/${node.unique.name}"}))
    assert seen.resolve(TITLE) == "/a/alloc/box"


@pytest.mark.parametrize(
    ("sent", "expected"), [({}, "hidden"), ({"login": META["login"]}, META["login"])]
)
def test_only_the_authors_default_can_use_a_secret(sent, expected):
    seen = environment(run_of({"title": ""} | sent), **SOURCES)
    assert seen.variables["NOMAD_META_login"] == expected


def test_interpolation_undoes_escaping():
    for text in map("".join, itertools.product("${a}", repeat=7)):
        assert interpolate(escape(text), {"a": "hidden"}) == text


@pytest.mark.parametrize(
    ("source", "is_reported"),
    [
        ("local/in", True),
        ("${NOMAD_TASK_DIR}/./in", True),
        ("local/${NOMAD_META_TITLE}", True),
        ("local/${NOMAD_META_private}", False),
        ("", False),
    ],
)
def test_a_template_that_runs_the_callers_input_gets_a_warning(source, is_reported):
    worker = {"DispatchPayload": {"File": "in"}, "Templates": [{"SourcePath": source}]}
    job = {"ParameterizedJob": msgspec.to_builtins(RULES), "TaskGroups": [{"Tasks": [worker]}]}
    assert ("can read its secrets" in "".join(findings(job, Cluster()))) == is_reported
