"""Effects of the agent settings that no feature's own tests set."""

import asyncio
import json
import signal
from unittest import mock

import pytest
from aiohttp import test_utils, web

from nomadpy.agent.consul.client import ConsulClient, ConsulUnavailableError
from nomadpy.config.integrations.consul import external_consul
from nomadpy.config.integrations.vault import VaultCluster
from nomadpy.config.interfaces import host_network
from nomadpy.config.keyring import keyring_settings
from nomadpy.config.load import load_text
from nomadpy.config.unused import unused_settings
from nomadpy.config.validation import check_tls
from nomadpy.daemon import departure, process
from nomadpy.daemon.systemd import Notifier
from nomadpy.faults.control.handlers import refusal
from nomadpy.models.nodes.node import DrainSpec
from nomadpy.runtime.errors import ConfigError
from tests.support.agent_process import AgentProcess
from tests.support.vault.vault_world import VaultWorld, using_vault

SERVER = 'bind_addr = "127.0.0.1"\nserver { enabled = true }\n'
TRANSIT = (
    'keyring "transit" {\nmount_path = "m"\nkey_name = "k"\naddress = "http://localhost"\n%s\n}'
)


def config_with(text):
    return load_text(f'data_dir = "/nonexistent"\n{SERVER}{text}')


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ('audit {\nenabled = true\nfilter "a" { type = "x" }\n}', "type"),
        ('audit {\nenabled = true\nsink "a" { format = "x" }\n}', "format"),
        ('consul {\nexternal = true\nname = "x"\n}', "only one Consul"),
        ("tls { rpc_upgrade_mode = true }", "rpc_upgrade_mode"),
    ],
)
def test_a_setting_with_one_supported_value_reports_any_other(text, name):
    try:
        config = config_with(text)
        messages = [*unused_settings(config), *check_tls(config)]
    except ConfigError as error:
        messages = [error.message]
    assert name in "\n".join(messages)


def test_the_advertised_http_address_can_differ_from_the_bound_one():
    config = config_with('advertise { http = "192.0.2.1:80" }')
    assert host_network(config).advertise("http") == "192.0.2.1:80"


def test_faults_need_an_enabled_chaos_block_that_targets_the_node():
    config = config_with('chaos {\nenabled = true\ntargets = ["a"]\n}')
    assert [bool(refusal(config, node, mock.Mock())) for node in "ab"] == [False, True]


def test_an_active_transit_keyring_uses_its_own_token():
    keyring = keyring_settings(config_with(TRANSIT % 'active = "true"\ntoken = "own"'))
    assert (keyring.active, keyring.transit.token) == ("transit", "own")


@pytest.mark.real_time
@pytest.mark.parametrize("disabled", [False, True])
async def test_disable_renewal_leaves_the_transit_token_alone(tmp_path, monkeypatch, disabled):
    keyring = TRANSIT % f'token = "t"\ndisable_renewal = {json.dumps(disabled)}'
    ports = "".join(f"{name} = {test_utils.unused_port()}\n" for name in ("http", "rpc", "serf"))
    config = load_text(f'data_dir = "{tmp_path}"\nports {{\n{ports}}}\n{SERVER}')
    monkeypatch.setattr(
        process, "keyring_settings", lambda _: keyring_settings(config_with(keyring))
    )
    monkeypatch.setattr(process, "renew_token", renew := mock.AsyncMock())
    monkeypatch.setattr(process, "collect_steadily", mock.AsyncMock())
    started = asyncio.Event()
    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(process.Node(config).run(started.set))
        await started.wait()
        running.cancel()
    assert renew.called != disabled


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize("setting", ["leave_on_interrupt", "leave_on_terminate"])
async def test_an_agent_leaves_only_on_the_chosen_signal(monkeypatch, setting, number):
    handlers = {}

    def handle(number, *call):
        handlers[number] = call

    async def run(_started):
        asyncio.get_running_loop().call_soon(*handlers[number])
        await asyncio.sleep(60)

    monkeypatch.setattr(asyncio.get_running_loop(), "add_signal_handler", handle)
    node = mock.AsyncMock(config=config_with(f"{setting} = true"), run=run)
    await asyncio.create_task(process.serve(node, None))
    assert node.leave.called == ((setting == "leave_on_interrupt") == (number == signal.SIGINT))


