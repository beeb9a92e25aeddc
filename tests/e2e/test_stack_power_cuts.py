"""`up` and `stack rollback` are killed before each of their writes in turn, or overlap with another operation."""

import itertools
import json
import sys

import pytest

from nomadpy.demo.client import until
from nomadpy.stacks.releases import submission
from tests.support.cli import power_cut
from tests.support.cli.faking import run
from tests.support.compose_site import App, compose_site, service

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


@pytest.fixture(scope="module")
def site():
    with compose_site() as running:
        yield running


def was_cut(app, write, *words):
    command = sys.executable, "-u", power_cut.__file__, str(write), *words
    return "Cut before" in app.run("sh", "-c", '"$@" || [ $? = 137 ]', "sh", *command)


def statuses(app):
    return [row["Status"] for row in json.loads(app.cli("stack", "history", "-json", app.name))]


def test_a_rollback_reaches_the_same_release_wherever_it_was_cut(site, tmp_path):
    app = App(site, tmp_path / "back")
    app.define({name: service(environment=["V"], scale=0) for name in "ab"})
    for version in ("old", "good"):
        app.cli("up", V=version)
    for write in itertools.count(1):
        app.cli("up", V="bad")
        if not was_cut(app, write, "stack", "rollback", "back"):
            break
        app.cli("stack", "rollback", "back")
        for name in "ab":
            [secret] = site.api.get(f"/v1/job/back-{name}")["TaskGroups"][0]["Tasks"][0]["Secrets"]
            assert list(site.api.get(f"/v1/var/{secret['Path']}")["Items"].values()) == ["good"]
        assert statuses(app)[:3] == ["deployed", "rolled back", "deployed"]
    assert write > 3


def test_a_first_up_is_one_complete_release_wherever_it_was_cut(site, tmp_path):
    for write in itertools.count(1):
        app = App(site, tmp_path / f"cut{write}")
        app.write("data/file", "seed ")
        app.write("key", "secret")
        services = {"a": service("./data:/data", secrets=["key"]), "b": service(scale=0)}
        app.define(services, secrets={"key": {"file": "key"}})
        if write == 1:
            app.cli("up", "-name", "images")  # Later runs then have the same writes.
            app.cli("down", "-name", "images")
        if not was_cut(app, write, "up"):
            break
        printed = app.cli("up")
        assert app.sh("a", "cat /data/file /run/secrets/key") == "seed secret"
        assert statuses(app) == ["deployed"]
        for unused in app.volumes()[:-1]:
            assert f'"{unused}" is incomplete' in printed
        app.cli("down")
        assert not site.api.get("/v1/jobs", prefix="seed-volume")
        assert not site.api.get("/v1/vars", prefix=f"nomad/jobs/{app.name}-")
    assert write > 8


def test_a_pruned_service_leaves_no_secret_wherever_it_was_cut(site, tmp_path):
    app = App(site, tmp_path / "prune")
    app.write("key", "secret")
    kept = {"a": service(scale=0)}
    for write in itertools.count(1):
        app.define(
            kept | {"b": service(scale=0, secrets=["key"])}, secrets={"key": {"file": "key"}}
        )
        app.cli("up")
        app.define(kept)
        if not was_cut(app, write, "up", "-prune"):
            break
        app.cli("up", "-prune")
        assert not site.api.get("/v1/jobs", prefix="prune-b")
        assert not site.api.get("/v1/vars", prefix="nomad/jobs/prune-b")
    assert write > 3


def test_an_up_that_another_one_overtakes_does_not_report_success(
    site, tmp_path, monkeypatch, capsys
):
    app, submit = App(site, tmp_path / "race"), submission.submit
    app.define({name: service(environment=["V"], scale=0) for name in "ab"})
    app.cli("up", V="old")

    def submit_and_pause(client, plan):
        submitted = submit(client, plan)
        app.define({name: service(environment=["V"], scale=0) for name in "ab"})
        app.cli("up", "-ignore-lock", V="theirs")
        return submitted

    nowhere = {"placement": {"constraints": ["node.labels.rack==none"]}}
    app.define({name: service(environment=["V"], deploy=nowhere) for name in "ab"})
    monkeypatch.setattr(submission, "submit", submit_and_pause)
    monkeypatch.chdir(app.directory)
    for name, value in {**site.environment, "V": "ours"}.items():
        monkeypatch.setenv(name, value)
    status, _, err = run(capsys, "up")
    assert (status, "Another command deployed the stack" in err) == (1, True)
    assert statuses(app) == ["deployed", "superseded", "deployed"]


def test_a_release_that_waits_for_a_node_is_deployed_once_it_runs(site, tmp_path):
    app = App(site, tmp_path / "late")
    app.define({"a": service(scale=0)})
    app.cli("up")
    app.define({"a": service(environment=["V=new"])})
    app.cli("node", "eligibility", "-disable", "-self")
    try:
        app.cli("up", status=2)
        assert statuses(app)[0] == "submitted"
    finally:
        app.cli("node", "eligibility", "-enable", "-self")
    until(lambda: statuses(app)[0] == "deployed", seconds=120, what="the release", every_s=2)
