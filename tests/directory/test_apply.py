"""Plans, interruptions, pruning and bad input, against a real agent that has no Docker."""

import contextlib
import itertools
import json

import pytest

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.routes.lookups import find
from nomadpy.directory.apply import FrontEnd, apply_directory
from nomadpy.directory.files import read_directory
from nomadpy.directory.plan import Clients, plan_directory

pytestmark = pytest.mark.real_time

TEAM = """
role "NAME" {
  policies = ["NAME"]
}
binding_rule "NAME" {
  auth_method = "NAME"
  bind_type   = "role"
  bind_name   = "NAME"
}
auth_method "NAME" {
  type          = "JWT"
  max_token_ttl = "1h"
  config {
    jwks_url = "https://ci.example.org/keys"
  }
}
policy "NAME" {
  rules = "node { policy = \\"read\\" }"
}
namespace "NAME" {
  quota = "NAME"
}
quota "NAME" {
  limit {
    region = "global"
  }
}
"""
JOB = """
job "NAME" {
  group "app" {
    count = 0
    task "app" {
      driver = "raw_exec"
      config {
        command = "/bin/sleep"
        args    = ["60"]
      }
      env {
        PASSWORD = "VALUE"
      }
    }
  }
}
"""
SERVICE = {"image": "app", "pull_policy": "missing", "restart": "always", "deploy": {"replicas": 0}}


def team(name):
    return TEAM.replace("NAME", name)


def last_write(api):
    """Return the index of the last change to anything that a directory can declare."""
    paths = (
        "namespaces quotas acl/policies acl/roles acl/auth-methods acl/binding-rules vars".split()
    )
    indexes = [api.get_indexed(f"/v1/{path}", {"namespace": "*"})[1] for path in paths]
    jobs = [job["JobModifyIndex"] for job in api.get("/v1/jobs", {"namespace": "*"})]
    records = [row["ModifyIndex"] for row in api.put("/v1/cluster/plan", {})["Records"]]
    return max(*indexes, *jobs, *records)


def test_objects_are_applied_in_dependency_order_and_a_second_run_writes_nothing(
    api, repository, planner
):
    repository.declare(team(repository.name))
    before = last_write(api)
    assert set(repository.actions(planner, status=2).values()) == {"create"}
    assert "management token" in repository.apply(planner, status=1)
    assert last_write(api) == before
    assert "Applied 6 changes" in repository.apply()
    before = last_write(api)
    assert "no changes" in repository.apply("-prune")
    assert repository.plan(planner, status=0) == {}
    assert last_write(api) == before


def test_an_interruption_at_any_write_is_finished_by_the_next_run(api, repository, monkeypatch):
    """The process is lost right after a write, so it cannot clean up. Everything that it created can still be pruned."""
    send = Client.raw

    class Killed(BaseException):
        pass

    for limit in itertools.count(1):
        writes = []

        def raw(self, method, path, limit=limit, writes=writes, **options):
            response = send(self, method, path, **options)
            writes += [path] if method != "GET" and path != "/v1/cluster/plan" else []
            if len(writes) == limit:
                raise Killed
            return response

        repository.declare(team(repository.name))
        with monkeypatch.context() as patch, Clients(api) as clients:
            plan = plan_directory(clients, read_directory(str(repository.path), pytest.fail), {})
            patch.setattr(Client, "raw", raw)
            with contextlib.suppress(Killed):
                apply_directory(clients, plan, FrontEnd(None, None))
        repository.apply()
        rules = [
            row for row in api.get("/v1/acl/binding-rules") if row["AuthMethod"] == repository.name
        ]
        assert len(rules) == 1
        repository.declare("")
        assert "Applied 6 changes" in repository.apply("-prune")
        if len(writes) < limit:
            break
    assert limit > 12


def test_a_write_applies_only_to_the_version_that_was_planned(api, repository):
    name = repository.name
    repository.declare(f'namespace "{name}" {{\n description = "ours"\n}}')
    with Clients(api) as clients:
        plan = plan_directory(clients, read_directory(str(repository.path), pytest.fail), {})
        api.put("/v1/namespace", {"Name": name, "Description": "theirs"})
        with pytest.raises(CliError, match="it was created after you read it"):
            apply_directory(clients, plan, FrontEnd(None, None))
    assert api.get(f"/v1/namespace/{name}")["Description"] == "theirs"
    repository.declare("")
    assert repository.plan("-prune", status=0) == {}


