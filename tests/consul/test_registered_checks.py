"""HTTP and TCP checks of services that register themselves through the agent API."""

import socket
import sys

import pytest

from nomadpy.demo.client import until
from tests.support.consul.agents import dev_agent
from tests.support.real_cluster import group, job, shell

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


def test_a_node_checks_only_what_the_namespaces_own_tasks_could_reach(tmp_path):
    with dev_agent() as (consul, nomad, _), socket.create_server(("127.0.0.1", 0)) as private:
        private.setblocking(False)

        def register(name, namespace="default", **check):
            body = {"Name": name, "Check": {"Interval": "1s", **check}}
            assert consul.put(f"/v1/agent/service/register?ns={namespace}", body).status == 200

        def wait_for(name, status, output, namespace="default"):
            def is_reported():
                (check,) = consul.get(f"/v1/health/checks/{name}?ns={namespace}").json
                return check["Status"] == status and output in check["Output"]

            until(is_reported, seconds=30, what=f"{name} to be {status}")

        nomad.put("/v1/namespace", {"Name": "other"})
        task = shell(
            f"until [ -e {tmp_path}/listen ]; do sleep 0.1; done; "
            f"{sys.executable} -m http.server -b 127.0.0.1 $NOMAD_PORT_http",
            Resources={"MemoryMB": 128},
        )
        network = [{"DynamicPorts": [{"Label": "http"}]}]
        services = [{"Name": "port", "PortLabel": "http"}]
        nomad.put("/v1/jobs", {"Job": job("app", group(task, Networks=network, Services=services))})
        port = until(lambda: nomad.get("/v1/service/port"), seconds=30, what="the task")[0]["Port"]

        register("web", HTTP=f"http://localhost:{port}/")
        register("missing", HTTP=f"http://127.0.0.1:{port}/missing")
        register("tcp", TCP=f"127.0.0.1:{port}")
        register("scan", "other", TCP=f"127.0.0.1:{private.getsockname()[1]}")
        # The output must follow the cause, even though the status stays critical.
        wait_for("missing", "critical", "no valid response")
        (tmp_path / "listen").touch()
        wait_for("web", "passing", "HTTP status 200")
        wait_for("missing", "critical", "HTTP status 404")
        wait_for("tcp", "passing", "connected")
        wait_for(
            "scan", "critical", 'does not belong to an allocation of namespace "other"', "other"
        )
        with pytest.raises(BlockingIOError):
            private.accept()

        register("web", HTTP=f"http://localhost:{port}/")
        assert len(consul.get("/v1/health/service/web?passing").json) == 1
        nomad.delete("/v1/job/app")
        wait_for("web", "critical", "")
