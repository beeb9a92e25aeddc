"""Docker Compose's everyday commands and a scheduled task, in a project's directory."""

import re

import pytest

from tests.support.compose_site import App, compose_site, service
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


def test_everyday_commands_take_service_names(tmp_path):
    with compose_site() as site:
        app = App(site, tmp_path / "shop")
        app.write(".env", "KEY=from-env")
        dump = service(
            "data:/data",
            command="sh -c 'echo $$KEY >> /data/runs'",
            environment=["KEY"],
            depends_on=["db"],
        )
        dump["x-nomadpy-schedule"] = "@yearly"
        db = service("data:/data", command="sh -c 'echo started; sleep 3600'")
        app.define({"db": db, "dump": dump}, volumes={"data": None})
        app.cli("up", "-d")
        app.cli("job", "periodic", "force", "shop-dump")
        wait(lambda: "dump: The last run succeeded" in app.cli("ps"))
        app.cli("run", "--rm", "-T", "dump")
        assert app.cli("exec", "db", "cat", "/data/runs").split() == ["from-env"] * 2
        app.cli("restart")
        wait(lambda: app.cli("logs").count("started") == 2)
        assert app.cli("logs", "--tail", "1", "db").count("started") == 1
        app.cli("scale", "db=2")
        assert re.search(r"db +1 .* 2/2", app.cli("ps", "db"))
        app.cli("down")
        assert not site.api.get("/v1/jobs")
