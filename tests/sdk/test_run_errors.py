"""What `call` and `map` report and clean up when a run has started but cannot be read."""

from datetime import timedelta

import pytest

from nomadpy import sdk
from nomadpy.api_client.routes import runs
from nomadpy.models.jobs.run import Run


def queued(run_id):
    return Run(id=run_id, namespace="default", job_id="work", run_job_id="")


@pytest.fixture
def canceled(monkeypatch):
    """The IDs of the canceled runs. A run's ID is its key, and the run "deleted" no longer exists."""
    run_ids = []

    def cancel_run(_, run_id, **_options):
        if run_id == "deleted":
            raise sdk.NotFoundError("run not found")
        run_ids.append(run_id)

    monkeypatch.setattr(runs, "submit_run", lambda _, key, **options: queued(key))
    monkeypatch.setattr(runs, "cancel_run", cancel_run)
    return run_ids


@pytest.fixture
def client():
    with sdk.Client("http://127.0.0.1:1", retry_for=timedelta(0)) as client:
        yield client


def fail_with(error):
    def route(*arguments, **options):
        raise error

    return route


@pytest.mark.parametrize(
    "kind", [sdk.PermissionDeniedError, sdk.NotFoundError, sdk.UnreachableError]
)
def test_an_error_is_definite_only_if_the_run_did_not_start(client, canceled, monkeypatch, kind):
    monkeypatch.setattr(runs, "read_run", fail_with(kind("the cause")))
    with pytest.raises(sdk.IndefiniteError, match=r"Run first .*the cause") as raised:
        client.call("work", idempotency_key="first")
    assert raised.value.details == {"run_id": "first"}
    with pytest.raises(sdk.IndefiniteError, match=r"Run first .*the cause"):
        list(client.map("work", [{"idempotency_key": "first"}]))
    with pytest.raises(kind):
        client.wait_run("first")

    monkeypatch.setattr(runs, "submit_run", fail_with(kind("the cause")))
    with pytest.raises(kind):
        client.call("work")


def test_map_cancels_the_other_runs_if_one_no_longer_exists(client, canceled):
    def items():
        for key in ("first", "deleted", "last"):
            yield {"idempotency_key": key}
        raise OSError("cannot read the next item")

    with pytest.raises(OSError, match="next item"):
        list(client.map("work", items()))
    assert canceled == ["last", "first"]


def test_wait_names_the_method_for_a_run(client):
    with pytest.raises(sdk.ValidationError, match="wait_run"):
        client.wait(queued("first"))
