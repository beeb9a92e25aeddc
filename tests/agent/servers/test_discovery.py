"""The queries in `retry_join`, against real programs and a mock of EC2 on loopback."""

import contextlib

import botocore.utils
import hypothesis
import pytest
from hypothesis import strategies as st

from nomadpy.agent.servers import discovery, ec2
from nomadpy.agent.servers.discovery import DiscoveryError, look_up
from nomadpy.agent.servers.server_list import ServerList
from nomadpy.config.load import load_text
from nomadpy.daemon.validation import check_startup
from nomadpy.pki.join_token import JoinText
from nomadpy.provisioning.local.join_steps import with_servers
from nomadpy.provisioning.progress import LOGGED
from nomadpy.runtime.entropy import SeededEntropy
from tests.support.agent_process import AgentProcess, free_port
from tests.support.ec2_mock import ROLE_KEY, instance, mock_ec2

pytestmark = pytest.mark.real_time

TAG = "provider=aws tag_key=role tag_value=server"
KEYS = "region=eu-west-1 access_key_id=AKIAQUERY secret_access_key=hunter2"


@pytest.fixture
def aws(monkeypatch):
    with mock_ec2(monkeypatch) as server:
        server.instances += [
            instance("10.0.0.1", public="192.0.2.1"),
            instance("10.0.0.2", ipv6="2001:db8::2"),
            instance("10.0.0.3", state="stopped"),
            instance("10.0.0.4", role="client"),
        ]
        yield server


async def test_a_command_can_print_any_kind_of_address():
    found = await look_up("exec=printf '10.0.0.1 s.example:5647\\n::1\\t[2001:db8::1]:1'")
    assert found == ["10.0.0.1", "s.example:5647", "::1", "[2001:db8::1]:1"]


async def test_a_command_can_print_a_file_that_was_saved_on_windows(tmp_path):
    (path := tmp_path / "servers").write_text("10.0.0.1 \r\n10.0.0.2\r\n", "utf-8-sig")
    assert await look_up(f"exec=cat {path}") == ["10.0.0.1", "10.0.0.2"]


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ("true hunter2", "`true` found no servers"),
        ("sh -c 'echo denied >&2; exit 3' hunter2", "`sh` exited with 3: denied"),
        ("/nonexistent hunter2", "cannot run `nonexistent`: No such file"),
        ("echo password=hunter2", "only addresses"),
        ("echo hunter2:99999", "only addresses"),
        ("sh -c 'sleep 60' hunter2", "timed out"),
        ("head -c 10M /dev/zero", "more than 1,048,576 bytes"),
        ("sh -c 'head -c 10M /dev/zero >&2; exec tail -f /dev/null'", "more than 1,048,576 bytes"),
        ("echo 'hunter2", "unclosed quote"),
        ("", "requires a command"),
    ],
)
async def test_a_failed_command_is_reported_without_its_arguments(monkeypatch, command, reason):
    monkeypatch.setattr(discovery, "TIMEOUT_S", 0.2 if "sleep" in command else 30)
    with pytest.raises(DiscoveryError, match=reason) as caught:
        await look_up(f"exec={command}")
    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize(
    ("address_type", "expected"),
    [
        ("", ["10.0.0.1", "10.0.0.2"]),
        ("addr_type=public_v4", ["192.0.2.1"]),
        ("addr_type=public_v6", ["2001:db8::2"]),
    ],
)
async def test_aws_returns_the_running_instances_with_the_tag(aws, address_type, expected):
    assert await look_up(f"{TAG} {KEYS} endpoint={aws.url} {address_type}") == expected
    assert "Credential=AKIAQUERY/" in aws.signatures[0]
    assert "/eu-west-1/ec2/" in aws.signatures[0]


