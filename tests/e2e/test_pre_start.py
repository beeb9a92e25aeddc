"""Compose's `pre_start` steps run once for each version of their service, and its manual jobs on request."""

import pytest

from tests.support.compose_site import App, compose_site, service
from tests.support.docker_daemon import IMAGE, import_image

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


def test_steps_run_before_each_new_version_and_a_failure_keeps_the_old_one(tmp_path):
    with compose_site() as site:
        app = App(site, tmp_path / "shop")
        import_image(site.node_docker.socket)

        def up(version, *flags, ending="true", status=0):
            steps = [
                {"command": ["sh", "-c", f"echo migrate-$$VERSION >> /data/log; {ending}"]},
                {"command": ["sh", "-c", "echo $$VERSION > /own/file"], "per_replica": True},
            ]
            web = service("data:/data", "/own", environment={"VERSION": version}, pre_start=steps)
            app.define({"web": web}, volumes={"data": {}})
            app.cli("up", *flags, status=status)
            return app.sh("web", "cat /data/log /own/file").split()

        assert up("1") == ["migrate-1", "1"]
        assert up("1") == ["migrate-1", "1"]
        assert up("2", "-monitor", "-no-deps", "web") == ["migrate-1", "migrate-2", "2"]
        assert up("3", ending="false", status=1) == ["migrate-1", "migrate-2", "migrate-3", "2"]
        app.cli("stack", "rollback", app.name, "1")
        log = app.sh("web", "cat /data/log /own/file").split()
        assert log == ["migrate-1", "migrate-2", "migrate-3", "1"]


def test_a_manual_job_runs_only_on_request(tmp_path):
    with compose_site() as site:
        app = App(site, tmp_path / "shop")
        import_image(site.node_docker.socket)
        job = {"image": IMAGE, "network_mode": "none", "volumes": ["data:/data"]}
        job |= {"command": "sh -c 'echo ran >> /data/log'", "triggers": {"manual": True}}
        app.define({"web": service("data:/data:ro")}, jobs={"report": job}, volumes={"data": {}})
        app.cli("up")
        assert app.sh("web", "ls /data") == ""
        app.cli("run", "report")
        assert app.sh("web", "cat /data/log") == "ran"
