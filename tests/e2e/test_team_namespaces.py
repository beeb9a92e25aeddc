"""Two teams on one host, with the ready-made roles and the jobs that commands generate."""

import base64
import functools
import json

import pytest

from nomadpy.postgres import job, record
from tests.support.compose_site import App, compose_site, service
from tests.support.lan_hosts import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


@pytest.fixture(scope="module")
def app(tmp_path_factory):
    with compose_site() as site:
        shop = App(site, tmp_path_factory.mktemp("teams") / "shop")
        shop.cli("network", "enable", "-allow-unencrypted")
        for name in "ab":
            limits = [{"Region": "global", "RegionLimit": {"MemoryMB": 3000}}]
            site.api.put("/v1/quota", {"Name": name, "Limits": limits})
            shop.cli("namespace", "apply", "-team", "-max-processes=200", f"-quota={name}", name)
        yield shop


def cli_of(app, role, namespace):
    shared = app.cli("context", "share", f"-role={role}", f"-namespace={namespace}", "someone")
    token = json.loads(base64.b64decode(shared.rpartition(":")[2]))["token"]
    return functools.partial(app.cli, NOMAD_TOKEN=token, NOMAD_NAMESPACE=namespace)


def test_both_teams_run_one_project_with_their_own_data_and_a_process_limit(app):
    app.write("data/owner", "seed-")
    database = service("./data:/data", "cache:/cache", mem_reservation="16m")
    del database["network_mode"]
    app.define({"db": database}, volumes={"cache": {}})
    teams = {name: cli_of(app, "deployer", name) for name in "ab"}
    for name, cli in teams.items():
        cli("up")
        cli("stack", "exec", "shop", "db", "sh", "-c", f"echo {name} >> /data/owner")
    assert "host-volume-delete" in teams["a"]("down", "-v", status=1)
    assert "shop-db: unchanged" in teams["a"]("up")
    script = "cat /data/owner $(find /sys/fs/cgroup -name pids.max)"
    for name, cli in teams.items():
        assert f"seed-{name}\n200\n" in cli(
            "stack", "run", "-read-only", "shop", "db", "sh", "-c", script
        )
        cli("job", "stop", "shop-db")
        wait(lambda cli=cli: "running" not in cli("job", "allocs", "shop-db"), "its task to exit")
        app.cli("down", "-v", NOMAD_NAMESPACE=name)


def test_a_service_without_replicas_is_unchanged_by_a_second_up(app, tmp_path):
    idle = App(app.site, tmp_path / "idle")
    idle.define({"web": service(deploy={"replicas": 0})})
    idle.cli("up")
    wait(lambda: app.site.api.get("/v1/job/idle-web")["Status"] == "dead", "the job to settle")
    assert "idle-web: unchanged" in idle.cli("up")
    assert app.site.api.get("/v1/job/idle-web")["Version"] == 0


def test_generated_jobs_run(app):
    cli = cli_of(app, "deployer", "a")
    cli("job", "init")
    cli("job", "run", "example.nomad.hcl")
    app.write("words", "b\na\n")
    cli(*"mapreduce -input words -output sorted -mapper cat -reducer cat -workers 2".split())
    assert (app.directory / "sorted/_SUCCESS").exists()


def test_roles_see_their_quota_and_what_is_hidden_from_them(app):
    deployer, viewer = cli_of(app, "deployer", "b"), cli_of(app, "viewer", "b")
    assert "3000" in deployer("quota", "status", "b")
    assert [row["Name"] for row in json.loads(deployer("quota", "list", "-json"))] == ["b"]
    assert "Permission denied" in viewer("quota", "list", status=1)
    database = record.new("db", "b")
    database.image = "postgres:local"
    app.write("db.hcl", job.render(database))
    deployer("job", "run", "-detach", "db.hcl")
    assert "(not allowed)" in viewer("postgres", "status")
    for command in ("var list -out=table", "ingress middleware list", "registry list"):
        assert "cannot read the variables" in viewer(*command.split())
    assert "No middleware found" in deployer("ingress", "middleware", "list")
