"""Ordinary mistakes with `up` and `down` change nothing. A real agent stores the jobs, but has no Docker to run them."""

import contextlib
import itertools
import json
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path
from unittest import mock

import msgspec
import pytest

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.monitoring import command_lock
from nomadpy.api_client.roles import ensure_policy
from nomadpy.cli.commands import project
from nomadpy.cli.registry import COMMANDS, find
from nomadpy.models.stacks.variables import lock_path
from nomadpy.provisioning.maintenance import service_dependencies
from nomadpy.restore import deleted_volumes
from nomadpy.sdk.testing import dev_agent
from nomadpy.stacks.apply import add_instance_volumes
from nomadpy.stacks.building import local_docker
from nomadpy.stacks.deployed import read_stack
from nomadpy.stacks.lock import DeployLock
from nomadpy.stacks.operations import removal
from nomadpy.stacks.operations.redeploy import plan_pasted
from nomadpy.stacks.release_files import uploaded_files
from nomadpy.stacks.stored_inputs import read_projects
from tests.support.checkouts import CONFIG, Checkout
from tests.support.waiting import wait

pytestmark = pytest.mark.real_time


@pytest.fixture(scope="module")
def api():
    with dev_agent(CONFIG) as agent, contextlib.closing(Client(agent.settings)) as client:
        yield client


@pytest.fixture(scope="module")
def deployer(api):
    token = {
        "Name": "ci",
        "Type": "client",
        "Policies": [ensure_policy(api, "deployer", "default")],
    }
    return api.put("/v1/acl/token", token)["SecretID"]


@pytest.fixture
def app(api, deployer, tmp_path, capsys, monkeypatch):
    monkeypatch.setenv("NOMAD_ADDR", api.settings.address)
    monkeypatch.setenv("NOMAD_TOKEN", deployer)
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/none")
    return Checkout(api, tmp_path / re.sub(r"[^a-z0-9]", "", tmp_path.name)[4:], capsys)


def test_a_clone_keeps_or_clears_each_missing_input_only_on_request(app):
    service = {
        "environment": [
            "URL=db://${PASSWORD}",
            "TOKEN",
            "MODE=${MODE:-dev}",
            "PORT=${PORT:-80}",
            "NEVER",
        ],
        "env_file": [{"path": "extra.env", "required": False}],
        "volumes": ["./key.pem:/key.pem:ro", "./certs:/certs:ro"],
    }
    app.define(a=service, b={})
    app.write(".env", "PASSWORD=hunter1\nTOKEN=hunter2\nMODE=live\nPORT=80")
    app.write("extra.env", "EXTRA=hunter3")
    app.write("key.pem", "hunter4\0")
    app.write("certs/site", "hunter5")
    app.up()
    clone = app.clone()
    error = clone.rejects()
    for name in ("PASSWORD", "TOKEN", "MODE", "extra.env", "./key.pem", "./certs"):
        assert name in error
    assert not re.search("PORT|NEVER", error)
    clone.up("b")
    assert f"{app.name}-a: unchanged" in clone.up("-keep-missing")
    clone.up("-clear-missing")
    assert app.env() == {"URL": "db://", "MODE": "dev", "PORT": "80"}
    clone.up()


def test_kept_values_follow_a_rollback_and_a_rename(app):
    service = {"environment": ["KEY=${KEY:?}"], "secrets": ["key"]}
    sections = {"secrets": {"key": {"file": "key"}}}
    app.define(sections, a=service)
    app.write("key", "hunter0")
    for value in ("hunter1", "hunter2"):
        app.write(".env", f"KEY={value}")
        app.up()
    app.cli("stack", "rollback", "-detach", app.name, "1")
    clone = app.clone()
    clone.define(sections, b=service)
    clone.up("-keep-missing", "-prune", "-name", app.name)
    assert app.env("b") == {"KEY": "hunter1"}
    clone.cli("down")
    assert not [row for row in app.api.get("/v1/vars") if app.name in row["Path"]]


def test_indirect_variables_and_forgotten_files_are_named(app, monkeypatch):
    app.define(a={"environment": ["URL"]})
    app.write(".env", "URL=db://${FROM_SHELL}")
    app.write("prod.yaml", "services: {a: {environment: {MODE: live}}}")
    monkeypatch.setenv("FROM_SHELL", "hunter1")
    app.up("-f", "compose.yaml", "-f", "prod.yaml")
    monkeypatch.delenv("FROM_SHELL")
    assert "a: the variable FROM_SHELL, the Compose file prod.yaml" in app.rejects()


def test_stored_variables_replace_dotenv_but_do_not_reach_previews(app, monkeypatch):
    app.define(a={"environment": ["URL=db://${KEY:?}"], "env_file": ".env"})
    app.write(".env", "KEY=hunter1\nOTHER=hunter2")
    app.cli("stack", "env", "set", "-env-file", ".env", app.name)
    assert app.cli("stack", "env", "list", app.name) == "KEY\nOTHER\n"
    clone = app.clone()
    clone.up()
    assert app.env() == {"URL": "db://hunter1", "KEY": "hunter1", "OTHER": "hunter2"}
    app.write(".env", "KEY=development")
    assert re.search("a: unchanged.*value in the cluster is used", app.up(), re.DOTALL)
    assert "requires the variable KEY" in clone.cli("up", "-preview", "x", status=1)
    app.cli("stack", "env", "unset", app.name, "OTHER")
    assert "OTHER from .env" in clone.rejects()
    monkeypatch.setenv("KEY", "hunter3")
    clone.up("-clear-missing")
    assert app.env()["URL"] == "db://hunter3"


