"""Real agents: a client hands over its work on SIGTERM if it is configured to."""

import contextlib
import signal

import pytest

from nomadpy.demo.leftovers import remove_folder
from tests.support.agent_process import AgentProcess
from tests.support.server.server_world import job

pytestmark = pytest.mark.slow

CLIENT = """
leave_on_terminate = true
plugin "mock_driver" {{}}
client {{
  enabled = true
  servers = ["127.0.0.1:{rpc}"]
  drain_on_shutdown {{ deadline = "30s" }}
}}
"""


def test_sigterm_moves_the_work_to_another_node_and_sigint_does_not(tmp_path):
    def start(name, config):
        (directory := tmp_path / name).mkdir()
        flags = ("-node", name, "-bind", "127.0.0.1", "-data-dir", str(directory / "data"))
        return agents.enter_context(AgentProcess(directory, config, *flags))

    def allocations():
        return {a["NodeName"]: a["ClientStatus"] for a in server.get("/v1/allocations")}

    def nodes():
        return {n["Name"]: (n["Status"], n["StatusDescription"]) for n in server.get("/v1/nodes")}

    with contextlib.ExitStack() as agents:
        # As root, a client mounts its tasks' secrets.
        agents.callback(remove_folder, tmp_path)
        server = start("server", "server {\nenabled = true\nbootstrap_expect = 1\n}")
        first = start("first", CLIENT.format(rpc=server.rpc))
        server.until_ready()
        server.put("/v1/jobs", {"Job": job(config={"run_for": "10m"})})
        server.until(lambda: allocations() == {"first": "running"}, "the first allocation")
        second = start("second", CLIENT.format(rpc=server.rpc))
        server.until(lambda: nodes().get("second") == ("ready", ""), "the second node")

        first.signal(signal.SIGTERM)
        assert first.exit_code() == 0
        assert nodes()["first"] == ("down", "left the cluster")
        assert allocations()["first"] == "complete"
        server.until(lambda: allocations().get("second") == "running", "the replacement")

        second.signal(signal.SIGINT)
        assert second.exit_code() == 0
        assert allocations()["second"] == "running"
