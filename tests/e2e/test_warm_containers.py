"""Warm workers in containers, from a Compose file. The worker is BusyBox's httpd with a CGI script."""

import pytest

from tests.support.compose_site import App, compose_site, service
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

SCRIPT = """#!/bin/sh
printf 'Content-Type: text/plain\\r\\n\\r\\n%s %s' "$KEY" "$(head -c "${CONTENT_LENGTH:-0}")"
"""


def test_a_compose_service_becomes_a_worker_on_its_own_port(tmp_path):
    with compose_site() as site:
        app = App(site, tmp_path / "media")
        app.write("www/cgi-bin/echo", SCRIPT)
        (app.directory / "www/cgi-bin/echo").chmod(0o755)
        echo = service("./www:/www:ro", command="httpd -f -p 9000 -h /www", environment=["KEY"])
        del echo["network_mode"]
        echo["x-nomadpy-dispatch"] = {
            "parameters": {"word": None},
            "workers": {"min": 1, "port": 9000, "path": "/cgi-bin/echo"},
        }
        app.define({"echo": echo})
        for key in ("first", "second"):
            app.write(".env", f"KEY={key}")
            app.cli("up")
            assert site.api.get("/v1/job/media-echo/health")["Running"] == 1
            printed = app.cli("job", "dispatch", "-wait", "-meta", "word=hello", "media-echo")
            assert f'{key} {{"word":"hello"}}' in printed
        assert "Unfinished runs" not in app.cli("ps")
        assert "echo: unchanged" in app.cli("up")

        app.define({"echo": echo | {"command": "false"}})
        assert "exited with code 1" in app.cli("up", status=1)
        printed = app.cli("job", "dispatch", "-wait", "-meta", "word=again", "media-echo")
        assert 'second {"word":"again"}' in printed
        app.cli("down")
        wait(lambda: not site.api.get("/v1/jobs", prefix="media"), "the jobs to be purged", 60)