@pytest.mark.parametrize("command", [["up", "-restore"], ["stack", "redeploy", "absent"]])
def test_conflicting_flags_are_rejected_before_anything_else(app, command):
    app.define(a={})
    assert "cannot be combined" in app.cli(*command, "-monitor", "-detach", status=1)


def test_consent_is_per_mount_and_returning_needs_none(app, monkeypatch):
    volumes = app.volumes("live", "dev", "new")
    app.define(volumes, a={"volumes": ["${DATA:-live}:/data"]})
    app.up()
    app.define(volumes, a={"volumes": ["new:/new", "${DATA:-live}:/data"]})
    monkeypatch.setenv("DATA", "dev")
    assert f'"{app.name}-live" from /data' in app.rejects()
    app.up("-allow-data-loss")
    monkeypatch.setenv("DATA", "live")
    app.up()
    app.write("mine.yaml", "services: {a: {volumes: ['dev:/new']}}")
    assert "from /new" in app.rejects("-f", "compose.yaml", "-f", "mine.yaml")
    app.define(volumes, a={"volumes": ["${DATA:-live}:/data"]})
    app.up()


def test_an_earlier_releases_stack_is_protected_too(app):
    volumes, service = (
        app.volumes("live", "dev"),
        {"volumes": ["${DATA:-dev}:/data"], "environment": ["KEY"]},
    )
    app.define(volumes, a=service)
    app.write(".env", "DATA=live\nKEY=hunter1")
    app.up()
    app.forget()
    clone = app.clone()
    clone.define(volumes, a=service, b={"tmpfs": ["/tmp"]})
    assert "the variable KEY" in clone.rejects("-keep-missing")
    assert "from /data" in clone.rejects("-clear-missing")


def test_every_route_names_the_volume_that_it_detaches(app, api):
    app.define(a={})
    app.up()
    path = f"/v1/job/{app.name}-a"
    bare = api.get(path)
    api.put(f"{path}/stable", {"JobID": bare["ID"], "JobVersion": 0, "Stable": True})
    app.define(app.volumes("orders"), a={"volumes": ["orders:/orders"]})
    app.up()
    mounted, named = api.get(path), f'detaches the volume "{app.name}-orders" from /orders'
    assert named in api.get(f"{path}/rollback")["Warnings"]
    for route, body in (
        ("/rollback", {}),
        ("/plan", {"Job": bare}),
        ("/revert", {"JobID": bare["ID"], "JobVersion": 0}),
        ("", {"Job": bare}),
    ):
        assert named in api.put(path + route, body)["Warnings"]
        assert "detaches" not in api.put(path, {"Job": mounted})["Warnings"]
    mounted["TaskGroups"][0]["Update"]["AutoRevert"] = True
    api.put(path, {"Job": mounted})
    wait(lambda: api.get(f"{path}/deployment")["JobVersion"] == api.get(path)["Version"])
    deployment = api.get(f"{path}/deployment")["ID"]
    api.put(f"/v1/deployment/fail/{deployment}", {"DeploymentID": deployment})
    assert f"{app.name}-orders" in api.get(f"/v1/deployment/{deployment}")["StatusDescription"]


def test_a_renamed_writer_needs_prune_and_a_deployer_cannot_half_remove_a_stack(app):
    volumes = app.volumes("data")
    app.define(volumes, db={"volumes": ["data:/data"]})
    app.up()
    app.define(volumes, postgres={"volumes": ["data:/data"]})
    assert "-prune" in app.rejects()
    app.up("-prune")
    assert "host-volume-delete" in app.rejects(command=("down", "-v"))
    assert "Deleted volume" in app.cli("down", "-v", "-token", app.api.settings.token)


def test_unsupported_mount_options_stop_a_deployment(app):
    volumes = app.volumes("data")
    volumes["volumes"]["share"] = {"driver_opts": {"type": "nfs"}, "labels": ["a"]}
    typo = {
        "type": "volume",
        "source": "data",
        "target": "/data",
        "readonly": True,
        "consistency": "cached",
    }
    app.define(volumes, a={"volumes": [typo, "share:/share:z"]})
    assert re.findall(r"\.(\w+): not imported", app.rejects()) == ["readonly", "driver_opts"]
    app.define(volumes, a={"volumes": [typo]})
    app.up("-ignore-mount-options")
    assert "readonly" in app.rejects()


