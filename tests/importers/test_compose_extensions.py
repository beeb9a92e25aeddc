"""Warnings about a Compose file's `x-nomadpy-` keys."""

import re
from pathlib import Path

import pytest

from nomadpy.importers import compose
from nomadpy.importers.compose import extensions
from nomadpy.jobspec.workers import warm_run
from nomadpy.models.jobs.run import RunRequest, Workers
from nomadpy.models.stacks.watch import watch_s_of
from nomadpy.runtime.errors import InvalidRequestError
from tests.support.import_samples import imported


def reasons(field):
    text = f"services:\n  a:\n    image: a\n    mem_limit: 1g\n    {field}"
    result = imported("compose", text, options={"compose_semantics": True})
    return [finding.reason for finding in result.report]


def test_every_key_that_the_importer_reads_is_known():
    sources = "".join(path.read_text() for path in Path(compose.__file__).parent.glob("*.py"))
    assert set(re.findall(r'"x-nomadpy-([a-z-]+)"', sources)) <= extensions._PLACES.keys()


def test_an_update_group_causes_no_warning():
    assert reasons("x-nomadpy-update-group: brokers") == []


@pytest.mark.parametrize("key", ["x-nomadpy-dispatch", "x-nomadpy-schedule"])
def test_a_key_without_a_value_is_reported(key):
    """Otherwise, the task would become a long-running service unnoticed."""
    assert reasons(f"{key}:") == ["it has no value; give it one, or remove it"]
    assert reasons(f"{key}: !reset null") == []


def test_a_longer_watch_is_stored_in_seconds_and_must_be_in_range():
    def watch_s(value):
        text = f"services:\n  a:\n    image: a\n    x-nomadpy-watch: {value}"
        return watch_s_of([imported("compose", text, options={"compose_semantics": True}).job()])

    assert watch_s("5m") == 300
    for value in ("10s", "2h"):
        with pytest.raises(InvalidRequestError, match="from 30s to 30m"):
            watch_s(value)


@pytest.mark.parametrize(
    ("settings", "retries"),
    [("workers: true", 3), ("workers: true, retries: 0", 0), ("max_rate: 0.5", 0)],
)
def test_only_the_runs_of_workers_are_retried_by_default(settings, retries):
    text = f"services:\n  a:\n    image: a\n    x-nomadpy-dispatch: {{{settings}}}"
    assert warm_run(imported("compose", text).job(), RunRequest()).retries == retries


def test_rate_and_batch_settings_reach_the_job():
    settings = "max_rate: 0.5, workers: {batch_size: 8, batch_wait: 20ms, max_runs: 100}"
    text = f"services:\n  a:\n    image: a\n    x-nomadpy-dispatch: {{{settings}}}"
    policy = imported("compose", text).job().run_policy
    assert policy.max_rate == 0.5
    assert policy.workers == Workers(max=1, batch_size=8, batch_wait=20_000_000, max_runs=100)
