"""Plans, drift, saved plans, promotion and the built-in roles. A real agent stores the jobs, but has no Docker to run them."""

import contextlib
import json
import random
import re
import subprocess

import pytest

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.roles import ROLE_POLICIES, ensure_policy
from nomadpy.api_client.views import view
from nomadpy.importers.target import ImageSource
from nomadpy.local.images import StoredImage
from nomadpy.models.job_owner import DATABASE_META
from nomadpy.models.jobs.job import Job
from nomadpy.models.stacks.secret_references import reference_to
from nomadpy.postgres import members
from nomadpy.sdk.testing import dev_agent
from nomadpy.stacks.building.data_images import DataImages
from nomadpy.stacks.building.known_images import build_fingerprints
from nomadpy.stacks.building.project import plan_project
from nomadpy.stacks.building.sources import Sources
from nomadpy.stacks.planning.report import code_block
from nomadpy.stacks.release import Deployer
from nomadpy.stacks.release_files import uploaded_files, with_revealed_values
from nomadpy.stacks.releases import submission
from tests.support.checkouts import CONFIG, Checkout
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]
SERVICE = {"pull_policy": "missing"}
SECRETS = {"secrets": {"key": {"environment": "KEY"}}}
WITH_SECRETS = SERVICE | {"environment": ["URL=db://${PASSWORD}"], "secrets": ["key"]}


@pytest.fixture(scope="module")
def api():
    with dev_agent(CONFIG) as agent, contextlib.closing(Client(agent.settings)) as client:
        yield client


@pytest.fixture(scope="module")
def tokens(api):
    def create(role):
        body = {"Name": role, "Type": "client", "Policies": [ensure_policy(api, role, "default")]}
        return api.put("/v1/acl/token", body)["SecretID"]

    return {role: create(role) for role in ROLE_POLICIES}


class Project(Checkout):
    def define(self, sections=None, **services):
        super().define(sections, **{name: SERVICE | fields for name, fields in services.items()})

    def by(self, role, command, *words, status=0):
        return self.cli(*command.split(), f"-token={self.tokens[role]}", *words, status=status)

    def client(self, role):
        return contextlib.closing(Client(self.api.settings._replace(token=self.tokens[role])))

    def plan(self, *words, status):
        printed = self.by("planner", "stack plan", "-json", *words, status=status)
        return json.JSONDecoder().raw_decode(printed)[0]

    def store(self, *pairs):
        self.cli("stack", "env", "set", self.name, *pairs)

    def release(self, *words):
        """Deploy services without instances, and wait for the release to pass."""
        self.up(*words)
        wait(lambda: self.api.get("/v1/releases", {"stack": self.name})[0]["Phase"] == "done")

    def history(self, *words):
        return json.loads(self.cli("stack", "history", "-json", *words))

    def job(self, service="a"):
        return self.api.get(f"/v1/job/{self.name}-{service}")

    def contents(self):
        """Everything that a command could have written."""
        jobs = [(job["ID"], job["JobModifyIndex"]) for job in self.api.get("/v1/jobs")]
        variables = [(row["Path"], row["ModifyIndex"]) for row in self.api.get("/v1/vars")]
        releases = [row["ID"] for row in self.api.get("/v1/releases")]
        return jobs, variables, releases, self.api.get("/v1/images"), self.api.get("/v1/namespaces")


@pytest.fixture
def app(api, tokens, tmp_path, capsys, monkeypatch):
    monkeypatch.setenv("NOMAD_ADDR", api.settings.address)
    monkeypatch.setenv("NOMAD_TOKEN", tokens["deployer"])
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/none")
    project = Project(api, tmp_path / re.sub(r"[^a-z0-9]", "", tmp_path.name)[4:], capsys)
    project.tokens = tokens
    return project


def actions(report):
    return {row["Service"]: row["Action"] for row in report["Services"]}


def test_a_planner_sees_changed_secrets_without_reading_them(app):
    app.define(SECRETS, a=WITH_SECRETS, b={})
    app.store("PASSWORD=hunter1", "KEY=hunter2")
    assert actions(app.plan(status=2)) == {"a": "create", "b": "create"}
    app.up()
    assert not app.plan(status=0)["Differs"]
    app.store("PASSWORD=hunter3")
    report = app.plan(status=2)
    assert actions(report) == {"a": "update", "b": "unchanged"}
    assert report["Services"][0]["Details"] == ["value of URL: changed"]
    app.store("PASSWORD=hunter1", "KEY=hunter4")
    before = app.contents()
    assert "secret /run/secrets/key: changed" in app.by(
        "planner", "stack plan", "-markdown", status=2
    )
    app.by("planner", "up", "-detach", status=1)
    assert app.contents() == before