def test_a_field_that_is_not_honored_stops_every_deployment_but_no_redeployment(app):
    app.define(a={"umask": "0077"})
    line = 'x-nomadpy-accept: ["services.a.umask"]'
    for command in (["up"], ["stack", "deploy"], ["import", "-apply", "compose", "compose.yaml"]):
        assert line in app.rejects(command=command)
    with pytest.raises(CliError, match=re.escape(line)):
        plan_pasted(app.api, app.name, (app.directory / "compose.yaml").read_text(), "")
    app.up("-accept", "umask")
    app.cli("stack", "env", "set", app.name, "UNUSED=1")
    app.cli("stack", "redeploy", "-dry-run", app.name)
    app.define({"x-nomadpy-accept": ["services.a.umask"]}, a={"umask": "0077"})
    app.up()


def test_stack_deploy_gives_a_service_without_a_limit_the_same_memory_as_up(app):
    app.define(a={})
    sizes = []
    for command in (["up"], ["stack", "deploy"]):
        app.cli(*command, "-detach")
        [task] = app.api.get(f"/v1/job/{app.name}-a")["TaskGroups"][0]["Tasks"]
        sizes.append((task["Resources"]["MemoryMB"], task["Config"].get("memory_hard_limit")))
    assert sizes == [(1024, None)] * 2


def test_run_rejects_a_job_that_forbids_manual_runs(app):
    triggers = {"manual": False, "schedule": ["0 3 * * *"]}
    app.define({"jobs": {"j": {"image": "app", "pull_policy": "always", "triggers": triggers}}})
    app.up()
    assert "triggers.manual: false" in app.cli("stack", "run", app.name, "j", status=1)


def test_a_subpath_from_a_variable_cannot_swap_or_expose_data(app):
    mount = {
        "type": "volume",
        "source": "data",
        "target": "/data",
        "volume": {"subpath": "${PART}"},
    }
    app.define(app.volumes("data"), a={"volumes": [mount]})
    for part in ("", "a/../..", "/etc"):
        app.write(".env", f"PART={part}")
        assert "a relative path inside the volume" in app.cli("up", status=1)
    app.write(".env", "PART=live")
    app.up()
    assert "subpath: live" in app.cli("export", "compose", f"{app.name}-a")
    app.write(".env", "PART=dev")
    assert f"{app.name}-data/live" in app.rejects()


@pytest.mark.parametrize("command", [["stack", "deploy"], ["import", "-apply", "compose"]])
def test_an_imported_stack_is_told_that_its_data_has_no_backup(app, command):
    app.define(app.volumes("data"), a={"volumes": ["data:/data"]})
    assert "No off-site backup" in app.cli(*command, "-detach", "compose.yaml")


def test_another_project_of_the_same_name_neither_replaces_nor_removes_the_stack(app):
    app.define(web={"image": "shop:1"})
    app.up()
    other = app.clone()
    other.define(web={"image": "blog:1"})
    assert "another project" in other.rejects()
    assert "another project" in other.rejects(command=["down"])
    assert "another project" in other.rejects(command=["stack", "deploy"])
    other.define(web={"image": "shop:2"})
    for checkout in (other, app):
        commit = [
            "-c",
            "user.name=a",
            "-c",
            "user.email=a@example.org",
            "commit",
            "--allow-empty",
            "-m",
            str(checkout.directory),
        ]
        for words in (["init"], commit):
            subprocess.run(["git", *words], cwd=checkout.directory, check=True, capture_output=True)
    other.up()
    assert "another project" in app.rejects()
    app.up("-name", app.name)


def test_a_second_command_waits_for_the_lock_and_names_its_holder(app, api):
    app.define(a={})
    app.up()
    with contextlib.ExitStack() as first:
        first.enter_context(DeployLock(api, origin="ann@laptop")).acquire("default", app.name)
        for command in (["up"], ["down"], ["stack", "deploy"], ["stack", "rollback", app.name]):
            assert "ann@laptop" in app.rejects("-lock-timeout=0s", command=command)
        assert "Proceeding anyway" in app.up("-ignore-lock")
        with DeployLock(api, origin="bob@ci", sleep=lambda _: first.close()) as second:
            second.acquire("default", app.name)
            assert "bob@ci" in app.rejects("-lock-timeout=0s")
    assert not api.get("/v1/vars", {"prefix": lock_path(app.name)})


def test_an_expired_lock_is_regained_unless_someone_else_has_had_it(api, monkeypatch):
    def expire():
        path = f"/v1/var/{lock_path('asleep')}"
        api.put(path, {"Lock": api.get(path)["Lock"]}, {"lock-release": True})

    monkeypatch.setattr(command_lock, "_RENEW_S", 3600)
    with DeployLock(api) as lock:
        lock.acquire("default", "asleep")
        expire()
        lock.confirm()
        expire()
        with DeployLock(api) as other:
            other.acquire("default", "asleep")
        with pytest.raises(CliError, match="out of date"):
            lock.confirm()


def test_a_rollback_does_not_restore_a_service_whose_dependency_is_gone(app):
    for name in ("db", "pg"):
        app.define(a={"depends_on": [name]}, **{name: {}})
        app.up("-prune")
    rollback = ("stack", "rollback", "-detach")
    assert "-skip" not in app.rejects(app.name, "1", command=rollback)
    printed = app.rejects("-prune", "-skip", f"{app.name}-db", app.name, "1", command=rollback)
    assert f"it depends on {app.name}-db, which has been removed" in printed


