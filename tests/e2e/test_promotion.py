"""A built image is planned without Docker, and runs in production as the bytes that staging ran."""

import base64
import json

import pytest

from tests.support.compose_site import App, compose_site, service
from tests.support.docker_daemon import IMAGE

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


def test_ci_plans_deploys_and_promotes_a_built_image(tmp_path):
    with compose_site() as site:
        app = App(site, tmp_path / "shop")
        app.define({"web": service(build="web", environment={"PASSWORD": "${PASSWORD}"})})
        app.write("web/Dockerfile", f"FROM {IMAGE}\nCOPY version /\n")
        no_docker = {"DOCKER_HOST": f"unix://{tmp_path}/none"}

        def commit(version):
            app.write("web/version", version)
            app.run("git", "add", ".")
            app.run(
                "git",
                "-c",
                "user.name=test",
                "-c",
                "user.email=test@example.org",
                "commit",
                "-qm",
                version,
            )

        def as_role(role):
            shared = max(
                app.cli("context", "share", "-namespace=staging", f"-role={role}", role).split(),
                key=len,
            )
            token = json.loads(base64.b64decode(shared.partition(":")[2]))["token"]
            return {"NOMAD_TOKEN": token, "NOMAD_NAMESPACE": "staging"}

        app.run("git", "init", "-q")
        commit("one")
        app.cli("namespace", "apply", "staging")
        app.cli("stack", "env", "set", "-namespace=staging", "shop", "PASSWORD=staging")
        app.cli("stack", "env", "set", "shop", "PASSWORD=production")
        planner, ci = as_role("planner") | no_docker, as_role("ci")
        app.cli("stack", "plan", "-build", "-out=plan.json", status=2, **ci)
        app.cli("stack", "apply", "plan.json", **ci | no_docker)
        app.cli("stack", "plan", **planner)
        app.cli("exec", "web", "true", status=1, **ci)
        commit("two")
        assert "web: rebuild" in app.cli("stack", "plan", status=2, **planner)
        app.cli(
            "stack", "promote", "-namespace=staging", "-to-namespace=default", "shop", **no_docker
        )
        assert app.sh("web", "echo $(cat /version) $PASSWORD") == "one production"
        assert "promoted to release 1 of default/shop" in app.cli(
            "stack", "history", **as_role("viewer")
        )