def test_a_saved_plan_is_applied_exactly_or_not_at_all(api, repository, planner, tmp_path):
    name, saved = repository.name, tmp_path / "plan.json"
    api.put("/v1/namespace", {"Name": name})
    text = f'namespace "{name}" {{\n description = "new"\n}}\npolicy "{name}" {{\n rules = "node {{ policy = \\"read\\" }}"\n}}'
    repository.declare(text)
    repository.plan(planner, f"-out={saved}", status=2)
    repository.declare(text.replace("read", "write"))
    assert f'out of date for policy "{name}"' in repository.apply(f"-plan={saved}", status=1)
    repository.declare(text)
    api.put("/v1/namespace", {"Name": name})
    assert f'out of date for namespace "{name}"' in repository.apply(f"-plan={saved}", status=1)
    assert find(api, f"/v1/acl/policy/{name}") is None
    repository.plan(planner, f"-out={saved}", status=2)
    repository.apply(f"-plan={saved}")
    repository.plan(status=0)


def test_pruning_is_on_request_and_covers_only_what_the_directory_created(api, repository):
    name = repository.name
    api.put("/v1/namespace", {"Name": f"{name}-adopted"})
    others = "".join(
        f'namespace "{name}-{kind}" {{}}\n' for kind in ("adopted", "recreated", "plain")
    )
    repository.declare(team(name) + others)
    repository.apply()
    api.delete(f"/v1/namespace/{name}-recreated")
    api.put("/v1/namespace", {"Name": f"{name}-recreated"})
    api.put("/v1/acl/role", {"Name": f"{name}-by-hand", "Policies": [{"Name": name}]})
    api.put("/v1/var/data", {"Items": {"a": "b"}}, {"namespace": name})
    repository.declare("")
    assert set(repository.actions(status=0).values()) == {"keep"}
    repository.apply()
    changes = repository.plan("-prune", status=2)
    assert {key: (row["Action"], *row["Notes"]) for key, row in changes.items()} == {
        f"binding_rule/{name}": ("delete",),
        f"auth_method/{name}": ("delete",),
        f"role/{name}": ("delete",),
        f"policy/{name}": ("keep", f'role "{name}-by-hand" uses it'),
        f"namespace/{name}": ("keep", "it has variables associated with it"),
        f"namespace/{name}-plain": ("delete",),
        f"quota/{name}": ("keep", f'namespace "{name}" uses it'),
    }
    repository.apply("-prune")
    remaining = {row["Name"] for row in api.get("/v1/namespaces") if row["Name"].startswith(name)}
    assert remaining == {name, f"{name}-adopted", f"{name}-recreated"}
    repository.plan("-prune", status=0)


def test_pruning_keeps_data_and_what_another_directory_declares(api, repository, tmp_path):
    name = repository.name
    shared = f'node_pool "{name}" {{}}\n'
    repository.declare(f'{shared}variable "{name}" {{\n items = {{ a = "b" }}\n}}')
    repository.apply()
    (tmp_path / "other").mkdir()
    (tmp_path / "other/main.hcl").write_text(f'directory "{name}-other" {{}}\n{shared}')
    repository.cli("cluster", "apply", str(tmp_path / "other"))
    repository.declare("")
    printed = repository.apply("-prune")
    assert f'the directory "{name}-other" declares it' in printed
    assert "pruning never deletes data" in printed
    assert find(api, f"/v1/var/{name}")
    assert find(api, f"/v1/node/pool/{name}")


def test_pruning_keeps_the_login_that_the_caller_may_have_used(api, repository):
    name = repository.name
    repository.declare(
        team(name).replace('"role"', '"management"').replace(f'bind_name   = "{name}"', "")
    )
    repository.apply()
    login = api.put("/v1/acl/token", {"Type": "management", "ExpirationTTL": "1h"})["SecretID"]
    repository.declare("")
    assert (
        repository.apply("-prune", f"-token={login}").count("your own login may depend on it") == 2
    )
    assert find(api, f"/v1/acl/auth-method/{name}")
    repository.apply("-prune")
    assert find(api, f"/v1/acl/auth-method/{name}") is None


def test_settings_that_require_each_other_are_set_and_pruned_together(api, repository):
    repository.declare('settings {\n "audit.rotate_max_files" = 9\n}')
    assert "requires audit.enabled" in repository.apply(status=1)
    repository.declare('settings {\n "audit.rotate_max_files" = 9\n "audit.enabled" = true\n}')
    repository.apply()
    repository.cli("cluster", "set", "audit.delivery_guarantee=best-effort")
    repository.declare("")
    assert "other settings require it" in repository.apply("-prune")
    assert sorted(api.get("/v1/cluster/settings")["Settings"]) == [
        "audit.delivery_guarantee",
        "audit.enabled",
    ]
    repository.cli("cluster", "unset", "audit.delivery_guarantee")
    repository.apply("-prune")
    assert api.get("/v1/cluster/settings")["Settings"] == {}