def test_a_plan_builds_and_uploads_nothing_even_if_its_token_could(app):
    app.define(a={"build": ".", "volumes": ["./site:/site:ro"]})
    for number in range(120):
        app.write(f"site/{number}", "page")
    before = app.contents()
    assert "a: create" in app.cli("stack", "plan", status=2)
    assert "dry run" in app.cli("up", "-dry-run")
    assert "Add -build" in app.cli("stack", "plan", "-out=plan.json", status=1)
    assert app.contents() == before


def test_a_plan_hides_the_secrets_in_a_job_file_from_its_own_deployer(app):
    job = 'job "%s" {\n meta { token = "hunter%d" }\n task "t" {\n driver = "docker"\n config { image = "app" }\n}\n}'
    app.write("app.nomad.hcl", job % (app.name, 1))
    app.up()
    app.write("app.nomad.hcl", job % (app.name, 2))
    assert "Meta[token]" in app.cli("stack", "plan", status=2)


def test_missing_secrets_are_reported_before_any_build(app):
    app.define({"secrets": {"key": {"external": True}}}, a={"build": ".", "secrets": ["key"]})
    for role, command in (("deployer", "up"), ("planner", "stack plan")):
        printed = app.by(role, command, status=1)
        assert "key=@FILE" in printed
        assert "Building" not in printed
    app.define(a={"environment": ["A=${NEVER_SET}", "B=${OPTIONAL:-x}"]})
    assert app.plan(status=2)["UnsetVariables"] == ["NEVER_SET"]


def test_drift_names_its_author_and_reconcile_undoes_it(app):
    services = {"a": {"deploy": {"replicas": 2}}, "b": {}, "c": {}, "d": {}}
    app.define(**services, gone={})
    app.up()
    app.define(**services)
    for deployment in app.api.get("/v1/deployments"):
        if deployment["JobID"] == f"{app.name}-a":
            app.api.put(f"/v1/deployment/fail/{deployment['ID']}", {})
    app.by("on-call", "stack scale", "-detach", app.name, "a=0")
    assert f"is deployed, but {app.name}-a is scaled to 0 of 2" in app.up()
    app.by("ci", "job stop", "-detach", f"{app.name}-b")
    edited = app.job("c")
    edited["TaskGroups"][0]["Tasks"][0]["Env"] = {"DEBUG": "hunter1"}
    with app.client("deployer") as client:
        client.put("/v1/jobs", {"Job": edited})
        client.delete(f"/v1/job/{app.name}-d", {"purge": True})
    report = app.plan(status=2)
    drift = {
        row["JobID"][-1]: (row["Kind"], row["Author"], row["IsKept"]) for row in report["Drift"]
    }
    assert "on-call" in drift["a"][1]
    assert drift == {
        "a": ("scaled", drift["a"][1], True),
        "b": ("stopped", "ci", False),
        "c": ("edited", "deployer", False),
        "d": ("removed", "", False),
    }
    assert report["Orphans"] == [f"{app.name}-gone"]
    assert actions(app.plan("-reconcile", status=2))["gone"] == "remove"
    app.up("-reconcile")
    assert app.job()["TaskGroups"][0]["Count"] == 2
    app.plan(status=0)
    app.define(**services | {"a": {"deploy": {"replicas": 3}}, "c": {"user": "1"}})
    assert app.plan(status=2)["Drift"] == []


def test_reconcile_keeps_an_autoscaled_count(app):
    scaling = "scaling {\n min = 1\n max = 5\n}"
    task = 'task "t" {\n driver = "docker"\n config { image = "app" }\n}'
    app.write(
        "a.nomad.hcl",
        f'job "{app.name}-a" {{\n group "g" {{\n count = 1\n update {{ max_parallel = 0 }}\n{scaling}\n{task}\n}}\n}}',
    )
    app.up()
    app.api.put(f"/v1/job/{app.name}-a/scale", {"Count": 3, "Target": {"Group": "g"}})
    app.plan("-reconcile", status=0)
    app.up("-reconcile")
    assert app.job()["TaskGroups"][0]["Count"] == 3


