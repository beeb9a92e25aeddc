"""The steps of the GitHub action and of the GitLab example, run as their runners would, against a real cluster."""

import contextlib
import os
import re
import shutil
import socket
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.support.compose_site import App, compose_site, service
from tests.support.partners import debian_program, partner
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]
ROOT = Path(__file__).parents[2]
ACTION = ROOT / ".github/actions/deploy"
SHELL = "env -u NOMAD_ADDR -u NOMAD_TOKEN -u NOMAD_CACERT bash --noprofile --norc -eo pipefail -c".split()


@contextlib.contextmanager
def tunnel_user(sshd, directory):
    """Run sshd with the manual's configuration, and yield the action's inputs for it."""
    directory.mkdir()
    key = directory / "nomadpy-ci"
    subprocess.run(["ssh-keygen", "-qt", "ed25519", "-N", "", "-f", key], check=True)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    rules = (ROOT / "docs/examples/ci/sshd.conf").read_text()
    (directory / "ci.conf").write_text(rules.replace("/etc/ssh", "/run"))
    (directory / "sshd_config").write_text(
        f"Include {directory}/ci.conf\nListenAddress 127.0.0.1:{port}\nHostKey {key}\n"
    )
    (directory / "passwd").write_text(
        "nomadpy-ci:*:999:999::/:/usr/sbin/nologin\nsshd:*:65534:65534::/:/bin/false\n"
    )
    script = (
        f"mount --bind {directory}/passwd /etc/passwd; mount -t tmpfs -o mode=755 tmpfs /run; "
        f"mkdir /run/sshd; cp {key}.pub /run; exec {sshd} -D -e -f {directory}/sshd_config"
    )
    with subprocess.Popen(["unshare", "-m", "sh", "-ec", script]) as server:
        try:
            scan = ["ssh-keyscan", "-t", "ed25519", "-p", str(port), "127.0.0.1"]
            known = wait(lambda: subprocess.run(scan, capture_output=True, text=True).stdout)
            yield {
                "ssh": f"ssh://nomadpy-ci@127.0.0.1:{port}",
                "ssh-key": key.read_text().strip().replace("\n", "\r\n"),
                "ssh-known-hosts": known,
            }
        finally:
            server.terminate()


def test_pipelines_deploy_the_main_branch_and_previews(tmp_path):
    action = yaml.safe_load((ACTION / "action.yml").read_text())
    gitlab = yaml.safe_load((ROOT / "docs/examples/ci/gitlab.yml").read_text())
    install, deploy = action["runs"]["steps"]
    runner = {"RUNNER_TEMP": str(tmp_path), "GITHUB_ACTION_PATH": str(ACTION)}
    # The cluster's network has no route to the package index, so install first.
    subprocess.run([*SHELL, install["run"]], env=os.environ | runner, check=True)
    sshd = debian_program("openssh-server", "sshd", "usr/sbin")
    with compose_site() as site, tunnel_user(sshd, tmp_path / "sshd") as ssh:
        app = App(site, tmp_path / "shop")
        app.define(
            {
                "web": service(
                    environment={"SEEN": "${NOMADPY_CI_CONTEXT:-nothing}${NOMADPY_CI_SSH_KEY:-}"}
                )
            }
        )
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
        unknown_host = ssh | {"ssh-known-hosts": "# none"}
        failure = run(status=1, **unknown_host)
        assert "Host key verification failed" in failure
        assert re.fullmatch(r"(?s)::stop-commands::(\w{32})\n.*\n::\1::\n", failure)
        named = "-prune\n-name\nstore\n--f=compose.yaml\nweb"
        run("7", "open", args=named)
        assert "store-pr-7" in running()
        assert "shop-web" not in running()
        run(args="-prune\r\n\n-pull\n", **ssh)
        assert app.sh("web", "echo $SEEN") == "nothing"
        run("7", "closed", args=named)
        assert running() == "shop-web"

        create, _install, *rest = gitlab["default"]["before_script"]
        prepare = [create, f'ln -s {tmp_path}/nomadpy/bin "$tools/bin"', *rest]
        tunnel = {
            "DEPLOY_SSH": ssh["ssh"],
            "DEPLOY_SSH_KEY": ssh["ssh-key"],
            "DEPLOY_KNOWN_HOSTS": ssh["ssh-known-hosts"],
        }
        for job, variables in (("staging", {}), ("preview", tunnel)):
            script = "\n".join([*prepare, gitlab[job]["script"]])
            app.run(*SHELL, script, DEPLOY_CONTEXT=secret, CI_MERGE_REQUEST_IID="8", **variables)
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