def test_secrets_are_needed_only_to_store_them_and_only_an_administrator_can_compare_them(
    api, repository, planner
):
    path = f"nomad/jobs/{repository.name}"
    repository.declare(f'variable "{path}" {{\n items = {{ KEY = "${{secret.KEY}}" }}\n}}')
    assert repository.plan(planner, status=2)[f"variable/default/{path}"]["MissingSecrets"] == [
        "KEY"
    ]
    assert "needs KEY" in repository.apply(repository.secrets(KEY=""), status=1)
    repository.apply(repository.secrets(KEY="hunter1"))
    repository.cli("var", "set", path, "OTHER=kept")
    assert "Not compared with the stored values: KEY" in repository.apply()
    for guess in ("hunter1", "hunter2"):
        repository.plan(planner, repository.secrets(KEY=guess), status=0)
    assert "items.KEY: <redacted> -> <new secret>" in repository.apply(
        repository.secrets(KEY="hunter2")
    )
    assert api.get(f"/v1/var/{path}")["Items"] == {"KEY": "hunter2", "OTHER": "kept"}


def test_jobs_follow_their_files(api, repository, planner, tmp_path):
    name = repository.name
    repository.declare(
        f'namespace "{name}" {{}}\njob "{name}" {{\n file = "app.nomad.hcl"\n namespace = "{name}"\n}}'
    )
    repository.write("app.nomad.hcl", JOB.replace("NAME", name).replace("VALUE", "hunter1"))
    repository.write("more/found.nomad.hcl", JOB.replace("NAME", f"{name}-found"))
    assert set(repository.actions(planner, status=2)) == {
        f"namespace/{name}",
        f"job/{name}/{name}",
        f"job/default/{name}-found",
    }
    repository.apply()
    repository.plan(planner, status=0)
    scope = {"namespace": name}
    job = api.get(f"/v1/job/{name}", scope)
    job["Priority"] = 60
    job["TaskGroups"][0]["Tasks"][0]["Env"]["PASSWORD"] = "hunter2"
    api.put("/v1/jobs", {"Job": job}, scope)
    api.delete(f"/v1/job/{name}-found")
    printed = repository.cli("cluster", "plan", "-markdown", str(repository.path), status=2)
    assert 'Priority: "60" -> "50"' in printed
    assert "Env[PASSWORD]: <redacted> -> <redacted>" in printed
    assert 'Stop: "true" -> "false"' in printed
    repository.apply()
    repository.plan(planner, status=0)

    assert "-sources includes it" in repository.cli("cluster", "export", str(tmp_path / "plain"))
    assert "delete" not in repository.cli("cluster", "plan", "-prune", str(tmp_path / "plain"))
    assert "hunter" not in "".join(file.read_text() for file in (tmp_path / "plain").rglob("*.*"))
    repository.cli("cluster", "export", "-sources", str(tmp_path / "full"))
    assert (tmp_path / f"full/jobs/{name}/{name}.nomad.hcl").read_text() == (
        repository.path / "app.nomad.hcl"
    ).read_text()
    repository.cli("cluster", "plan", str(tmp_path / "full"))

    for _ in range(2):
        repository.write("more/found.nomad.hcl", JOB.replace("NAME", f"{name}-found"))
        repository.apply()
        (repository.path / "more/found.nomad.hcl").unlink()
        repository.apply("-prune")
        assert api.get(f"/v1/job/{name}-found")["Stop"]


def test_a_second_run_does_not_hide_a_job_that_failed_to_deploy(repository):
    repository.declare("")
    too_large = JOB.replace("count = 0", "").replace(
        "env {", "resources {\n memory = 100000000\n}\nenv {"
    )
    deadline = 'update {\n min_healthy_time = "1ms"\n healthy_deadline = "10ms"\n progress_deadline = "20ms"\n}\ngroup "app"'
    repository.write(
        "app.nomad.hcl", too_large.replace("NAME", repository.name).replace('group "app"', deadline)
    )
    assert "did not deploy" in repository.apply(status=1)
    assert "has not succeeded" in repository.apply(status=1)
    repository.cli("job", "stop", "-purge", "-detach", repository.name)