@pytest.mark.parametrize("change", ["nothing", "job", "variable", "file", "shell"])
def test_a_saved_plan_is_applied_exactly_or_not_at_all(app, change, monkeypatch):
    service = WITH_SECRETS | {"command": "serve ${LOCAL}"}
    monkeypatch.setenv("LOCAL", "hunter0")
    app.define(SECRETS, a=service, b={}, gone={})
    app.store("PASSWORD=hunter1", "KEY=hunter2")
    app.up()
    app.define(SECRETS, a=service, b={})
    app.store("PASSWORD=hunter3")
    app.cli("stack", "plan", "-build", "-prune", "-out=plan.json", status=2)
    assert "hunter" not in (app.directory / "plan.json").read_text()
    expected = "no longer the one that was planned"
    if change == "nothing":
        app.by("ci", "stack apply", "-detach", "plan.json")
        assert app.env() == {"URL": "db://hunter3"}
        assert "submitted release 2" in app.cli("stack", "apply", "plan.json", status=1)
        return
    if change == "job":
        app.by("ci", "job stop", "-detach", f"{app.name}-b")
        expected = f'ci stopped job "{app.name}-b"'
    elif change == "variable":
        app.store("KEY=hunter4")
        expected = f'~env-{app.name}" has changed'
    elif change == "file":
        app.define(SECRETS, a=service, b={"user": "1"})
    else:
        monkeypatch.setenv("LOCAL", "hunter5")
    before = app.contents()
    assert expected in app.cli("stack", "apply", "-detach", "plan.json", status=1)
    assert app.contents() == before


@pytest.mark.parametrize("text", ["", "[]", '{"Format": 2}', "[" * 100_000])
def test_a_damaged_plan_is_rejected(app, text):
    app.write("plan.json", text)
    assert "not a saved plan" in app.cli("stack", "apply", "plan.json", status=1)


def test_the_servers_reject_a_change_that_follows_the_last_check(app, monkeypatch):
    app.define(a={})
    app.up()
    app.define(a={"user": "1"})
    with app.client("deployer") as client:
        plan = plan_project(client, Sources(paths=[str(app.directory / "compose.yaml")]))
        submit = submission.submit

        def stop_and_submit(*arguments):
            app.api.delete(f"/v1/job/{app.name}-a")
            return submit(*arguments)

        monkeypatch.setattr(submission, "submit", stop_and_submit)
        with pytest.raises(CliError, match="has changed since this plan"):
            Deployer(client, plan.expecting(plan.revision)).submit()
    assert app.job()["TaskGroups"][0]["Tasks"][0]["User"] == ""


def test_ci_deploys_stored_secrets_that_it_cannot_read(app):
    app.define(SECRETS, a=WITH_SECRETS)
    app.store('PASSWORD=hunter"1 \\', "KEY=hunter2")
    app.by("ci", "up", "-detach")
    assert app.env() == {"URL": 'db://hunter"1 \\'}
    assert "a: unchanged" in app.by("ci", "up", "-detach")
    assert "a: unchanged" in app.cli("stack", "redeploy", "-detach", app.name)
    assert "pending" not in app.cli("stack", "env", "list", app.name)
    paths = [row["Path"] for row in app.api.get("/v1/vars") if app.name in row["Path"]]
    for role in ("ci", "planner", "on-call"):
        with app.client(role) as client:
            for path in paths:
                with contextlib.suppress(ApiError):
                    assert "hunter" not in json.dumps(client.get(f"/v1/var/{path}"))
                assert "hunter" not in json.dumps(
                    client.put("/v1/stacks/secrets/match", {"Path": path})
                )


def test_a_reference_is_not_stored_where_its_token_could_read_it(app):
    app.store("PASSWORD=hunter1")
    items = {"copy": reference_to(f"nomad/jobs/~env-{app.name}", "PASSWORD", "x")}
    with app.client("ci") as client:
        for path, code in ((f"~stack-{app.name}/~{'0' * 12}", 403), ("plain", 400)):
            with pytest.raises(ApiError) as raised:
                client.put(
                    "/v1/stacks/secrets/store", {"Path": f"nomad/jobs/{path}", "Items": items}
                )
            assert raised.value.code == code


@pytest.mark.parametrize(
    "service",
    [
        {"image": "app:${VALUE}"},
        {"command": "run ${WORDS}"},
        {"build": {"context": ".", "args": ["VALUE"]}},
    ],
)
def test_ci_stops_if_it_needs_a_stored_value_itself(app, service):
    app.define(a=service)
    app.store("VALUE=hunter1", "WORDS=hunter two")
    assert "cannot read" in app.by("ci", "up", "-detach", status=1)
    assert not [job for job in app.api.get("/v1/jobs") if app.name in job["ID"]]


