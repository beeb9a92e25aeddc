"""Servers can be joined by the Serf port of their configuration, as on Nomad."""

import socket

import pytest

from tests.support.agent_process import AgentProcess, free_port


def server(directory, serf, expect):
    directory.mkdir()
    config = directory / "serf.hcl"
    config.write_text(f"ports {{ serf = {serf} }}")
    flags = ["-server", f"-bootstrap-expect={expect}", f"-node={directory.name}", "-bind=127.0.0.1"]
    return AgentProcess(directory, "", *flags, f"-data-dir={directory}/data", f"-config={config}")


@pytest.mark.slow
def test_a_server_is_joined_by_its_serf_port_and_one_in_use_is_only_a_warning(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as blocker:
        serf = free_port()
        with (
            server(tmp_path / "a", blocker.getsockname()[1], 1) as first,
            server(tmp_path / "b", serf, 0) as second,
        ):
            for agent in (first, second):
                agent.until(lambda daemon=agent: daemon.get("/v1/agent/self"), "the API")
            assert "cannot listen on ports.serf" in first.output
            joined = first.put(f"/v1/agent/join?address=127.0.0.1:{serf}", None)
            assert joined == {"num_joined": 1, "error": ""}
            members = first.get("/v1/agent/members")["Members"]
            assert [member["Port"] for member in members] == [first.rpc, second.rpc]