def test_stacks_follow_their_files_and_variables(api, repository, planner, tmp_path):
    name = repository.name
    namespace = f'namespace "{name}" {{}}\n'
    stack = f'stack "shop" {{\n namespace = "{name}"\n files = ["shop/compose.yaml"]\n variables = {{ KEY = "${{secret.KEY}}" }}\n}}'
    stack = stack.replace("{ KEY", '{ TAG = "v1", KEY')
    web = SERVICE | {"image": "app:${TAG}", "environment": ["KEY=${KEY:?}"]}
    repository.declare(namespace + stack)
    repository.write("shop/compose.yaml", json.dumps({"services": {"web": web, "mailer": SERVICE}}))
    key = f"stack/{name}/shop"
    assert repository.actions(planner, status=2)[key] == "create"
    repository.apply(repository.secrets(KEY="hunter1"))
    before = last_write(api)
    repository.plan(planner, status=0)
    repository.apply(repository.secrets(KEY="hunter1"))
    assert last_write(api) == before

    repository.declare(namespace + stack.replace("v1", "v2"))
    assert "app:v2" in str(repository.plan(planner, status=2)[key]["Notes"])
    repository.declare(namespace + stack)

    assert "value of KEY: changed" in repository.apply(repository.secrets(KEY="hunter2"))
    repository.cli("job", "stop", "-detach", f"-namespace={name}", "shop-web")
    saved = tmp_path / "plan.json"
    assert "shop-web was stopped by" in str(
        repository.plan(planner, f"-out={saved}", status=2)[key]["Notes"]
    )
    repository.apply(f"-plan={saved}")
    repository.plan(planner, status=0)
    assert "Left out" not in repository.cli("cluster", "export", "-sources", str(tmp_path / "full"))
    assert (tmp_path / f"full/stacks/{name}/shop/compose.yaml").is_file()
    repository.cli("cluster", "plan", str(tmp_path / "full"))

    def running():
        return [job["ID"] for job in api.get("/v1/jobs", {"namespace": name}) if not job["Stop"]]

    repository.write("shop/compose.yaml", json.dumps({"services": {"web": web}}))
    assert "shop-mailer" in repository.apply()
    assert running() == ["shop-mailer", "shop-web"]
    repository.apply("-prune")
    assert running() == ["shop-web"]
    (repository.path / "shop/compose.yaml").unlink()
    repository.declare(namespace)
    repository.apply("-prune")
    assert running() == []
    assert find(api, "/v1/var/nomad/jobs/~env-shop", name)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('namespce "a" {}', 'Did you mean "namespace"'),
        ('namespace "a" {\n qouta = "b"\n}', 'unknown key "qouta"'),
        ("namespace {}", 'must have the form namespace "name"'),
        ('namespace "a" {}\nnamespace "a" {}', "already declared at"),
        ('directory "second" {}', "exactly one block"),
        ('namespace "a b" {}', "invalid name"),
        (
            'namespace "a" {\n quota = "none"\n}',
            'quota "none" is neither declared nor in the cluster',
        ),
        ('policy "a" {\n rules = "nod {}"\n}', "failed to parse rules"),
        ('alert_channel "a" {\n url = "https://example.org/hunter2"\n}', "url must be a reference"),
        ('settings {\n "acme.eab_hmac_key" = "hunter2"\n}', "is a secret"),
        ('settings {\n "audit.enabled" = false\n}', "audit.enabled must be true"),
        (
            'namespace "a" {\n description = "${secret.A}"\n}',
            "only a field that is stored as a secret",
        ),
        ('variable "a" {\n items = { a = "hunter${secret.A}" }\n}', "a whole value"),
        ('variable "nomad/a" {\n items = { a = "b" }\n}', "valid paths"),
        ('postgres "a" {\n members = 9\n}', "must be from 1 to 7"),
        ('stack "a" {\n files = ["none.yaml"]\n}', "is not a file"),
        ('job "a" {\n group "a" {}\n}', "must end in .nomad.hcl"),
    ],
)
def test_one_mistake_stops_the_whole_directory(api, repository, text, message):
    repository.declare(f'node_pool "never-created" {{}}\n{text}')
    printed = repository.apply(status=1)
    assert message in printed
    assert str(repository.path) in printed
    assert find(api, "/v1/node/pool/never-created") is None


def test_a_compose_project_that_no_stack_uses_is_an_error(repository):
    repository.declare("")
    repository.write("shop/compose.yaml", "services: {}")
    assert 'files = ["shop/compose.yaml"]' in repository.apply(status=1)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("hunter2", ":1: expected NAME=VALUE"),
        ('A="hunter2"', "remove the quotes"),
        ('{"A": hunter2}', "not valid JSON"),
    ],
)
def test_a_malformed_file_of_secrets_is_not_quoted(repository, tmp_path, text, message):
    repository.declare("")
    (tmp_path / "secrets").write_text(text)
    assert message in repository.apply(f"-secrets={tmp_path / 'secrets'}", status=1)
