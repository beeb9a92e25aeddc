"""The steps of the GitHub action and of the GitLab example, run as their runners would, against a real cluster."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.support.compose_site import App, compose_site, service
from tests.support.partners import partner

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]
ROOT = Path(__file__).parents[2]
ACTION = ROOT / ".github/actions/deploy"
SHELL = "env -u NOMAD_ADDR -u NOMAD_TOKEN -u NOMAD_CACERT bash --noprofile --norc -eo pipefail -c".split()


def test_pipelines_deploy_the_main_branch_and_previews(tmp_path):
    action = yaml.safe_load((ACTION / "action.yml").read_text())
    gitlab = yaml.safe_load((ROOT / "docs/examples/ci/gitlab.yml").read_text())
    install, deploy = action["runs"]["steps"]
    runner = {"RUNNER_TEMP": str(tmp_path), "GITHUB_ACTION_PATH": str(ACTION)}
    # The cluster's network has no route to the package index, so install first.
    subprocess.run([*SHELL, install["run"]], env=os.environ | runner, check=True)
    with compose_site() as site:
        app = App(site, tmp_path / "shop")
        app.define({"web": service(environment={"SEEN": "${NOMADPY_CI_CONTEXT:-nothing}"})})
        app.cli("context", "save", "-use", "prod", NOMADPY_CONFIG_DIR=str(tmp_path / "admin"))
        shared = app.cli(
            "context", "share", "-role=deployer", "ci", NOMADPY_CONFIG_DIR=str(tmp_path / "admin")
        )
        secret = max(shared.split(), key=len)

        def run(number="", state="", status=0, **inputs):
            defaults = {name: row.get("default", secret) for name, row in action["inputs"].items()}
            values = {f"inputs.{name}": value for name, value in (defaults | inputs).items()}
            values |= {
                "github.event.pull_request.number": number,
                "github.event.pull_request.state": state,
            }
            env = {name: values[text.strip("${} ")] for name, text in deploy["env"].items()}
            output = app.run(*SHELL, deploy["run"], status=status, **runner, **env)
            assert secret not in output
            assert not list(tmp_path.glob("tmp.*"))
            return output

        def running():
            return " ".join(job["ID"] for job in site.api.get("/v1/jobs") if not job["Stop"])

        assert "context is empty" in run(context="", status=1)
        run("7", "open")
        assert "pr-7" in running()
        assert "shop-web" not in running()
        run(args="-prune\r\n\n-pull\n")
        assert app.sh("web", "echo $SEEN") == "nothing"
        run("7", "closed")
        assert running() == "shop-web"

        create, _install, *rest = gitlab["default"]["before_script"]
        prepare = [create, f'ln -s {tmp_path}/nomadpy/bin "$tools/bin"', *rest]
        for job in ("production", "preview"):
            script = "\n".join([*prepare, gitlab[job]["script"]])
            app.run(*SHELL, script, DEPLOY_CONTEXT=secret, CI_MERGE_REQUEST_IID="8")
        assert "mr-8" in running()


def test_actionlint_accepts_the_workflow_and_the_action(tmp_path):
    shutil.copytree(ROOT / ".github", tmp_path / ".github")
    (tmp_path / ".git").mkdir()
    example = (ROOT / "docs/examples/ci/github.yml").read_text()
    local = example.replace("OWNER/nomadpy/", "./").replace("deploy@COMMIT", "deploy")
    for text, status in ((local, 0), (local.replace("context:", "contxt:"), 1)):
        (tmp_path / ".github/workflows/deploy.yml").write_text(text)
        assert (
            subprocess.run([partner("actionlint", "actionlint")], cwd=tmp_path).returncode == status
        )