def test_a_rollback_that_only_prunes_is_recorded_and_down_forgets_the_history(app):
    def history():
        rows = json.loads(app.cli("stack", "history", "-json", app.name))
        return [row["Description"] for row in rows]

    app.define(a={})
    app.up()
    app.define(a={}, b={})
    app.up()
    app.cli("stack", "rollback", "-detach", "-prune", app.name, "1")
    assert history() == ["rollback to 1", f"added {app.name}-b", f"added {app.name}-a"]
    app.cli("down")
    app.up()
    assert history() == [f"added {app.name}-a, {app.name}-b"]


def test_no_way_back_runs_an_old_migration_without_a_request(app):
    migration = f"{app.name}-migrate"

    def deploy(version):
        waits = {"migrate": {"condition": "service_completed_successfully"}}
        app.define(
            migrate={"restart": "no", "environment": {"V": version}}, a={"depends_on": waits}
        )
        app.up()

    def registered():
        [group] = app.api.get(f"/v1/job/{migration}")["TaskGroups"]
        return group["Tasks"][0]["Env"]["V"], group["Count"]

    deploy("1")
    deploy("2")
    assert "-run-migrations" in app.cli("stack", "rollback", "-detach", app.name, "1")
    assert registered() == ("1", 0)
    app.cli("stack", "rollback", "-detach", "-run-migrations", app.name, "1")
    assert registered() == ("1", 1)
    for command in (("revert", "-detach", migration, "0"), ("rollback", "-detach", migration)):
        deploy("2")
        assert registered() == ("2", 1)
        assert "is a migration" in app.cli("job", *command)
        assert registered() == ("1", 0)


def test_down_warns_about_a_misspelled_name(app):
    assert "Check its name" in app.cli("down", "-v", "-name", "shpo")


def test_an_unchanged_stack_is_not_read_twice(app, monkeypatch):
    """Each request costs a round trip, which a laptop notices."""
    app.define(a={}, b={}, c={})
    app.up()
    requests, raw = [], Client.raw

    def record(client, method, path, **options):
        requests.append(f"{method} {path}")
        return raw(client, method, path, **options)

    monkeypatch.setattr(Client, "raw", record)
    monkeypatch.setattr(local_docker, "compose_volumes", lambda _: pytest.fail("listed volumes"))
    assert app.up().count(": unchanged") == 3
    assert requests.count(f"GET /v1/job/{app.name}-a") == 1
    assert not [line for line in requests if line.endswith(("/versions", "/v1/allocations"))]


def test_an_unchanged_service_adds_only_its_registration_to_the_round_trips(app, monkeypatch):
    app.define(a={}, b={}, c={})
    app.up()
    requests, send = [], Client._send

    def record(client, method, path, data, query, headers):
        requests.append((path, (query or {}).get("index")))
        return send(client, method, path, data, query, headers)

    monkeypatch.setattr(Client, "_send", record)
    monkeypatch.setattr("nomadpy.api_client.client._READ_AHEAD_MAX_AGE_S", 600)
    assert app.up().count(": unchanged") == 3
    # A blocking query, as for a slow evaluation, makes the command read again.
    paths = [path for path, _ in itertools.takewhile(lambda request: not request[1], requests)]
    assert not [path for path in paths if f"{app.name}-b" in path or path == "/v1/vars"]


def test_a_job_that_changed_during_the_build_is_read_again(app, api):
    app.define(a={}, b={})
    app.up()
    earlier = read_stack(api, "default", app.name)
    api.delete(f"/v1/job/{app.name}-a")
    jobs = read_stack(api, "default", app.name, earlier).jobs
    assert [jobs[f"{app.name}-{name}"]["Stop"] for name in "ab"] == [True, False]


@pytest.mark.parametrize("deploy", [{"replicas": 2}, {"update_config": {"order": "start-first"}}])
def test_two_instances_never_start_on_one_database(app, deploy):
    volumes, service = app.volumes("data"), {"volumes": ["data:/var/lib/mysql"]}
    app.define(volumes, a=service)
    app.up()
    app.define(volumes, a=service | {"deploy": deploy})
    for flags in ((), ("-allow-data-loss",)):
        error = app.cli("up", "-detach", *flags, status=1)
        assert f'volume "{app.name}-data"' in error
        assert "No changes were made" in error


def test_a_reboot_plan_knows_which_services_need_the_database(app, api):
    app.define(web={"depends_on": ["db"]}, db={})
    app.up()
    web, database = (("default", f"{app.name}-{name}") for name in ("web", "db"))
    needs = service_dependencies(api)
    assert (needs[web], needs[database]) == ({database}, set())


def test_a_forgotten_variable_does_not_swap_a_volume_after_down(app):
    sections = app.volumes("dev", "live", "other")
    app.define(sections, a={"volumes": ["${DATA:-dev}:/data"]})
    app.write("live.env", "DATA=live")
    app.up("-env-file", "live.env")
    app.cli("down", "-env-file", "live.env")
    assert f'detaches the volume "{app.name}-live"' in app.rejects()
    app.up("-env-file", "live.env")
    app.cli("down", "-name", app.name)
    app.define(sections, a={"volumes": ["other:/data"]})
    app.up()


