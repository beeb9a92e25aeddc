"""`up`, `down` and `stack rollback` keep an application's data, on a cluster with ACLs."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tarfile

import pytest

from tests.support.agent.image_registry import registry
from tests.support.compose_site import App, compose_site, service
from tests.support.docker_daemon import IMAGE
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]
LARGE = "x" * 100_000


@pytest.fixture(scope="module")
def site():
    with compose_site() as running:
        yield running


@pytest.fixture
def app(site, tmp_path, request):
    created = App(site, tmp_path / f"app{request.node.location[1]}")
    yield created
    created.cli("down", "-name", created.name)


@pytest.mark.rotating(5)
def test_an_update_and_its_rollback_change_the_files_and_keep_the_data(app):
    app.write("Dockerfile", f"FROM {IMAGE}\nVOLUME /db\n")
    app.write("seeded/first", "seed")
    mounts = "./library:/library", "./seeded:/seeded", "./static:/static:ro"
    app.define(
        {"a": service(*mounts, build=".", secrets=["key"])}, secrets={"key": {"file": "key"}}
    )
    app.write("static/large", LARGE)
    app.write("static/page", "one ")
    app.write("key", "hunter1")
    app.cli("up")
    app.sh("a", "for path in /library /seeded /db; do echo kept > $path/row; done")
    app.write("library/README", "uploads go here")
    app.write("static/page", "two ")
    app.write("key", "hunter2")
    printed = app.cli("up", status=1)
    assert "-reseed ./library" in printed
    assert "-reseed ./seeded" not in printed
    printed = app.cli("up", "-keep-volume", "./library")
    read = "echo $(cat /static/page /run/secrets/key) $(cat /library/* /db/row /seeded/row /seeded/first)"
    assert app.sh("a", read) == "two hunter2 kept kept kept seed"
    rollback = app.cli("stack", "rollback", app.name)
    assert app.sh("a", read) == "one hunter1 kept kept kept seed"
    for plan in (printed, rollback):
        assert "secret /run/secrets/key: changed" in plan
    versions = json.dumps(app.site.api.get(f"/v1/job/{app.name}-a/versions"))
    assert "hunter" not in printed + rollback + versions
    app.cli("down", "-v")
    assert app.volumes() == [f"{app.name}-dir-library", f"{app.name}-dir-seeded"]
    assert not app.site.api.get("/v1/vars", prefix=f"nomad/jobs/{app.name}")


@pytest.mark.rotating(5)
def test_a_mounted_directory_follows_local_edits_until_a_service_writes_to_it(app):
    app.define({"a": service("./html:/html", "./extra:/html/mounted:ro")})
    app.write("extra", "")
    app.write("html/page", "one")
    app.write("html/old/page", "old")
    app.cli("up")
    app.write("html/page", "two")
    shutil.rmtree(app.directory / "html/old")
    printed = app.cli("up")
    assert "files at /html: changed" in printed
    assert "detaches" not in printed
    assert app.sh("a", "echo $(cat /html/page; echo; ls /html)") == "two mounted page"
    app.cli("stack", "rollback", app.name)
    assert app.sh("a", "echo upload > /html/upload; cat /html/page /html/old/page") == "oneold"
    running = app.allocations("a")
    assert "a service has written" in app.cli("up", status=1)
    assert (app.allocations("a"), app.sh("a", "cat /html/upload")) == (running, "upload")


@pytest.mark.long
def test_a_volume_without_a_baseline_gets_an_edit(app):
    app.define({"a": service("./html:/html")})
    app.write("html/deep/page", "one")
    app.cli("up")
    api, path = app.site.api, f"/v1/var/nomad/jobs/~stack-{app.name}"
    items = api.get(path)["Items"]
    record = json.loads(items["record"])
    del record["baselines"]
    api.put(path, {"Items": items | {"record": json.dumps(record)}})
    app.write("html/deep/page", "two")
    app.cli("up")
    assert app.sh("a", "cat /html/deep/page") == "two"


@pytest.mark.long
def test_only_the_edited_files_of_retained_releases_are_kept(app):
    app.define({"a": service("./html:/html", scale=0)})
    for version in range(13):
        app.write("html/page", str(version))
        app.cli("up")
    assert len(app.volumes()) == 10
    app.cli("stack", "rollback", app.name, "4")
    app.cli("job", "scale", f"{app.name}-a", "1")
    assert app.sh("a", "cat /html/page") == "3"


def check_a_write_during_the_update_is_kept(app, *flags, status):
    script = "trap 'echo last > /html/dump; exit' TERM; sleep 3600 & wait"
    app.define({"a": service("./html:/html", command=["sh", "-c", script])})
    app.write("html/page", "one")
    app.cli("up")
    app.write("html/page", "two")
    app.cli("up", *flags, status=status)
    back = re.search(r"run: nomadpy (stack rollback .*)", app.cli("up", status=1))[1]
    app.cli(*shlex.split(back))
    assert app.sh("a", "cat /html/dump") == "last"
    app.cli("up", "-keep-volume", "./html")


@pytest.mark.long
def test_a_write_during_the_update_to_edited_files_fails_up_and_its_retry(app):
    check_a_write_during_the_update_is_kept(app, status=1)


@pytest.mark.long
def test_a_write_during_the_update_that_nobody_followed_fails_the_next_up(app):
    check_a_write_during_the_update_is_kept(app, "-detach", status=0)


@pytest.mark.long
def test_a_directory_copy_into_a_volume_saves_what_it_replaces(app, tmp_path):
    app.define({"a": service("data:/data")}, volumes={"data": {}})
    app.cli("up")
    app.sh("a", "printf before > /data/row")
    app.write("dump/row", "after")
    app.write("dump/new", "")
    app.cli("cp", "dump/.", "a:/data", XDG_STATE_HOME=str(tmp_path / "state"))
    [saved] = tmp_path.glob("state/nomadpy/replaced/*/*")
    with tarfile.open(saved) as archive:
        assert archive.extractfile("row").read() == b"before"
    assert app.sh("a", "cat /data/row") == "after"


@pytest.mark.long
def test_a_bad_file_fails_one_service_and_reverts_the_others(app):
    def deploy(version, conf, *flags, status=0):
        app.write("app.conf", conf)
        command = ["sh", "-c", "sh /app.conf && exec sleep 3600"]
        services = {
            "api": service(environment={"V": version}, secrets=["token"]),
            "web": service("./app.conf:/app.conf:ro", command=command, depends_on=["api"]),
        }
        app.define(services, secrets={"token": {"external": True}})
        return app.cli("up", *flags, status=status)

    def history():
        return [
            (entry["Release"], entry["Status"])
            for entry in json.loads(app.cli("stack", "history", "-json", app.name))
        ]

    app.cli("var", "put", f"nomad/jobs/{app.name}-api", "token=old")
    deploy("1", "true")
    assert "no earlier good release" in app.cli("stack", "rollback", app.name, status=1)
    deploy("2", "true", "-monitor")
    web = app.allocations("web")
    printed = " ".join(deploy("3", "false", status=1).split())
    assert "file /app.conf: changed" in printed
    allocations = app.site.api.get(f"/v1/job/{app.name}-web/allocations")
    [canary] = (alloc for alloc in allocations if alloc["ID"] not in web)
    assert 5 <= canary["TaskStates"]["web"]["Restarts"] < 10, "it must not wait for the deadline"
    assert f"{app.name}-api 2 healthy" in printed
    assert app.sh("api", "echo $V") == "2"
    assert f"{app.name}-web 2 " in printed
    assert (app.allocations("web"), app.sh("web", "cat /app.conf")) == (web, "true")
    app.cli("job", "scale", f"{app.name}-api", "2")
    app.cli("var", "put", "-force", f"nomad/jobs/{app.name}-api", "token=new")
    app.cli("stack", "rollback", "-dry-run", app.name, "1")
    assert history() == [(3, "failed"), (2, "deployed"), (1, "deployed")]
    assert "already on release 2" in app.cli("stack", "rollback", app.name)
    app.cli("stack", "rollback", app.name, "1")
    assert app.sh("api", "echo $V $(cat /run/secrets/token)", index=1) == "1 new"
    assert history()[:3] == [(4, "deployed"), (3, "failed"), (2, "rolled back")]
    assert "already on release 1" in app.cli("stack", "rollback", app.name, "1")
    wait(lambda: app.cli("stack", "ls").split()[-1] == "healthy", "a healthy stack")
    assert "healthy 2/2" in " ".join(app.cli("stack", "ps", app.name).split())


@pytest.mark.long
def test_a_service_with_a_volume_rolls_back_only_if_its_data_cannot_have_changed(app):
    def deploy(status, *flags, **fields):
        app.define({"a": service("data:/data", **fields)}, volumes={"data": None})
        return " ".join(app.cli("up", *flags, status=status).split())

    def command():
        (group,) = app.site.api.get(f"/v1/job/{app.name}-a")["TaskGroups"]
        return str(group["Tasks"][0]["Config"])

    deploy(0)
    app.sh("a", "echo kept > /data/row")
    first = app.allocations("a")
    assert "cannot be checked for VOLUME" in deploy(1, image="127.0.0.1:1/missing:1")
    assert "No service was changed" in app.cli("up", "-allow-data-loss", status=1)
    assert app.allocations("a") == first
    assert not app.site.api.get("/v1/jobs", prefix="fetch-image")

    deploy(1, command=["/missing"], init=False)
    wait(lambda: "/missing" not in command() and app.allocations("a"), "the rollback", seconds=60)
    assert app.sh("a", "cat /data/row") == "kept"

    overlap = {"update_config": {"order": "start-first"}}
    deploy(0, "-monitor", deploy=overlap)
    serving = app.allocations("a")
    deploy(1, command=["sh", "-c", "exit 3"], deploy=overlap)
    assert "exit 3" not in command()
    assert set(serving) <= set(app.allocations("a"))

    assert "nomadpy stack rollback" in deploy(1, command=["sh", "-c", "exit 3"])
    assert "exit 3" in command()


@pytest.mark.long
def test_reseeding_keeps_the_old_volume_and_ro_deploys_local_changes(app):
    app.write("data/file", "one")
    os.chown(app.directory / "data/file", 999, 998)
    (app.directory / "data/file").chmod(0o640)
    (app.directory / "data/link").symlink_to("file")
    app.write("large.conf", LARGE)
    app.define({"a": service("./data:/data", "./large.conf:/large.conf")})
    app.cli("up")
    script = "echo row > /data/row; stat -Lc '%u:%g %a' /data/link; wc -c < /large.conf"
    assert app.sh("a", script) == "999:998 640\n100000"
    os.utime(app.directory / "large.conf", (1, 1))
    assert f"{app.name}-a: unchanged" in app.cli("up")
    for flag in ("-reseed", "-keep-volume"):
        assert f'{flag} "./typo" is n' in app.cli("up", flag, "./typo", status=1)
    app.write("data/file", "two")
    assert f'detaches the volume "{app.name}-dir-data"' in app.cli("up", "-reseed", "./data")
    assert app.sh("a", "cat /data/*") == "twotwo"
    app.sh("a", "touch /data/newer")
    assert "-allow-data-loss" in app.cli("stack", "rollback", app.name, status=1)
    app.cli("stack", "rollback", "-allow-data-loss", app.name)
    app.cli("down")
    app.cli("up", "-keep-volume", "./data")
    assert app.sh("a", "cat /data/*") == "oneonerow"
    app.define({"a": service("./data:/data:ro")})
    for content in ("three", "four"):
        app.write("data/file", content)
        app.cli("up")
        assert app.sh("a", "cat /data/link") == content


@pytest.mark.long
def test_job_scale_gives_new_instances_their_own_anonymous_volumes(app):
    volumes = {"shared": {"x-nomadpy-shared": True}}
    app.define({"a": service("/own", "shared:/shared")}, volumes=volumes)
    app.cli("up")
    app.sh("a", "echo own > /own/row; echo shared > /shared/row")
    app.cli("job", "scale", f"{app.name}-a", "2")
    assert app.sh("a", "ls /own; cat /shared/row", index=1) == "shared"


@pytest.mark.long
def test_a_registry_images_volume_is_kept_even_when_the_local_docker_is_unavailable(app):
    with registry() as served:
        image = served.push("db", "1", volumes=("/db",))
        app.define({"a": service(image=image, environment=["V"], healthcheck={})})
        assert f"Pulling {image.removesuffix(':1')}@sha256:" in app.cli("up", V="1")
        app.sh("a", "echo row > /db/row")
        no_docker = f"unix://{app.directory}/none"
        # The pin remembers its image's volumes, so only a new image needs Docker.
        app.cli("up", V="1", DOCKER_HOST=no_docker)
        image = served.push("other", "2", volumes=("/db",))
        app.define({"a": service(image=image, environment=["V"], healthcheck={})})
        assert "cannot be checked for VOLUME" in app.cli(
            "up", V="2", DOCKER_HOST=no_docker, status=1
        )
        app.cli("up", "-allow-data-loss", V="2", DOCKER_HOST=no_docker)
    assert app.sh("a", "echo $V $(cat /db/row)") == "2 row"


@pytest.mark.long
def test_a_local_image_stays_deployed_while_the_local_docker_is_unavailable(app):
    app.write("Dockerfile", f"FROM {IMAGE}\nVOLUME /db\n")
    app.run("docker", "build", "--tag=127.0.0.1:1/own:1", ".")
    app.define({"a": service(image="127.0.0.1:1/own:1")})
    app.cli("up")
    printed = app.cli("up", DOCKER_HOST=f"unix://{app.directory}/none")
    assert "Keeping the deployed upload" in printed
    assert f"{app.name}-a: unchanged" in printed


@pytest.mark.long
def test_the_sdk_builds_silently_and_needs_consent_to_detach_a_volume(app):
    def deploy(dockerfile, consent=False, status=0):
        app.write("Dockerfile", f"FROM {IMAGE}\n{dockerfile}\n")
        script = f"from nomadpy import sdk; c = sdk.Client(); print(c.deploy_stack(c.plan_stack(), allow_data_loss={consent}).release)"
        return app.run(sys.executable, "-Wignore", "-c", script, status=status)

    app.define({"a": service(build=".")})
    assert "missing-file" in deploy("COPY missing-file /", status=1)
    assert deploy("VOLUME /db/data") == "1\n"
    assert f"{app.name}-a: unchanged" in app.cli("up")
    assert "ValidationError: No changes were made" in deploy("VOLUME /db", status=1)
    assert deploy("VOLUME /db", consent=True) == "2\n"


@pytest.mark.long
def test_a_moved_image_volume_is_not_detached_without_the_flag(app):
    app.define({"a": service(build=".")})
    app.write("Dockerfile", f"FROM {IMAGE}\nVOLUME /db/data\n")
    app.cli("up")
    app.write("Dockerfile", f"FROM {IMAGE}\nVOLUME /db\n")
    assert "from /db/data" in app.cli("up", status=1)
    app.cli("up", "-allow-data-loss")
    assert len(app.volumes()) == 2


def up_an_hour_later(app, **variables):
    """Unused variables are kept for an hour."""
    later = "from nomadpy.stacks import release_files as r; r._UNUSED_NS = 0; import runpy; runpy.run_module('nomadpy', run_name='__main__')"
    app.run(sys.executable, "-c", later, "up", **variables)


@pytest.mark.long
def test_a_queued_run_keeps_the_secrets_of_its_release(app):
    work = service(secrets=["key"], command="sh -c 'cat /run/secrets/key; sleep $$NOMAD_META_s'")
    work["x-nomadpy-dispatch"] = {"parameters": {"s": "0"}, "max_running": 1}
    app.define({"a": work}, secrets={"key": {"environment": "KEY"}})
    app.cli("up", KEY="first")
    api, route = app.site.api, f"/v1/job/{app.name}-a/runs"
    blocker, queued = (api.put(route, {"Meta": {"s": seconds}}) for seconds in ("900", "0"))
    for value in range(12):
        up_an_hour_later(app, KEY=str(value))
    api.put(f"/v1/run/{blocker['ID']}/cancel", {})
    wait(lambda: api.get(f"/v1/run/{queued['ID']}")["Finished"])
    assert app.cli("runs", "stdout", queued["ID"]) == "first"


@pytest.mark.long
def test_only_the_variables_of_retained_releases_are_kept(app):
    app.define({"a": service(secrets=["key"], scale=0)}, secrets={"key": {"environment": "KEY"}})
    for value in range(14):
        app.cli("up", KEY=str(value))
    up_an_hour_later(app, KEY="13")
    stored = app.site.api.get("/v1/vars", prefix=f"nomad/jobs/{app.name}-a/a/")
    assert len(stored) == 10
    app.cli("stack", "rollback", app.name, "5")
    app.cli("job", "scale", f"{app.name}-a", "1")
    assert app.sh("a", "cat /run/secrets/key") == "4"


@pytest.mark.long
def test_a_volume_whose_seeding_was_killed_is_never_mounted(app):
    app.write("data/file", "seed")
    app.define({"a": service("./data:/data")})
    command, environment = (
        [sys.executable, "-um", "nomadpy", "up"],
        os.environ | app.site.environment,
    )
    with subprocess.Popen(
        command, cwd=app.directory, env=environment, stdout=subprocess.PIPE
    ) as up:
        assert any(line.startswith(b"Created volume") for line in up.stdout)
        up.send_signal(signal.SIGKILL)
    app.cli("up")
    assert app.sh("a", "cat /data/file") == "seed"


@pytest.mark.long
def test_a_forgotten_env_file_does_not_detach_a_mapped_directory(app):
    app.define({"a": service("${DATA:-./data}:/data")})
    app.write("prod.env", f"DATA={app.directory.parent}/srv\r\n")
    app.cli("up", "--env-file", "prod.env", "-map-host-dirs")
    app.sh("a", "echo row > /data/row")
    assert "the variable DATA" in app.cli("up", status=1)
    assert "detaches the volume" in app.cli("up", "-clear-missing", status=1)
    app.cli("down", "-v")
    app.cli("up", "--env-file", "prod.env")
    assert app.sh("a", "cat /data/row") == "row"
    assert not (app.directory.parent / "srv").exists()


@pytest.mark.long
def test_services_and_profiles_select_what_is_deployed(app):
    def jobs():
        return [
            job["ID"].partition("-")[2] for job in app.site.api.get("/v1/jobs", prefix=app.name)
        ]

    services = {
        "db": service("rows:/rows", environment=["V"]),
        "web": service(depends_on=["db"], environment=["V"]),
        "worker": service("jobs:/jobs", build="missing"),
        "debug": service(profiles=["debug"]),
        "tool": service("/cache", profiles=["tool"]),
    }
    app.define(services, volumes={"rows": {}, "jobs": {}})
    assert "The services are: db, web, worker" in app.cli("up", "wbe", status=1)
    app.cli("up", "web", "tool", V="1")
    assert jobs() == ["db", "tool", "web"]
    [cache, rows] = app.volumes()
    assert rows == f"{app.name}-rows"
    app.cli("up", "--no-deps", "web", V="2")
    assert (app.sh("db", "echo $V"), app.sh("web", "echo $V")) == ("1", "2")
    app.write("missing/Dockerfile", f"FROM {IMAGE}\n")
    assert "no longer defined" not in app.cli("up", "--profile", "debug", "-detach", V="1")
    assert jobs() == ["db", "debug", "tool", "web", "worker"]
    app.cli("down", "-v")
    assert app.volumes() == [cache]
    app.cli("down", "-v", "-name", app.name)
    assert app.volumes() == []
    # Only the record that `up -restore` needs remains.
    prefix = f"nomad/jobs/~stack-{app.name}"
    assert [row["Path"] for row in app.site.api.get("/v1/vars", prefix=prefix)] == [
        f"{prefix}/deleted"
    ]


@pytest.mark.long
def test_a_token_without_volumes_or_variables_deploys_only_with_consent(app):
    rules = 'namespace "default" { policy = "write" }'
    app.site.api.put("/v1/acl/policy/deploy", {"Name": "deploy", "Rules": rules})
    token = app.site.api.put("/v1/acl/token", {"Type": "client", "Policies": ["deploy"]})[
        "SecretID"
    ]
    app.define({"a": service("/cache")})
    assert "a: /cache" in app.cli("up", NOMAD_TOKEN=token, status=1)
    printed = app.cli("up", "-allow-data-loss", NOMAD_TOKEN=token)
    assert "has no volume at /cache" in printed
    assert "storage decisions are not recorded" in printed
    app.cli("down", NOMAD_TOKEN=token)


@pytest.mark.long
def test_a_rollback_does_not_revert_a_release_variable_that_was_edited(app):
    app.define({"a": service(secrets=["key"])}, secrets={"key": {"environment": "KEY"}})
    for value in ("one", "two"):
        app.cli("up", KEY=value)
    listed = app.site.api.get("/v1/vars", prefix=f"nomad/jobs/{app.name}")
    path = max(listed, key=lambda variable: variable["CreateIndex"])["Path"]
    job_rollback = "job", "rollback", f"{app.name}-a"
    assert "reverts the secret /run/secrets/key" in app.cli(*job_rollback, "-dry-run")
    app.cli("var", "put", "-force", path, "key=rotated")
    assert path in app.cli(*job_rollback, status=1)
    assert path in app.cli("stack", "rollback", app.name, status=1)


def stored_in_job(app, name):
    job, api = f"/v1/job/{app.name}-{name}", app.site.api
    allocs = [
        api.get(f"/v1/allocation/{alloc['ID']}")
        for alloc in api.get("/v1/allocations")
        if alloc["JobID"] == f"{app.name}-{name}"
    ]
    return json.dumps(
        [api.get(f"{job}/versions"), api.get(f"{job}/submission", version="0"), allocs]
    )


@pytest.mark.rotating(5)
def test_values_from_outside_the_file_reach_only_the_container(app):
    awkward = 'hunter1 "${NOMAD_JOB_ID}" $${x} {{y}} \\ é\n$'
    check = {"test": 'test "$$FROM_SHELL" = ${FROM_SHELL}', "interval": "1s", "retries": 10}
    a = service(
        environment=["URL=db://${PASSWORD}", "FROM_SHELL", "PLAIN=visible"],
        command=["sh", "-c", 'echo "$$0" > /argument; exec sleep 3600', "${PASSWORD}"],
        healthcheck=check,
    )
    app.define({"a": a, "b": service(env_file="b.env")})
    app.write(".env", f"PASSWORD='{awkward}'")
    app.write("b.env", "KEY=hunter2")
    printed = app.cli("up", FROM_SHELL="hunter3")
    assert app.sh("a", 'echo "$URL"; cat /argument') == f"db://{awkward}\n{awkward}"
    unchanged = app.allocations("a")
    app.write("b.env", "KEY=hunter4")
    printed += app.cli("up", FROM_SHELL="hunter3")
    assert "value of KEY: changed" in printed
    assert (app.allocations("a"), app.sh("b", "echo $KEY")) == (unchanged, "hunter4")
    printed += app.cli("stack", "rollback", app.name)
    assert "hunter2" in app.cli("stack", "run", app.name, "b", "env")
    assert "KEY: hunter2" in app.cli("export", "compose", f"{app.name}-b")
    assert "visible" in stored_in_job(app, "a")
    assert "hunter" not in printed + stored_in_job(app, "a") + stored_in_job(app, "b")


@pytest.mark.long
def test_plain_values_cause_no_restart_and_move_at_the_next_update(app):
    rules = 'namespace "default" {\npolicy = "write"\nvariables {\npath "*" { capabilities = ["read"] }\n}\n}'
    app.site.api.put("/v1/acl/policy/reader", {"Name": "reader", "Rules": rules})
    token = app.site.api.put("/v1/acl/token", {"Type": "client", "Policies": ["reader"]})[
        "SecretID"
    ]
    app.define({"a": service(environment=["KEY"])})
    app.write(".env", "KEY=hunter1")
    assert "cannot read and write" in app.cli("up", NOMAD_TOKEN=token)
    running = app.allocations("a")
    assert "would restart the service" in app.cli("up")
    assert app.allocations("a") == running
    assert "hunter1" in stored_in_job(app, "a")
    app.write(".env", "KEY=hunter2")
    assert "instead of a variable" not in app.cli("up") + app.cli("up", NOMAD_TOKEN=token)
    assert app.sh("a", "echo $KEY") == "hunter2"
    assert "hunter2" not in stored_in_job(app, "a")


@pytest.mark.long
def test_a_migration_finishes_even_if_its_up_is_killed(app):
    script = "echo begin$V >> /data/log; until [ $V != 2 -o -e /data/go ]; do sleep 1; done; echo end$V >> /data/log"
    services = {
        "migrate": service(
            "data:/data", command=["sh", "-c", script], restart="no", healthcheck={}
        ),
        "a": service(
            "data:/data", depends_on={"migrate": {"condition": "service_completed_successfully"}}
        ),
    }
    app.define(services, volumes={"data": {}})
    app.cli("up", V="1")
    with app.started("up", V="2") as first:
        wait(lambda: "begin2" in app.sh("a", "cat /data/log"), "the migration")
        with app.started("up", V="3") as second:
            assert any("is locked by" in line for line in second.stdout)
            first.kill()
            assert any("is still running" in line for line in second.stdout)
            app.sh("a", "touch /data/go")
            assert second.wait(300) == 0
    assert app.sh("a", "xargs < /data/log") == "begin1 end1 begin2 end2 begin3 end3"


@pytest.mark.long
def test_renames_and_down_wait_for_each_service_to_exit(app):
    def slow(name, exit_s, **fields):
        script = f"trap 'sleep {exit_s}; echo -{name} >> /data/log; exit' TERM; echo +{name} >> /data/log; while sleep 1; do :; done"
        return service("data:/data", command=["sh", "-c", script], stop_grace_period="2m", **fields)

    app.define({"old": slow("old", 35)}, volumes={"data": {}})
    app.cli("up")
    app.define(
        {"db": slow("db", 0), "worker": slow("worker", 5, depends_on=["db"])}, volumes={"data": {}}
    )
    app.cli("up", "-prune")
    app.cli("down")
    app.cli("up", "db")
    assert app.sh("db", "xargs < /data/log") == "+old -old +db +worker -worker -db +db"
    app.cli("down", "-v")
    assert app.volumes() == []


@pytest.mark.rotating(5)
def test_a_mounted_file_follows_local_edits_until_the_service_writes_to_it(app):
    app.define({"a": service("./app.conf:/app.conf", user="7")})
    for content in ("one", "two"):
        app.write("app.conf", content)
        app.cli("up")
        assert (app.sh("a", "cat /app.conf"), app.volumes()) == (content, [])
    app.sh("a", "printf + >> /app.conf")
    app.cli("stack", "rollback", app.name)
    app.sh("a", "test -w /app.conf")
    assert "-reseed would delete" in app.cli("up", "-reseed", "./app.conf", status=1)
    assert "/app.conf is kept" in app.cli("down", "-v")
    assert "-reseed would delete" in app.cli("up", "-reseed", "./app.conf", status=1)
    assert "from the service's current copy" in app.cli("up")
    app.sh("a", "printf + >> /app.conf")
    app.cli("down", "-v")
    (app.directory / "app.conf").unlink()
    app.cli("up")
    assert app.sh("a", "cat /app.conf") == "two++"
    app.write("app.conf", "three")
    assert "-keep-volume ./app.conf" in app.cli("up", status=1)
    assert "the local file's owner and mode" in app.cli("up", "-reseed", "./app.conf")
    assert (app.sh("a", "cat /app.conf"), len(app.volumes())) == ("three", 2)


@pytest.mark.long
def test_the_commands_that_up_prints_keep_a_file_that_is_too_large_to_move(app):
    app.define({"a": service("./app.conf:/f")})
    app.write("app.conf", "0")
    app.cli("up")
    app.sh("a", "busybox seq 900000 >> /f")
    digest = app.sh("a", "busybox md5sum /f")
    assert "-reseed would delete" in app.cli("up", "-reseed", "./app.conf", status=1)
    printed = " ".join(app.cli("up").split())
    copy, flags = re.search(r"`nomadpy (cp .*?)`, and add `(.*?)`", printed).groups()
    app.cli(*shlex.split(copy))
    app.cli("up", *shlex.split(flags))
    assert (app.sh("a", "busybox md5sum /f"), len(app.volumes())) == (digest, 1)
    assert "cannot move" not in app.cli("up")


@pytest.mark.long
def test_a_file_moves_to_its_volume_with_what_the_service_writes_as_it_exits(app):
    script = "printf + >> /f; trap 'printf . >> /f; exit' TERM; sleep 3600 & wait"
    app.define({"a": service("./app.conf:/f", command=["sh", "-c", script])})
    app.write("app.conf", "0")
    app.cli("up")
    assert "/f: removed" not in app.cli("stack", "redeploy", app.name)
    assert (app.sh("a", "cat /f"), len(app.volumes())) == ("0+.+", 1)


@pytest.mark.long
def test_a_written_file_survives_a_move_whose_update_is_rolled_back(app):
    def deploy(status=0, **fields):
        app.define({"a": service("./app.conf:/f", **fields)})
        app.cli("up", status=status)
        wait(lambda: app.allocations("a"), "a running instance", seconds=60)
        return app.sh("a", "printf + >> /f; cat /f")

    app.write("app.conf", "0")
    assert [deploy(), deploy(1, command=["/missing"], init=False), deploy()] == [
        "0+",
        "0++",
        "0+++",
    ]


@pytest.mark.long
def test_a_hook_fills_an_inherited_volume_and_data_in_the_layer_is_named(app):
    script = "echo ${WORD} > /own/row; mkdir /app; touch /app/main.db"
    owner = service(
        "/own", post_start=[{"command": ["sh", "-c", script]}], pre_stop=[{"command": "false"}]
    )
    app.define({"a": owner, "b": service(volumes_from=["a:ro"])})
    app.cli("up", WORD="hunter2")
    assert app.sh("b", "cat /own/row; ! touch /own/row 2>/dev/null") == "hunter2"
    assert "hunter2" not in app.cli("job", "inspect", f"{app.name}-a")
    wait(lambda: '"a-app:/app"' in app.cli("stack", "services", app.name), "the advice")
    assert app.cli("up", WORD="hunter2").count("seems to keep data") == 1
    [alloc] = app.allocations("a")
    app.define({"a": service("/own", post_start=[{"command": "false"}])})
    assert "wrote to /app, which is not in a volume" in app.cli("up", "-prune", status=1)
    assert app.allocations("a") == [alloc]
    output = app.cli("up", "-prune", "-allow-data-loss", status=1)
    assert "post_start command 1 exited with code 1" in output
    assert "pre_stop command 1 exited with code 1" in app.cli("alloc", "status", alloc)


@pytest.mark.long
def test_the_data_in_a_rescheduled_container_is_set_aside(app):
    app.define({"a": service()})
    app.cli("up")
    app.sh("a", "mkdir /app; echo order > /app/main.db")
    wait(lambda: '"a-app:/app"' in app.cli("stack", "services", app.name), "the advice")
    [alloc] = app.allocations("a")
    refusal = app.cli(
        "backup", "restore", "-yes", "-to", "2020-01-01T00:00:00Z", app.name, status=1
    )
    assert "wrote to /app, which is not in a volume" in refusal
    app.cli("alloc", "stop", "-detach", alloc)
    wait(lambda: "container/" in app.cli("volume", "copy", "list"), "the copy")
    [path] = re.findall(r"\s(/\S+)", app.cli("volume", "copy", "list").partition("container/")[2])[
        :1
    ]
    with tarfile.open(f"{path}/files.tar") as archive:
        assert archive.extractfile("app/main.db").read() == b"order\n"
        assert "bin/sh" not in archive.getnames()


@pytest.mark.rotating(5)
def test_dockers_resolver_answers_and_only_a_team_cannot_ping(app):
    listen = {"network_mode": "bridge", "command": "busybox nc -ll -p 53 -e true"}
    app.define(
        {"a": service(**listen), "my_db": service(**listen), "host": service(network_mode="host")}
    )
    app.cli("up")
    assert "Name:" in app.sh("a", "busybox nslookup -type=a my_db. 127.0.0.11")
    app.sh("a", "busybox ping -c1 my_db")
    denied = "! busybox ping -c1 127.0.0.1"
    assert "permission denied" in app.sh("host", denied)
    app.cli("namespace", "apply", "-team", "team")
    app.cli("up", "a", NOMAD_NAMESPACE="team")
    assert "permission denied" in app.cli(
        "stack", "exec", "-t=false", app.name, "a", "sh", "-c", denied, NOMAD_NAMESPACE="team"
    )
    app.cli("down", NOMAD_NAMESPACE="team")
