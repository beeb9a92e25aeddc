"""What `up` shows someone who came with a Compose file, in a pipe and in a terminal."""

import itertools
import re
import sys
import time

import pytest

from tests.support.cli.screen import TerminalProcess
from tests.support.compose_site import App, compose_site, service
from tests.support.docker_daemon import import_image

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

NOMAD_TERMS = re.compile("evaluation|allocation|canar|task group|differs:", re.IGNORECASE)


def test_up_is_never_silent_and_speaks_of_services(tmp_path, monkeypatch):
    with compose_site() as site:
        app = App(site, tmp_path / "shop")
        app.write("Dockerfile", "FROM busybox:local\nRUN sleep 15\n")
        web = service(build=".", image="shop-web", healthcheck={"test": "true", "interval": "1s"})
        app.define({"web": web})
        times, printed = [time.monotonic()], ""
        with app.started("up") as process:
            for line in process.stdout:
                times.append(time.monotonic())
                printed += line
            assert process.wait() == 0, printed
        print(printed)
        assert max(after - before for before, after in itertools.pairwise(times)) < 10
        assert "web: 1 of 1 healthy" in printed
        assert not NOMAD_TERMS.search(printed)

        app.define({"web": web | {"environment": {"A": "1"}}})
        assert "Monitoring evaluation" in app.cli("up", "-verbose")

        monkeypatch.chdir(app.directory)
        app.define({"web": web | {"environment": {"A": "2"}}})
        terminal = TerminalProcess(
            sys.executable, "-m", "nomadpy", "up", environment=site.environment
        )
        shown = terminal.until("", limit_s=400)
        print(shown)
        assert terminal.close() == 0
        assert terminal.longest_silence_s < 10
        assert len(shown.splitlines()) < 10

        app.define({"web": web | {"command": "sh -c 'echo 2 allocations leaked; exit 3'"}})
        printed = app.cli("up", status=1)
        assert "2 allocations leaked" in printed
        assert not NOMAD_TERMS.search(printed.replace("2 allocations leaked", ""))


def test_stack_deploy_speaks_of_services_in_a_terminal(tmp_path, monkeypatch):
    with compose_site() as site:
        app = App(site, tmp_path / "shop")
        import_image(site.node_docker.socket)
        monkeypatch.chdir(app.directory)

        def deploy(web, status):
            app.define({"web": web})
            words = ("stack", "deploy", "-resolve-image=never", "shop")
            terminal = TerminalProcess(
                sys.executable, "-m", "nomadpy", *words, environment=site.environment
            )
            shown = terminal.until("", limit_s=120)
            print(shown)
            assert terminal.close() == status
            assert not re.search("evaluation|allocation|canar|task group", shown, re.IGNORECASE)
            return shown

        assert "✓ web healthy" in deploy(service(), 0)
        crashing = service(command="sh -c 'exit 3'", deploy={"restart_policy": {"max_attempts": 1}})
        assert "✗ web" in deploy(crashing, 1)