@pytest.fixture
def stored(app, monkeypatch):
    """Deploy two volumes with a file in each, and return a function that reads them."""

    def files():
        rows = app.api.get("/v1/volumes", {"type": "host"})
        ids = (row["ID"] for row in rows if row["Name"].startswith(app.name))
        return [Path(app.api.get(f"/v1/volume/host/{key}")["HostPath"], "row") for key in ids]

    monkeypatch.setenv("NOMAD_TOKEN", app.api.settings.token)
    app.define(app.volumes("one", "two"), a={"volumes": ["one:/one", "two:/two"]})
    app.up()
    for file in files():
        file.write_text("kept")
    return lambda: [file.exists() and file.read_text() for file in files()]


def test_a_terminal_is_asked_before_data_is_deleted(app, stored, monkeypatch):
    for stream in (sys.stdin, sys.stdout):
        monkeypatch.setattr(type(stream), "isatty", lambda _: True)
    monkeypatch.setattr("builtins.input", lambda _: "")
    for line in (
        "down -v",
        "volume delete {}",
        "volume backup restore {} 1",
        "volume backup delete {} 1",
    ):
        assert "Canceled" in app.cli(*line.format(f"{app.name}-one").split(), status=1)
    assert not app.api.get(f"/v1/job/{app.name}-a")["Stop"]
    assert "undo" not in app.cli("down", "-v", "-erase", "-yes")
    assert stored() == []
    assert app.name not in app.cli("volume", "copy", "list")


def test_interrupted_deletions_and_restores_finish_when_they_are_repeated(app, stored, monkeypatch):
    def interrupted(module, name, *words):
        original, calls = getattr(module, name), []

        def fail_second(*arguments):
            if calls:
                raise CliError("interrupted")
            calls.append(original(*arguments))

        with monkeypatch.context() as patch:
            patch.setattr(module, name, fail_second)
            app.cli(*words, status=1)

    interrupted(removal, "set_volume_aside", "down", "-v")
    assert "nomadpy up -restore" in app.cli("down", "-v")
    assert stored() == []
    interrupted(deleted_volumes, "_fill", "up", "-restore")
    assert "did not finish" in app.rejects()
    app.up("-restore")
    assert "nothing was restored" in app.up("-restore")
    assert stored() == ["kept", "kept"]


@pytest.mark.parametrize(
    ("step", "line", "advice"),
    [
        ("operations.scaling.add_instance_volumes", "scale a=0", "counts may have changed"),
        ("operations.copying.running_instances", "cp a:/one .", "may already have the copy"),
        ("release.write_stack", "redeploy", "may already be updating"),
        ("operations.removal.remove", "down", "its volumes are kept"),
        ("operations.removal._record_deletion", "down -v", "`up -restore` to undo"),
        ("operations.removal.set_volume_aside", "down -v", "`up -restore` to undo"),
        ("operations.removal.close_record", "down -v", "`up -restore` to undo"),
    ],
)
def test_ctrl_c_reports_the_state_that_it_leaves(app, stored, step, line, advice):
    with mock.patch(f"nomadpy.stacks.{step}", side_effect=KeyboardInterrupt):
        assert advice in app.cli(*line.split(), status=130)
    app.up("-restore")
    assert stored() == ["kept", "kept"]
    assert not app.api.get(f"/v1/job/{app.name}-a")["Stop"]


def test_scaling_past_the_limit_on_instance_volumes_fails(app):
    app.define(a={})
    app.up()
    job = app.api.get(f"/v1/job/{app.name}-a")
    job["TaskGroups"][0]["Volumes"] = {"own": {"Type": "host", "Source": "own", "PerAlloc": True}}
    with pytest.raises(CliError, match="at most 500"):
        add_instance_volumes(app.api, job, "a", 501, print)


def test_an_edited_job_is_not_reported_as_its_release(app):
    app.define(a={})
    app.up()
    assert "already on release 1" in app.cli("rollback", "-detach", "1")
    app.api.put("/v1/jobs", {"Job": app.api.get(f"/v1/job/{app.name}-a") | {"Priority": 60}})
    assert re.search(r"a +unknown", app.cli("ps"))
    assert "unchanged" not in app.cli("up", "-dry-run")
    assert "already" not in app.cli("rollback", "-detach", "1")
    assert "current" not in app.cli("stack", "outdated", status=1)


def test_a_grant_or_revocation_that_would_have_no_effect_is_rejected(app, monkeypatch):
    monkeypatch.setenv("NOMAD_TOKEN", app.api.settings.token)
    assert '"my-app"' in app.cli("stack", "grant", "My_App", "cap=net_admin", status=1)
    app.cli("stack", "grant", "my-app", "path=/srv", "path=/srv:ro")
    assert "also allows" in app.cli("stack", "revoke", "my-app", "path=/srv:ro", status=1)
    app.cli("stack", "revoke", "my-app")
    assert app.api.get("/v1/grants") == []


