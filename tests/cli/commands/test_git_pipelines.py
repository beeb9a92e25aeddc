"""The example pipelines of docs/guide/git.md, run as their runners would against a real agent and a mock issuer.

The agent has no Docker, so the service has no instances. tests/e2e/test_promotion.py promotes one that runs.
"""

import contextlib
import json
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from nomadpy.api_client.client import Client
from nomadpy.api_client.routes.lookups import find
from nomadpy.sdk.testing import dev_agent
from tests.support.checkouts import CONFIG
from tests.support.cli.faking import run
from tests.support.oidc_provider import Provider
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]
ROOT = Path(__file__).parents[3]
GUIDE = (ROOT / "docs/guide/git.md").read_text()
ACTION = yaml.safe_load((ROOT / ".github/actions/deploy/action.yml").read_text())
GITLAB_SUBJECTS = {
    "PLAN_CONTEXT": "*",
    "STAGING_CONTEXT": "ref_type:branch:ref:main",
    "PROMOTE_CONTEXT": "ref_type:tag:*",
    "PRODUCTION_CONTEXT": "ref_type:tag:*",
}


class Site:
    def __init__(self, api, provider, home, capsys):
        self.api, self.provider, self.home, self.capsys = api, provider, home, capsys
        self.checkout = home / "checkout"
        (self.checkout / "cluster").mkdir(parents=True)
        (home / "nomadpy").symlink_to(sys.prefix)
        self.run("git init -q")
        (self.checkout / "cluster/main.hcl").write_text(
            re.search(r"```hcl\n(.*?)```", GUIDE, re.S)[1]
        )

    def as_admin(self, *words):
        connection = f"-address={self.api.settings.address}", f"-token={self.api.settings.token}"
        status, out, err = run(self.capsys, *words[:2], *connection, *words[2:])
        assert status == 0, out + err
        return out.strip()

    def contexts(self, subject_of=lambda _name, subject: subject):
        """Run the guide's commands, and return the CI variables."""
        variables = {}
        for line, name in re.findall(r"^nomadpy (context share .*?)  # (\w+)$", GUIDE, re.M):
            words = shlex.split(line.replace("-issuer github", f"-issuer {self.provider.issuer}"))
            position = words.index("-subject") + 1
            words[position] = subject_of(name, words[position])
            variables[name] = self.as_admin(*words)
        return variables

    def commit(self, version):
        image = f"registry.example.org/shop@sha256:{str(version) * 64}"
        web = {"image": image, "restart": "always", "deploy": {"replicas": 0}}
        (self.checkout / "compose.yaml").write_text(
            json.dumps({"name": "shop", "services": {"web": web}})
        )
        self.run(
            f"git add . && git -c user.name=test -c user.email=test@example.org commit -qm v{version}"
        )
        return image

    def image(self, namespace):
        job = find(self.api, "/v1/job/shop-web", namespace)
        return job and job["TaskGroups"][0]["Tasks"][0]["Config"]["image"]

    def run(self, script, status=0, **variables):
        inherited = {
            name: value for name, value in os.environ.items() if not name.startswith("NOMAD")
        }
        done = subprocess.run(
            ["bash", "--noprofile", "--norc", "-eo", "pipefail", "-c", script],
            cwd=self.checkout,
            env=inherited | variables | {"DOCKER_HOST": f"unix://{self.home}/none"},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=300,
        )
        assert done.returncode == status, done.stdout
        assert "hunter" not in done.stdout
        return done.stdout

    def action(self, inputs, subject, number="", status=0):
        """Run the GitHub action, and return what it added to the job's summary."""
        defaults = {name: row.get("default") for name, row in ACTION["inputs"].items()}
        values = {f"inputs.{name}": value for name, value in (defaults | inputs).items()}
        values |= {
            "github.event.pull_request.number": number,
            "github.event.pull_request.state": "open",
        }
        step, summary = ACTION["runs"]["steps"][-1], self.home / "summary"
        summary.write_text("")
        variables = {name: values[text.strip("${} ")] for name, text in step["env"].items()}
        variables |= {"RUNNER_TEMP": str(self.home), "GITHUB_STEP_SUMMARY": str(summary)}
        self.run(step["run"], status, **variables, **self.provider.github_variables(subject))
        return summary.read_text()


@pytest.fixture
def site(tmp_path, capsys):
    provider = Provider()
    with (
        dev_agent(CONFIG) as agent,
        contextlib.closing(Client(agent.settings)) as api,
        provider.serving(),
    ):
        site = Site(api, provider, tmp_path, capsys)
        (tmp_path / "secrets").write_text("PAYMENT_KEY=hunter1")
        site.as_admin(
            "cluster", "apply", f"-secrets={tmp_path / 'secrets'}", str(site.checkout / "cluster")
        )
        yield site