@pytest.mark.parametrize("is_ec2", [True, False])
async def test_only_an_ec2_instance_queries_its_metadata(aws, monkeypatch, is_ec2):
    monkeypatch.setattr(botocore.utils, "METADATA_BASE_URL", f"{aws.url}/")
    monkeypatch.setattr(botocore.utils.IMDSFetcher, "_select_base_url", lambda *_: f"{aws.url}/")
    monkeypatch.setattr(ec2, "is_ec2", lambda: is_ec2)
    monkeypatch.delenv("AWS_EC2_METADATA_DISABLED")
    if is_ec2:
        assert await look_up(TAG) == ["10.0.0.1", "10.0.0.2"]
        assert f"Credential={ROLE_KEY}/" in aws.signatures[0]
        assert "/eu-north-1/ec2/" in aws.signatures[0]
        return
    with pytest.raises(DiscoveryError, match="no region"):
        await look_up(TAG)
    with pytest.raises(DiscoveryError, match="no credentials"):
        await look_up(f"{TAG} region=eu-west-1")
    assert not aws.metadata_requests


async def test_a_rejection_by_aws_names_the_permission(aws):
    aws.denies = True
    with pytest.raises(DiscoveryError, match=r"ec2:DescribeInstances .* UnauthorizedOperation"):
        await look_up(f"{TAG} {KEYS}")


@pytest.mark.parametrize(
    "query",
    [
        "provider=gce key=hunter2",
        "provider=aws hunter2",
        f"{TAG} service=ecs",
        f"{TAG} addr_type=x",
    ],
)
def test_an_unusable_query_is_accepted_with_a_warning(query):
    join = f'server_join {{ retry_join = ["{query}"] }}'
    config = load_text(
        f'data_dir = "/d"\nbind_addr = "127.0.0.1"\nserver {{\nenabled = true\n{join}\n}}'
    )
    (warning,) = check_startup(config)
    assert "retry_join has no effect" in warning
    assert "hunter2" not in warning


@hypothesis.given(st.sampled_from(["", "exec=", f"{TAG} "]), st.text("aws=provide \"'\\\0\n"))
def test_any_text_is_parsed_or_rejected(prefix, text):
    assert discovery.is_supported(prefix + text) in (True, False)


def test_newly_discovered_servers_replace_the_earlier_ones():
    servers = ServerList(["configured:1"], SeededEntropy("seed"))
    servers.set_discovered(["old:1", "configured:1"])
    servers.set_discovered(["new:1"])
    assert servers.ordered() == ["new:1", "configured:1"]


def test_a_joining_host_tries_discovered_servers_before_those_in_its_token():
    token = JoinText("id", b"secret", "client", "global", b"ca", ["10.0.0.9:5646"])
    entries = ["exec=echo 10.0.0.1:4647", "exec=false", "lb.example:443"]
    expected = ["10.0.0.1:5646", "lb.example:443", "10.0.0.9:5646"]
    assert with_servers(token, entries, LOGGED).servers == expected


@pytest.mark.slow
def test_real_agents_find_a_cluster_that_appears_later(aws, tmp_path):
    def start(name, config, query):
        (directory := tmp_path / name).mkdir()
        flags = ("-node", name, "-bind", "127.0.0.1", "-data-dir", str(directory / "data"))
        join = f'server_join {{ retry_join = ["{query}"] }}' if query else ""
        return agents.enter_context(AgentProcess(directory, config % join, *flags))

    listing = tmp_path / "servers"
    server = "server {\nenabled = true\nbootstrap_expect = 1\n%s\n}"
    aws.instances.clear()
    with contextlib.ExitStack() as agents:
        first = start("first", server, "")
        second = start("second", server, f"exec=cat {listing}")
        ports = f"ports {{\nhttp = {(http := free_port())}\nrpc = {first.rpc}\n}}"
        client = start("client", f"{ports}\nclient {{\nenabled = true\n%s\n}}", f"{TAG} {KEYS}")
        client.http = http
        for agent in (second, client):
            agent.until(lambda a=agent: "failed to discover" in a.output, "a failed query")
        listing.write_text(f"127.0.0.1:{first.rpc}")
        aws.instances.append(instance("127.0.0.1"))
        first.until_ready()
        first.until(lambda: len(first.get("/v1/status/peers")) == 2, "the second server")
        assert "hunter2" not in client.output + str(client.get("/v1/agent/self"))