@pytest.mark.parametrize(
    ("setting", "spec"),
    [
        ('deadline = "9s"', DrainSpec(deadline=9 * 10**9)),
        ("force = true", DrainSpec(deadline=-1)),
        ("ignore_system_jobs = true", DrainSpec(deadline=3600 * 10**9, ignore_system_jobs=True)),
    ],
    ids=["deadline", "force", "ignore_system_jobs"],
)
async def test_a_client_that_leaves_drains_as_configured(monkeypatch, setting, spec):
    drain = mock.AsyncMock()
    monkeypatch.setattr(departure, "drain_before_exit", drain)
    block = f"client {{\ndrain_on_shutdown {{ {setting} }}\n}}"
    assert "neither leave_on_terminate" in "".join(unused_settings(config_with(block)))
    node = mock.AsyncMock(config=config_with(f"leave_on_terminate = true\n{block}"))
    assert not unused_settings(node.config)
    await departure.depart(node, Notifier({}), leaves=False, is_service=False)
    assert not drain.called
    await departure.depart(node, Notifier({}), leaves=True, is_service=False)
    drain.assert_awaited_once_with(node.agent, spec, stops_host=False)


@pytest.mark.real_time
def test_log_level_and_log_json_shape_the_output(tmp_path):
    text = f'data_dir = "{tmp_path}/data"\n{SERVER}log_level = "WARN"\nlog_json = true\nplugin_dir = "/x"'
    with AgentProcess(tmp_path, text, "-bootstrap-expect=1") as agent:
        agent.until(lambda: agent.get("/v1/status/leader"), "a leader")
    records = [json.loads(line) for line in agent.output.splitlines() if line.startswith("{")]
    assert "plugin_dir" in str(records)
    assert "leadership acquired" not in agent.output


def consul_settings(text):
    return external_consul(config_with(f"consul {{\nexternal = true\n{text}\n}}"), {})


@pytest.mark.real_time
async def test_requests_go_to_the_consul_address_with_its_token_and_auth():
    async def echo(request):
        return web.json_response(
            [request.headers.get(name) for name in ("X-Consul-Token", "Authorization")]
        )

    async with test_utils.RawTestServer(echo) as server:
        settings = consul_settings(
            f'address = "127.0.0.1:{server.port}"\ntoken = "t"\nauth = "a:b"'
        )
        assert settings.address.endswith(str(server.port))
        client = ConsulClient(settings)
        response = await client.request("GET", "agent/self")
        await client.close()
    assert response.value == ["t", "Basic YTpi"]
    assert consul_settings('address = "a:1"\nssl = true').address == "https://a:1"


async def test_a_consul_request_ends_after_its_timeout(monkeypatch):
    monkeypatch.setattr(ConsulClient, "_send", lambda *_: asyncio.sleep(600))
    with pytest.raises(ConsulUnavailableError):
        await ConsulClient(consul_settings('timeout = "42s"')).request("GET", "agent/self")
    assert asyncio.get_running_loop().time() == pytest.approx(42)


async def test_a_task_logs_in_to_vault_with_the_clusters_settings():
    world = VaultWorld(
        VaultCluster(
            enabled=True, namespace="team", jwt_auth_backend_path="jwt", create_from_role="app"
        )
    )
    async with world.running():
        await world.run(using_vault("text"))
    (login,) = [request for request in world.vault.requests if request.path.endswith("/login")]
    assert (login.path, login.namespace, json.loads(login.body)["role"]) == (
        "auth/jwt/login",
        "team",
        "app",
    )