def holds(condition, values):
    """Evaluate the comparisons, joined by &&, that the examples use."""

    def value_of(word):
        return word[1:-1] if word[0] in "'\"" else values.get(word.removeprefix("$"), "")

    def is_true(left, operator="!=", right="''"):
        return (value_of(left) == value_of(right)) == (operator == "==")

    return all(is_true(*part.split()) for part in condition.split("&&"))


def check_pipeline(site, pull_request, merge, tag):
    first = site.commit(1)
    assert "web: create" in pull_request()
    assert site.image("staging") is None
    merge()
    assert (site.image("staging"), site.image("production")) == (first, None)
    second = site.commit(2)
    assert "web: update" in pull_request()
    merge()
    wait(
        lambda: all(
            row["Phase"] == "done" for row in site.api.get("/v1/releases", {"namespace": "staging"})
        )
    )
    # The tag decides what is promoted, even though staging has moved on.
    site.run("git checkout -q HEAD~")
    tag()
    assert (site.image("staging"), site.image("production")) == (second, first)


def test_the_github_workflow_plans_deploys_and_promotes(site):
    workflow = yaml.safe_load((ROOT / "docs/examples/ci/github.yml").read_text())
    variables = {f"vars.{name}": value for name, value in site.contexts().items()}

    def trigger(event, ref_type, number=""):
        values = variables | {"github.event_name": event, "github.ref_type": ref_type}
        [job] = (job for job in workflow["jobs"].values() if holds(job["if"], values))
        scope = f"environment:{job['environment']}" if "environment" in job else event
        inputs = job["steps"][-1]["with"].items()
        inputs = {name: values.get(text.strip("${} "), text) for name, text in inputs}
        return site.action(inputs, f"repo:OWNER/REPO:{scope}", number)

    check_pipeline(
        site,
        lambda: trigger("pull_request", "branch", "7"),
        lambda: trigger("push", "branch"),
        lambda: trigger("push", "tag"),
    )
    production = {"context": variables["vars.PRODUCTION_CONTEXT"]}
    site.action(production, "repo:OWNER/REPO:pull_request", status=1)


def test_the_gitlab_pipeline_plans_deploys_and_promotes(site):
    pipeline = yaml.safe_load((ROOT / "docs/examples/ci/gitlab.yml").read_text())
    default, project = pipeline.pop("default"), "project_path:GROUP/PROJECT:"
    assert all(f"`{text}`" in GUIDE for text in (project, *GITLAB_SUBJECTS.values()))
    variables = site.contexts(lambda name, _: project + GITLAB_SUBJECTS[name])
    steps = [step for step in default["before_script"] if " install " not in step]
    steps.insert(1, f'ln -s {sys.prefix}/bin "$tools/bin"')

    def trigger(ref, **event):
        values = variables | event | {"CI_DEFAULT_BRANCH": "main"}
        [job] = (job for job in pipeline.values() if holds(job["rules"][0]["if"], values))
        values |= {name: values[text.removeprefix("$")] for name, text in job["variables"].items()}
        for name, row in default["id_tokens"].items():
            values[name] = site.provider.runner_token(f"{project}ref_type:{ref}", row["aud"])
        return site.run("\n".join([*steps, job["script"]]), **values)

    check_pipeline(
        site,
        lambda: trigger("branch:ref:feature", CI_PIPELINE_SOURCE="merge_request_event"),
        lambda: trigger("branch:ref:main", CI_COMMIT_BRANCH="main"),
        lambda: trigger("tag:ref:v1", CI_COMMIT_TAG="v1"),
    )


def test_the_action_plans_and_applies_the_directory(site):
    def share(role, subject):
        issuer = f"-issuer={site.provider.issuer}"
        return site.as_admin(
            "context", "share", f"-role={role}", issuer, f"-subject={subject}", role
        )

    pull_request, protected = (
        "repo:OWNER/infra:pull_request",
        "repo:OWNER/infra:environment:cluster",
    )
    plan = {
        "command": "cluster-plan",
        "context": share("cluster-planner", pull_request),
        "args": "cluster",
    }
    (site.checkout / "cluster/more.hcl").write_text('namespace "new" {}')
    assert '+ namespace "new": create' in site.action(plan, pull_request, "7")
    site.action(plan | {"command": "cluster-apply"}, pull_request, "7", status=1)
    admin = site.as_admin("context", "share", "-role=admin", "pipeline")
    apply = {"command": "cluster-apply", "context": admin, "secrets": "PAYMENT_KEY=hunter2"}
    site.action(plan | apply, protected)
    assert "no changes" in site.action(plan, pull_request, "7")
    stored = site.api.get("/v1/var/nomad/jobs/~env-shop", {"namespace": "production"})
    assert stored["Items"] == {"PAYMENT_KEY": "hunter2"}
    (site.checkout / "cluster/more.hcl").write_text('namespace "not valid" {}')
    assert "cannot be applied" in site.action(plan, pull_request, "7", status=1)
