"""When an agent serves the Consul API, and what it allows by default."""

import socket

import pytest

from nomadpy.config.integrations.consul import anonymous_access, consul_errors
from nomadpy.config.model import Config
from tests.support.agent_process import AgentProcess, free_port
from tests.support.consul.agents import dev_agent

READS, WRITES = {"catalog:read", "kv:read"}, {"catalog:write", "kv:write"}
MUTUAL_TLS = {"http": True, "verify_https_client": True}


def config_of(consul, *, dev=False, tls=None):
    block = {"default": {"builtin": True, **consul}}
    return Config(consul=block, dev_mode=dev, tls=type(Config().tls)(**(tls or {})))


@pytest.mark.parametrize(
    ("config", "expected"),
    [
        (config_of({}), READS),
        (config_of({}, dev=True), READS | WRITES),
        (config_of({}, tls=MUTUAL_TLS), {"catalog:read"}),
        (config_of({"anonymous_access": []}, dev=True), set()),
        (config_of({"anonymous_access": ["kv:write"]}, tls=MUTUAL_TLS), {"kv:write"}),
    ],
)
def test_anonymous_callers_write_only_on_a_dev_agent_or_by_choice(config, expected):
    assert anonymous_access(config) == expected


@pytest.mark.parametrize(
    "consul",
    [{"anonymous_access": ["all"]}, {"bind_addresses": ["eth0"]}, {"writes_per_second": -1}],
)
def test_an_invalid_setting_is_an_error_that_names_it(consul):
    (error,) = consul_errors(config_of(consul))
    assert f"consul.{next(iter(consul))}" in error


@pytest.mark.real_time
@pytest.mark.parametrize("builtin", ["", "builtin = true"])
def test_a_port_in_use_stops_a_dev_agent_only_if_the_api_was_requested(tmp_path, builtin):
    with socket.create_server(("127.0.0.1", 0)) as blocker:
        port = blocker.getsockname()[1]
        config = f"consul {{\n http_port = {port}\n dns_port = {free_port()}\n {builtin}\n}}"
        with AgentProcess(tmp_path, config, "-dev") as agent:
            if builtin:
                assert agent.exit_code() != 0
            else:
                agent.until(lambda: agent.get("/v1/status/leader"), "a leader")
                agent.process.terminate()
                agent.exit_code()
            assert f"cannot serve the Consul API on 127.0.0.1:{port}" in agent.output


@pytest.mark.real_time
def test_an_agent_without_auto_advertise_is_a_member_but_not_a_nomad_service():
    with dev_agent(consul="auto_advertise = false") as (consul, _, _):
        assert consul.get("/v1/catalog/services").json == {"consul": []}
        assert consul.get("/v1/agent/checks").json == {}
        assert [row["Name"] for row in consul.get("/v1/agent/members?wan=1").json] == ["node1.dc1"]