def test_later_commands_mention_the_data_that_down_v_kept(app, stored):
    app.cli("down", "-v")
    assert "does not erase" in app.cli("down", "-v", "-erase")
    app.define(app.volumes("one"), a={"volumes": ["one:/one"]})
    assert "nomadpy up -restore-from" in app.up()


def test_new_volumes_are_not_replaced_by_deleted_ones_without_a_request(app, stored):
    app.cli("down", "-v")
    app.volumes("one", "two")
    app.up()
    *_, down, up = app.rejects("-restore").strip().splitlines()
    wait(lambda: time.strftime("%FT%TZ", time.gmtime()) not in up)
    assert stored() == [False, False]
    app.cli(*down.split()[1:])
    app.up(*up.split()[2:])
    assert stored() == ["kept", "kept"]


def test_a_stored_variable_is_clean_and_reported_if_nothing_uses_it(app):
    app.define(a={"environment": {"KEY": "${KEY:-none}", "LEVEL": "info"}})
    app.up()
    app.write("key.txt", "\ufeffhunter1\r\n \n")
    assert "no deployed service uses LEVEL." in app.cli("env", "set", "KEY=@key.txt", "LEVEL=debug")
    assert "is not a file" in app.cli("env", "set", "KEY=@hunter2", status=1)
    assert "dry run" in app.cli("up", "-dry-run")
    assert app.env()["KEY"] == "none"
    app.up("-d", "--build")
    assert app.env()["KEY"] == "hunter1"


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("exec db sh", "exec"),
        ("exec -T db sh -x", "exec"),
        ("exec -task x db sh", "exec"),
        ("exec -job other db", "alloc exec"),
        ("exec db12 sh", "alloc exec"),
        ("logs", "logs"),
        ("logs wbe", "logs"),
        ("logs -t db", "logs"),
        ("logs -f -t", "logs"),
        ("logs --follow --tail 20", "logs"),
        ("logs -tail db", "logs"),
        ("logs -tail 12345678", "alloc logs"),
        ("logs -job other", "alloc logs"),
        ("run --rm -e A=1 db ls", "run"),
        ("run file", "job run"),
    ],
)
def test_a_service_name_wins_over_an_id_prefix_and_nothing_else_changes(app, line, expected):
    app.define(db={}, file={})
    app.write("file", "")
    name, rest = find(line.split())
    with contextlib.chdir(app.directory):
        assert project.choose(line.split()[0], rest, COMMANDS[name].load()).name == expected


def test_only_named_services_are_recreated_and_only_once(app):
    def versions():
        return [app.api.get(f"/v1/job/{app.name}-{name}")["Version"] for name in ("a", "db")]

    app.define(a={"depends_on": ["db"]}, db={})
    app.up("--force-recreate")
    assert "forces create/destroy" in app.up("-verbose", "--force-recreate", "a")
    app.up()
    app.cli("redeploy", "-detach")
    assert versions() == [1, 0]
    app.up("--force-recreate")
    assert versions() == [2, 1]


def test_scaling_never_gives_a_database_a_second_writer(app):
    app.define(app.volumes("data"), a={}, db={"volumes": ["data:/var/lib/mysql"]})
    app.up()
    assert "corrupts" in app.rejects("a=2", "db=2", command=("scale",))


def test_a_six_field_schedule_is_explained_and_a_new_one_shows_its_runs(app):
    app.define(a={"x-nomadpy-schedule": "0 0 4 * * *"})
    assert 'write "0 4 * * *"' in " ".join(app.rejects().split())
    output = app.up("-accept=x-nomadpy-schedule")
    assert output.count("-04 00:00") == 3
    assert "next runs" not in app.up("-accept=x-nomadpy-schedule")
    app.define(a={"x-nomadpy-schedule": {"cron": "0 4 * * 1", "time_zone": "Asia/Tokyo"}})
    assert re.search(r"next runs on (Mon \S+ 04:00,? ){3}\(Asia/Tokyo\)", app.up())
    app.define(a={"x-nomadpy-schedule": "15 30 4 * * *"})
    assert 'write "15 30 4 * * * *"' in app.cli("up", status=1)


def test_gpus_are_shared_unless_a_service_has_its_own(app):
    def request(name):
        [group] = app.api.get(f"/v1/job/{app.name}-{name}")["TaskGroups"]
        [device] = group["Tasks"][0]["Resources"]["Devices"]
        assert not group["Update"]["Canary"]
        return device["Count"], device.get("Share")

    gpu = {"gpus": "all", "expose": [80]}
    app.define(a=gpu | {"x-nomadpy-exclusive-gpus": True}, b={"gpus": [{"count": 2}]})
    app.up()
    assert [request("a"), request("b")] == [(1, None), (2, 1)]
    app.define(a=gpu)
    assert "a: unchanged" in app.up()
    app.define(a=gpu | {"x-nomadpy-exclusive-gpus": False})
    app.up()
    assert request("a") == (1, 1)


