"""Reusing admission work between similar jobs never changes a result."""

import pytest

from nomadpy.feature_state.registry import SCHEMA
from nomadpy.models import calls
from nomadpy.models.access.acl import JobACL
from nomadpy.rpc.methods import jobs
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import NomadError
from nomadpy.server.kernel.settings import ServerSettings
from nomadpy.server.workloads.job_admission import admission
from nomadpy.server.workloads.job_admission.similar_jobs import (
    MAX_JOB_BYTES,
    MAX_SHAPES,
    SimilarJobs,
)
from nomadpy.state.engine.store import StateStore
from tests.support.server.acl_world import Operator, managed
from tests.support.server.admission_rules import RULES
from tests.support.server.server_world import job

SETTINGS = ServerSettings(id="id", name="name", rpc_address="127.0.0.1:4647")
SCALING = {"Min": 1, "Max": 5}
NAMES = [(name, "same") for name in "abc"] + [(name, name.upper()) for name in "def"]
NAMES += [("has space", "g"), ("h", "nul\0"), ("i", ""), ("j", None), ("k", 7), ("l", "L")]


def outcomes(group, similar):
    snapshot, entropy = StateStore(SCHEMA).snapshot(), SeededEntropy(1)
    for job_id, name in NAMES:
        raw = job(job_id) | {"Name": name}
        raw["TaskGroups"][0].update(group)
        try:
            yield admission.admit(
                raw, SETTINGS, snapshot, new_id=entropy.uuid, similar=similar, rules=RULES
            )
        except NomadError as error:
            yield error.message


@pytest.mark.parametrize(
    "group",
    [
        {},
        {"Count": -1},
        {"Count": 2**70},
        {"Services": [{"Provider": "nomad"}]},
        {"Services": [{"Provider": "nomad", "Name": "${JOB}-api"}]},
        {"Services": [{"Provider": "nomad", "Name": "fixed"}]},
        {"Scaling": SCALING},
        {"Scaling": SCALING | {"Target": {"Job": "fixed"}}},
    ],
    ids=str,
)
def test_jobs_and_errors_are_the_same_as_without_reuse(group):
    assert list(outcomes(group, SimilarJobs())) == list(outcomes(group, None))


def test_the_canonical_form_is_reused_once_two_jobs_agree():
    snapshot, similar = StateStore(SCHEMA).snapshot(), SimilarJobs()
    _, second, third = (
        admission.admit(job(name), SETTINGS, snapshot, similar=similar, rules=RULES).job
        for name in "abc"
    )
    assert third.task_groups is second.task_groups
    assert (third.id, third.name) == ("c", "c")


def test_shapes_are_bounded_and_separate_for_each_namespace():
    similar = SimilarJobs()
    first = similar.shape_of(job("a"), "one")
    assert similar.shape_of(job("b"), "one") is first
    assert similar.shape_of(job("a"), "two") is not first
    assert similar.shape_of(job("a", Meta={"k": "x" * MAX_JOB_BYTES}), "one") is None
    for count in range(2, MAX_SHAPES + 2):
        similar.shape_of(job("a", count=count), "one")
    assert similar.shape_of(job("a"), "one") is not first


async def warnings(operator, name, **task):
    raw = job(name)
    raw["TaskGroups"][0]["Tasks"][0].update(task)
    return (await operator.write(jobs.REGISTER, calls.JobWrite(job=raw)))["Warnings"]


async def test_warnings_follow_the_cluster_and_the_caller():
    task = {"Env": {"A": "${meta.rack}"}}
    async with managed() as operator:
        await operator.policy("submit", 'namespace "default" { policy = "write" }')
        deployer = Operator(operator.world, (await operator.token("submit"))["SecretID"])
        assert await warnings(operator, "a", **task) == ""
        await operator.world.node()
        assert "meta.rack" in await warnings(operator, "b", **task)
        assert await warnings(deployer, "c", **task) == ""
        assert "meta.rack" in await warnings(operator, "d", **task)


async def test_warnings_follow_the_job_name():
    task = {"Templates": [{"EmbeddedTmpl": '{{ nomadVarExists "db" }}', "DestPath": "local/out"}]}
    rules = 'namespace "default" { variables { path "db" { capabilities = ["read"] } } }'
    async with managed() as operator:
        await operator.policy("db", rules, job_acl=JobACL(namespace="default", job_id="a"))
        assert await warnings(operator, "a", **task) == ""
        assert 'not permitted to read variable "db"' in await warnings(operator, "b", **task)
        assert await warnings(operator, "plain") == ""
        assert "is not resolved" in await warnings(operator, "${NOMAD_DC}")
