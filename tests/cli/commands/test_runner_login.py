"""The GitHub action and the GitLab example log in with their runner's identity token, which a local issuer signs."""

import base64
import contextlib
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from nomadpy.api_client.client import Client
from nomadpy.sdk.testing import dev_agent
from tests.support.checkouts import CONFIG
from tests.support.cli.faking import run
from tests.support.oidc_provider import Provider

pytestmark = [pytest.mark.real_time, pytest.mark.slow]
ROOT = Path(__file__).parents[3]
PRODUCTION = "repo:acme/shop.v2:environment:production"
COMPOSE = '{"name": "shop", "services": {"a": {"image": "app", "deploy": {"replicas": 0}, "restart": "always"}}}'


@pytest.fixture(scope="module")
def api():
    with dev_agent(CONFIG) as agent, contextlib.closing(Client(agent.settings)) as client:
        yield client


@pytest.fixture(scope="module")
def provider():
    provider = Provider()
    with provider.serving():
        yield provider


@pytest.fixture
def share(api, capsys, tmp_path, monkeypatch):
    monkeypatch.setenv("NOMADPY_CONFIG_DIR", str(tmp_path / "config"))

    def share(*words, status=0):
        connection = f"-address={api.settings.address}", f"-token={api.settings.token}"
        code, out, err = run(capsys, "context", "share", *connection, *words, "runner")
        assert code == status, err
        return err if status else out.strip()

    return share


def fields(context):
    return json.loads(base64.b64decode(context.partition(":")[2]))


def run_script(script, directory, variables):
    (directory / "compose.yaml").write_text(COMPOSE)
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith("NOMAD")
    }
    environment |= variables | {
        "DOCKER_HOST": f"unix://{directory}/none",
        "NOMADPY_MONITOR": "false",
    }
    shell = ["bash", "--noprofile", "--norc", "-eo", "pipefail", "-c", script]
    done = subprocess.run(
        shell, cwd=directory, env=environment, capture_output=True, text=True, timeout=120
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_github_action_deploys_without_a_stored_secret(api, provider, share, tmp_path):
    context = share("-role=ci", f"-issuer={provider.issuer}", f"-subject={PRODUCTION}")
    assert fields(context)["token"] == ""
    workflow = yaml.safe_load((ROOT / "docs/examples/ci/github.yml").read_text())
    assert workflow["permissions"]["id-token"] == "write"
    step = yaml.safe_load((ROOT / ".github/actions/deploy/action.yml").read_text())["runs"][
        "steps"
    ][-1]
    (tmp_path / "nomadpy").symlink_to(sys.prefix)
    variables = dict.fromkeys(step["env"], "") | provider.github_variables(PRODUCTION)
    run_script(
        step["run"],
        tmp_path,
        variables | {"NOMADPY_CI_CONTEXT": context, "RUNNER_TEMP": str(tmp_path)},
    )
    assert api.get("/v1/releases")[0]["Origin"]["Token"] == PRODUCTION


def test_the_gitlab_example_deploys_without_a_stored_secret(api, provider, share, tmp_path):
    subject = "project_path:acme/shop:ref_type:branch:ref:main"
    context = share("-role=ci", f"-issuer={provider.issuer}", f"-subject={subject}")
    pipeline = yaml.safe_load((ROOT / "docs/examples/ci/gitlab.yml").read_text())
    tokens = pipeline["default"]["id_tokens"]
    variables = {name: provider.runner_token(subject, row["aud"]) for name, row in tokens.items()}
    steps = [step for step in pipeline["default"]["before_script"] if " install " not in step]
    steps.insert(1, f'ln -s {sys.prefix}/bin "$tools/bin"')
    script = "\n".join([*steps, "nomadpy up -name gitlab"])
    run_script(script, tmp_path, variables | {"DEPLOY_CONTEXT": context})
    assert api.get("/v1/releases")[0]["Origin"]["Token"] == subject


@pytest.mark.parametrize(
    ("subject", "audience", "status"),
    [
        (PRODUCTION, "nomadpy", 0),
        (PRODUCTION, "another-service", 1),
        ("repo:acme/shop.v2-fork:environment:production", "nomadpy", 1),
        ("repo:acme/shopxv2:environment:production", "nomadpy", 1),
        (f"repo:other/app:environment:{PRODUCTION}", "nomadpy", 1),
    ],
)
def test_only_the_shared_subject_logs_in(
    provider, share, capsys, monkeypatch, tmp_path, subject, audience, status
):
    issuer = f"-issuer={provider.issuer}"
    share("-role=planner", issuer, f"-subject={subject}")
    (tmp_path / "shared").write_text(share("-role=planner", issuer, "-subject=repo:acme/shop.v2:*"))
    monkeypatch.setenv("NOMADPY_ID_TOKEN", provider.runner_token(subject, audience))
    code, _, err = run(capsys, "context", "import", str(tmp_path / "shared"))
    assert code == status, err


@pytest.mark.parametrize(
    "word",
    [
        "-subject=*",
        "-subject=repo:*",
        "-subject=",
        "-issuer=http://ci.example.org",
        "-role=admin",
        "-ttl=never",
    ],
)
def test_trust_that_is_too_wide_is_rejected(api, provider, share, word):
    before = api.get("/v1/acl/binding-rules")
    share(f"-issuer={provider.issuer}", f"-subject={PRODUCTION}", word, status=1)
    assert api.get("/v1/acl/binding-rules") == before


@pytest.mark.parametrize(
    ("words", "ttl"), [((), "2160h0m0s"), (("-ttl=30d",), "720h0m0s"), (("-ttl=never",), "")]
)
def test_a_shared_token_expires_unless_it_is_told_not_to(api, share, words, ttl):
    settings = api.settings._replace(token=fields(share(*words))["token"])
    with contextlib.closing(Client(settings)) as client:
        token = client.get("/v1/acl/token/self")
    assert (token["ExpirationTTL"] if token.get("ExpirationTime") else "") == ttl