def test_each_exposed_name_can_have_a_timeout(app):
    slow = {"host": "slow.test:80", "timeout": "5m"}
    app.define(a={"x-nomadpy-expose": ["fast.test:80", slow]})
    app.up()
    [group] = app.api.get(f"/v1/job/{app.name}-a")["TaskGroups"]
    routes = filter(None, (service.get("Ingress") for service in group["Services"]))
    timeouts = {route["HostNames"][0]: route.get("Timeout") for route in routes}
    assert timeouts == {"fast.test": None, "slow.test": 300 * 10**9}
    for mistake in ({"timeout": "25h"}, {"timeout": 300}, {"timout": "5m"}, {"host": []}):
        app.define(a={"x-nomadpy-expose": slow | mistake})
        assert "a.x-nomadpy-expose" in app.cli("up", status=1)


def test_a_checkout_under_another_name_is_told_to_name_its_stack(app):
    app.define(a={"x-nomadpy-expose": "renamed.test:80"})
    app.up()
    app.directory = app.directory.rename(app.directory.with_name("acme-store"))
    assert "set `name:`" in app.rejects()


def test_schedules_are_checked_and_previews_do_not_run_them(app):
    schedule = {"x-nomadpy-schedule": {"cron": "0 3 * * *", "time_zone": "Asia/Tokyo"}}
    app.define(a=schedule, b={"x-nomadpy-shedule": "@daily"})
    assert "the nearest is x-nomadpy-schedule" in " ".join(app.rejects().split())
    app.define(a=schedule, b={})
    app.up()
    assert re.search(r"a: The next run starts at \S+T18:00:00Z", app.cli("ps"))
    app.up("-preview", "fix", "-allow-outside", "network")
    jobs = [row["ID"] for row in app.api.get("/v1/jobs") if row["Periodic"]]
    assert {app.api.get(f"/v1/job/{job}")["Periodic"]["Enabled"] for job in jobs} == {True, False}
    app.define(a=schedule, b={"depends_on": ["a"]})
    assert "a service of its own" in app.cli("up", status=1)
    app.define(a={"x-nomadpy-schedule": "nightly"})
    assert "nightly" in app.cli("up", status=1)
    for cron in ("0 0 30 2 *", "1," * 200 + "1 * * * *"):
        app.define(a={"x-nomadpy-schedule": cron})
        assert "a date that exists" in app.cli("up", status=1)


def test_dispatch_settings_are_checked_and_reach_the_job(app):
    for settings, message in (
        ({"max_runing": 2}, "is not a setting"),
        ({"callers": ["nobody"]}, "not an active service"),
        ({"parameters": {"nomadpy_stack": None}}, "environment variable name"),
        ({"time_limit": "-5s"}, "at least 1s"),
        ({"max_count": 5000}, "between 1 and 1000"),
    ):
        app.define(a={"x-nomadpy-dispatch": settings})
        assert message in " ".join(app.cli("up", status=1).split())
    app.define(a={"x-nomadpy-dispatch": {"max_running": 2, "retries": 3, "retention": "2h"}})
    app.up()
    (job,) = (
        app.api.get(f"/v1/job/{row['ID']}")
        for row in app.api.get("/v1/jobs")
        if row["ParameterizedJob"]
    )
    assert job["ParameterizedJob"]["MaxRunning"] == 2
    assert job["TaskGroups"][0]["ReschedulePolicy"]["Attempts"] == 3
    assert job["RunPolicy"] == {"Retention": 7200 * 10**9}


def test_a_stored_variable_is_deployed_without_the_checkout(app, monkeypatch):
    a = {
        "environment": {"URL": "db://${PASSWORD}", "MODE": "${MODE:?}"},
        "command": "serve --password ${PASSWORD}",
        "volumes": ["./conf:/conf:ro"],
    }
    app.define(a=a, b={"env_file": "b.env"})
    app.write(".env", "PASSWORD=hunter1\nPERSONAL=hunter2")
    app.write("b.env", "HOST=${HOST:-none}")
    app.write("conf/site", "text")
    monkeypatch.setenv("MODE", "live")
    app.up()
    saved = read_projects(app.api, read_stack(app.api, "default", app.name))
    assert b"hunter" not in msgspec.msgpack.encode(saved)
    moved = app.directory.rename(app.directory.with_name("moved"))
    app.directory.mkdir()
    monkeypatch.setenv("MODE", "local")
    redeploy = "stack", "redeploy", "-detach", app.name
    assert app.cli(*redeploy).count(": unchanged") == 2
    assert "stack redeploy" in app.cli("stack", "env", "set", app.name, "PASSWORD=hunter3")
    assert "value of command: changed" in app.cli(*redeploy)
    assert app.env() == {"URL": "db://hunter3", "MODE": "live"}
    assert "stack redeploy" not in app.cli("stack", "env", "list", app.name)

    shutil.copytree(moved, app.directory, dirs_exist_ok=True)
    monkeypatch.setenv("MODE", "live")
    assert app.up().count(": unchanged") == 2
    monkeypatch.setenv("PASSWORD", "hunter1")
    assert "overrides the value of PASSWORD" in app.cli("up", "-dry-run")
    app.cli("env", "set", "HOST=new")
    assert "env file refers to HOST" in app.rejects(command=redeploy)
    app.cli("down")
    assert not read_projects(app.api, read_stack(app.api, "default", app.name))


