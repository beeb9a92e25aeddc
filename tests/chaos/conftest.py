"""One real host for a file's tests, and the application with planted bugs."""

import os
import tempfile
from pathlib import Path

import pytest

from tests.support.compose_site import App, compose_site
from tests.support.docker_daemon import IMAGE
from tests.support.faults import planted_app
from tests.support.faults.order_project import unpack_debian
from tests.support.waiting import wait

HOST_PYTHON = [f"{path}:{path}:ro" for path in ("/usr", "/lib", "/lib64") if os.path.exists(path)]


@pytest.fixture(scope="module")
def site():
    with compose_site() as site:
        site.host.cli("network", "enable", "-allow-unencrypted")
        wait(
            lambda: "cluster.backend" in site.host.cli("node", "status", "-self", "-verbose"),
            "the network",
        )
        yield site


@pytest.fixture(scope="session")
def debian(tmp_path_factory):
    return unpack_debian(tmp_path_factory.mktemp("debian"))


@pytest.fixture(scope="module")
def project(site, tmp_path_factory):
    """Return a function that writes a Compose project. Threads may call it, unlike `tmp_path_factory`."""
    projects = tmp_path_factory.mktemp("projects")

    def write(name, bug="", *, replicas=1, has_worker=False, grace_period="10s"):
        def service(role, *volumes, **fields):
            return {
                "image": IMAGE,
                "command": f"/usr/bin/python3 -uS /app.py {role}",
                "init": True,
                "mem_limit": "64m",
                "environment": {"BUG": bug},
                "volumes": ["./app.py:/app.py:ro", *HOST_PYTHON, *volumes],
                "deploy": {
                    "replicas": replicas if role == "web" else 1,
                    "restart_policy": {"delay": "1s"},
                },
                **fields,
            }

        after_db = {"depends_on": {"db": {"condition": "service_healthy"}}}
        exposed = {"x-nomadpy-expose": f"{name}.example:8000"}
        check = {"test": ["CMD", "true"], "interval": "2s", "retries": 30}
        services = {
            "db": service("db", "data:/data", expose=[5000], healthcheck=check),
            "web": service("web", **after_db, **exposed, stop_grace_period=grace_period),
            **({"worker": service("worker", **after_db)} if has_worker else {}),
        }
        app = App(site, Path(tempfile.mkdtemp(dir=projects)) / name)
        app.write("app.py", Path(planted_app.__file__).read_text())
        app.define(services, volumes={"data": {}})
        return app

    return write