def test_ci_does_not_blank_a_value_that_only_a_laptop_has(app):
    app.define(a={"environment": ["URL=db://${PASSWORD}"]})
    app.write(".env", "PASSWORD=hunter1")
    app.up()
    (app.directory / ".env").unlink()
    for words in ((), ("-keep-missing",)):
        assert "the variable PASSWORD" in app.by("ci", "up", "-detach", *words, status=1)


def test_a_build_keeps_its_fingerprint_until_its_committed_inputs_change(tmp_path):
    def git(*words):
        identity = ["-c", "user.name=test", "-c", "user.email=test@example.org"]
        subprocess.run(["git", *identity, *words], cwd=tmp_path, check=True, capture_output=True)

    def fingerprint(*flags):
        source = ImageSource("web", "web", (*flags, "--", str(tmp_path / "web")))
        return build_fingerprints([source]).get("web")

    def commit(name):
        (tmp_path / name).write_text(name)
        git("add", ".")
        git("commit", "-m", name)

    (tmp_path / "web").mkdir()
    git("init")
    assert fingerprint() is None
    commit("web/Dockerfile")
    first = fingerprint()
    commit("README")
    assert first == fingerprint() != fingerprint("--build-arg=A=1")
    (tmp_path / "web/new").touch()
    assert fingerprint() is None
    commit("web/new")
    assert fingerprint() not in (None, first)
    (tmp_path / ".gitignore").write_text("dist\n")
    (tmp_path / "web/dist").mkdir()
    (tmp_path / "web/dist/app.js").touch()
    assert fingerprint() is None
    for rules, is_known in (("other", False), ("dist", True), ("dist\n!dist/app.js", False)):
        (tmp_path / "web/.dockerignore").write_text(rules)
        git("add", ".")
        git("commit", "-m", "Change the rules")
        assert (fingerprint() is not None) == is_known, rules


def test_markdown_keeps_user_text_inside_its_code_block():
    assert code_block(["```", "@team"]) == "````text\n```\n@team\n````"


def test_the_web_ui_deploys_only_the_plan_that_was_confirmed(app):
    path = f"/ui/api/stack-compose/{app.name}"
    form = {"Compose": '{"services": {"a": {"image": "app", "restart": "always"}}}'}
    query = {"namespace": "default"}

    def seals():
        return app.api.put(path, form | {"DryRun": True}, query)["Seals"]

    assert app.api.put(path, form | {"Seals": seals()}, query)["Changed"]
    with pytest.raises(ApiError, match="already exists"):
        seals()
    form["PreviousCompose"] = form["Compose"]
    confirmed = seals()
    app.api.delete(f"/v1/job/{app.name}-a")
    with pytest.raises(ApiError, match="has changed since this plan"):
        app.api.put(path, form | {"Seals": confirmed}, query)
    assert app.job()["Stop"]


IDLE = {"deploy": {"replicas": 0}}


def test_a_viewer_sees_the_release_that_on_call_returns_to(app):
    for password in ("hunter1", "hunter2"):
        app.define(a=IDLE | {"environment": [f"PASSWORD={password}"]})
        app.release()
    viewer = f"-token={app.tokens['viewer']}"
    assert app.history(viewer, app.name) == app.history(app.name)
    app.by("viewer", "stack rollback", "-detach", app.name, status=1)
    app.by("planner", "stack rollback", "-detach", app.name, status=1)
    app.by("on-call", "up", "-detach", status=1)
    assert "a: update" in app.by("on-call", "stack rollback", "-detach", app.name)
    assert app.env() == {"PASSWORD": "hunter1"}
    newest = app.history(viewer, app.name)[0]
    assert newest["Description"] == "rollback to 1"
    assert "on-call" in newest["Author"]
    assert re.search(rf"{app.name}-a +3 ", app.by("viewer", "stack history", app.name))
    with app.client("on-call") as client, pytest.raises(ApiError, match="not part of release 1"):
        body = {"Stack": app.name, "RollbackTo": 1, "Versions": {f"{app.name}-a": 1}}
        client.put("/v1/releases/rollback", body)


def push(app, seed):
    """Store an image whose layer takes several chunks, and return its reference."""
    layer = random.Random(seed).randbytes(5 << 19)
    return DataImages(app.api, "default").upload_layer("app", "app", lambda file: file.write(layer))