def test_redeploying_never_ships_a_rolled_back_or_skipped_edit(app):
    def define(version):
        service = {"environment": {"VERSION": version, "KEY": "${KEY:-none}"}}
        app.define(a=service, b=service)

    def redeployed(key):
        app.cli("env", "set", f"KEY={key}")
        app.cli("redeploy", "-detach")
        return [app.env(name)["VERSION"] + app.env(name)["KEY"] for name in "ab"]

    define("1")
    app.up()
    define("2")
    app.up("a")
    assert redeployed("x") == ["2x", "1x"]
    app.cli("rollback", "-detach", "1")
    assert redeployed("y") == ["1y", "1y"]
    job = app.api.get(f"/v1/job/{app.name}-a")
    app.api.put("/v1/jobs", {"Job": job | {"Priority": 60}})
    assert "no Compose file" in app.rejects(command=("redeploy",))


def test_a_scaled_count_lasts_until_the_file_changes_it(app):
    def count():
        return app.api.get(f"/v1/job/{app.name}-a")["TaskGroups"][0]["Count"]

    app.define(a={})
    app.up()
    deployment = wait(lambda: app.api.get(f"/v1/job/{app.name}-a/deployment"))
    app.cli("deployment", "fail", "-detach", deployment["ID"])
    assert "scale a=0" in app.cli("stop", "a", status=1)
    app.cli("scale", "-detach", "a=3")
    app.cli("redeploy", "-detach")
    assert "stays scaled to 3" in app.up()
    assert count() == 3
    for replicas in (2, 1):
        app.define(a={"scale": replicas})
        app.up()
        assert count() == replicas


def test_an_edit_of_a_releases_values_names_the_command_that_works(app):
    app.define(a={"environment": ["KEY"]})
    app.write(".env", "KEY=hunter1")
    app.up()
    [row] = app.api.get("/v1/vars", {"prefix": f"nomad/jobs/{app.name}-a/a/"})
    assert "stack env set" in app.cli("var", "put", "-force", row["Path"], "a=b", status=1)


def test_up_reports_each_remark_once(app):
    app.define(a={"blkio_config": {"weight": 10}})
    assert "blkio_config" in app.up()
    assert "blkio_config" not in (output := app.up())
    assert "Earlier findings" in output
    assert "blkio_config" in app.cli("up", "-dry-run")


@pytest.mark.parametrize(
    ("fields", "is_accepted"),
    [
        ("environment: [PRIVATE, 'A=${PRIVATE}']", True),
        ("volumes: ['..DIR/key:/a:ro', '..DIR:/b:ro', '..DIR/key:/c', '..DIR/sub:/d']", True),
        ("env_file: DIR/key", False),
        ("secrets: [key]", False),
        ("extends: {file: DIR/compose.yaml, service: a}", False),
        ("build: DIR", False),
    ],
)
def test_pasted_files_see_nothing_of_the_host(app, monkeypatch, fields, is_accepted):
    for name in ("key", "sub/key"):
        app.write(name, "A=hunter1")
    app.define(a={})
    monkeypatch.setenv("PRIVATE", "hunter2")
    monkeypatch.setattr(subprocess, "Popen", None)
    monkeypatch.setattr("nomadpy.stacks.building.data_images.scan", None)
    text = f"\ufeffservices: {{a: {{image: app, {fields}}}}}\r\nsecrets: {{key: {{file: DIR/key}}}}"
    with (
        contextlib.nullcontext()
        if is_accepted
        else pytest.raises(CliError, match=r"no copy|a build")
    ):
        stack = plan_pasted(
            app.api, app.name, text.replace("DIR", str(app.directory)), ""
        ).checked.stack
        assert "hunter" not in repr([stack.jobs, [row.imported for row in stack.variables]])
        assert not stack.storage.seeds


def test_a_redeployed_value_stays_literal_in_the_environment_and_in_inline_files(app):
    sections = {
        "configs": {"c": {"content": "hash=${HASH}"}},
        "secrets": {"s": {"environment": "HASH"}},
    }
    app.define(sections, a={"environment": ["HASH"], "configs": ["c"], "secrets": ["s"]})
    app.write(".env", "HASH=old")
    app.up()
    value = "$2a$12$abc 'x' #é\nnext"
    app.cli("env", "set", f"HASH={value}")
    app.cli("redeploy", "-detach")
    assert app.env() == {"HASH": value}
    [job] = read_stack(app.api, "default", app.name).specs
    assert set(uploaded_files(app.api, job).values()) == {value.encode(), f"hash={value}".encode()}


def test_redeploying_drops_an_unset_variable_only_on_request(app):
    app.define(a={"environment": {"KEY": "${KEY:-default}"}}, b={"env_file": ".env"})
    app.write(".env", "OTHER=1")
    app.cli("env", "set", "KEY=hunter1")
    app.up()
    assert "-clear-missing" in app.cli("env", "unset", "KEY")
    assert app.rejects(command=("redeploy", "-detach")).count("KEY") == 2
    app.cli("redeploy", "-detach", "-clear-missing")
    assert (app.env(), app.env("b")) == ({"KEY": "default"}, {"OTHER": "1"})
