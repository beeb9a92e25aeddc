"""A stack from an earlier release gets the restart defaults at its next `up`, and keeps its containers."""

import pytest

from tests.support.compose_site import App, compose_site, service
from tests.support.upgrade.joined_cluster import release
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]
RELEASE = "2b104404"
POLITE = ["sh", "-c", "trap 'exit 0' TERM; sleep 3600 & wait"]


def test_services_return_unless_they_finished_or_forbid_it(tmp_path, monkeypatch):
    old = release(RELEASE, tmp_path / "release")
    monkeypatch.chdir(old)
    monkeypatch.setenv("PYTHONPATH", str(old))
    with compose_site() as site:
        app = App(site, tmp_path / "shop")
        services = {
            "web": service(restart=None),
            "worker": service(restart=None, healthcheck=None, command=POLITE),
            "once": service(restart=None, healthcheck=None, command="true"),
            "never": service(restart="no", healthcheck=None),
        }
        app.define(services)
        app.cli("up")

        def docker(*words):
            return app.run("docker", *words, DOCKER_HOST=site.node_docker.endpoint)

        def containers():
            rows = map(str.split, docker("ps", "--format", "{{.Names}} {{.ID}}").splitlines())
            return {
                name.partition("-")[0]: container
                for name, container in rows
                if not name.endswith("-network")
            }

        def allocation_counts():
            return [len(site.api.get(f"/v1/job/shop-{n}/allocations")) for n in ("once", "never")]

        before = containers()
        assert before.keys() == {"web", "worker", "never"}
        monkeypatch.undo()
        site.host.stop()
        site.host.start()
        wait(
            lambda: site.api.get("/v1/cluster/status")["Upgrade"]["State"] == "pending",
            "a leader",
        )
        app.cli("up")
        app.cli("cluster", "finalize")
        app.cli("up")
        assert containers() == before

        counts = allocation_counts()
        docker("stop", *before.values())
        wait(
            lambda: containers().keys() == {"web", "worker"},
            "restarts",
        )
        assert allocation_counts() == counts