def test_a_promotion_has_the_same_image_and_the_values_of_another_cluster(
    app, monkeypatch, tmp_path
):
    monkeypatch.setenv("NOMADPY_CONFIG_DIR", str(tmp_path / "config"))
    image = push(app, 1)
    app.define(SECRETS, a=IDLE | WITH_SECRETS | {"image": image})
    app.store("PASSWORD=hunter-staging", "KEY=hunter-staging")
    app.release()
    app.define(SECRETS, a=IDLE | WITH_SECRETS | {"image": push(app, 2)})
    app.release()
    (app.directory / "compose.yaml").unlink()
    with dev_agent(CONFIG) as agent, contextlib.closing(Client(agent.settings)) as production:
        connection = f"-address={agent.settings.address}", f"-token={agent.settings.token}"
        app.cli("context", "save", *connection, "production")
        promote = ("stack", "promote", "-detach", "-to-context=production", "-release=1", app.name)
        app.cli("stack", "env", "set", "-context=production", app.name, "KEY=hunter-live")
        assert "a value for PASSWORD, but the target has none" in app.cli(*promote, status=1)
        app.cli("stack", "env", "set", "-context=production", app.name, "PASSWORD=hunter-live")
        app.cli(*promote)
        job = with_revealed_values(production, production.get(f"/v1/job/{app.name}-a"))
        [task] = job["TaskGroups"][0]["Tasks"]
        assert (task["Config"]["image"], task["Env"]) == (image, {"URL": "db://hunter-live"})
        copy = StoredImage(production, "default", image)
        file = copy.open(copy.layers[0].digest)
        assert b"".join(iter(lambda: file.read(1 << 20), b"")) == random.Random(1).randbytes(
            5 << 19
        )
        [promoted] = production.get(f"/v1/stack/{app.name}")["Releases"]
    assert promoted["Description"].startswith(f"promoted from release 1 of default/{app.name}")
    assert app.history(app.name)[1]["Description"].endswith(
        f"promoted to release 1 of default/{app.name} on production"
    )


def test_a_promotion_leaves_secret_files_and_failed_releases_behind(app):
    service = IDLE | {"image": push(app, 3), "secrets": ["key"]}
    sections = {"secrets": {"key": {"file": "key"}}}
    app.define(sections, a=service)
    app.write("key", "hunter-staging")
    app.release()
    target = f"{app.name}x"
    promote = ("stack promote", "-detach", f"-to-stack={target}")
    assert "secret files of its own" in app.by("deployer", *promote, app.name, status=1)
    app.write("key", "hunter-live")
    app.by("ci", *promote, "-f=compose.yaml", app.name)
    job = view(Job, app.api.get(f"/v1/job/{target}-a"))
    assert list(uploaded_files(app.api, job).values()) == [b"hunter-live"]
    app.define(sections, a=service | {"deploy": {"replicas": 1}, "user": "1"})
    app.up()
    assert "release 2 of" in app.by("ci", *promote, "-f=compose.yaml", app.name, status=1)


def test_a_promotion_needs_a_digest_for_every_image(app):
    app.define(a=IDLE)
    app.release()
    assert "no digest for app" in app.cli("stack", "promote", "-to-stack=other", app.name, status=1)


def test_a_viewer_sees_the_status_of_a_database_but_not_its_files(app):
    def register(name, task):
        group = {"Name": "postgres", "Tasks": [{"Name": "postgres", **task}]}
        job = {"ID": name, "Meta": {DATABASE_META: f"{name}-1"}, "TaskGroups": [group]}
        app.api.put("/v1/jobs", {"Job": job})

    register("unplaced", {"Driver": "docker", "Config": {"image": "postgres"}})
    assert "unplaced.default.virtual.nomad" in app.by("viewer", "postgres status", "unplaced")
    files = [
        {
            "DestPath": "local/status.json",
            "EmbeddedTmpl": '{"state": "running", "role": "primary"}',
        },
        {"DestPath": "local/patroni.json", "EmbeddedTmpl": '"hunter1"'},
    ]
    config = {"command": "sleep", "args": ["600"]}
    register("member", {"Driver": "raw_exec", "Config": config, "Templates": files})
    with app.client("viewer") as viewer:
        primary = wait(lambda: members.primary_of(members.read(viewer, "member")))
        with pytest.raises(ApiError, match="Permission denied"):
            members.read_file(viewer, primary.alloc_id, "patroni.json")
    with app.client("planner") as planner, pytest.raises(ApiError, match="Permission denied"):
        members.read(planner, "member")
