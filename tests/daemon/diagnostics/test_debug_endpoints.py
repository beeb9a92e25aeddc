"""Debug endpoints of a running agent: schedulers, host data, stacks, reload and redaction."""

import asyncio
import json
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

import pytest

from nomadpy.acl.principal import OPEN, Principal
from nomadpy.daemon.diagnostics.debug_endpoints import Inspection, profile, shown_arguments
from nomadpy.daemon.diagnostics.host_facts import shown_environment
from nomadpy.models.calls import Inspect
from nomadpy.pki.roles import Identity
from nomadpy.rpc.acl_guard import Guard
from nomadpy.rpc.dispatch import CallContext, Dispatcher
from nomadpy.runtime.errors import NotFoundError, PermissionDeniedError, UnsupportedError
from nomadpy.runtime.stack_dump import all_stacks
from tests.support.agent_process import AgentProcess


def send_request(agent: AgentProcess, method: str, path: str, body: Any = None) -> tuple[int, str]:
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"http://127.0.0.1:{agent.http}{path}", data, method=method)
    try:
        with urllib.request.urlopen(request, timeout=30) as reply:
            return reply.status, reply.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


def register(agent: AgentProcess, name: str, kind: str) -> str:
    """Register a job that no node can run, and return its evaluation's path."""
    task = {"Name": "t", "Driver": "none", "Config": {}}
    group = {"Name": "g", "Tasks": [{**task, "Resources": {"CPU": 10, "MemoryMB": 10}}]}
    job = {"ID": name, "Type": kind, "Datacenters": ["dc1"], "TaskGroups": [group]}
    return f"/v1/evaluation/{agent.put('/v1/jobs', {'Job': job})['EvalID']}"


@pytest.mark.slow
def test_an_agent_is_inspected_and_changed_over_http(tmp_path: Path) -> None:
    with AgentProcess(tmp_path, "", "-dev") as agent:
        agent.until_ready()
        config = agent.get("/v1/agent/schedulers/config")
        assert config["num_schedulers"] == 1
        assert config["enabled_schedulers"][-1] == "_core"
        (worker,) = agent.get("/v1/agent/schedulers")["schedulers"]
        assert worker["status"] == "Started"

        batch = {**config, "enabled_schedulers": ["batch", "_core", "unknown"]}
        response = agent.put("/v1/agent/schedulers/config", batch)
        assert response["enabled_schedulers"] == ["batch", "_core"]
        later, now = register(agent, "later", "service"), register(agent, "now", "batch")
        agent.until(lambda: agent.get(now)["Status"] == "complete", "the batch job's evaluation")
        assert agent.get(later)["Status"] == "pending"
        agent.put("/v1/agent/schedulers/config", {**config, "num_schedulers": 0})
        assert agent.get("/v1/agent/schedulers")["schedulers"][0]["status"] == "Paused"
        # The response can be sent back as a request. There is never more than one worker.
        response = agent.put("/v1/agent/schedulers/config", {**config, "num_schedulers": 8})
        assert response == config
        agent.until(lambda: agent.get(later)["Status"] == "complete", "the other evaluation")
        for invalid in (
            {**config, "num_schedulers": -1},
            {"num_schedulers": 1},
            {"num_schedulers": "x"},
        ):
            status, text = send_request(agent, "PUT", "/v1/agent/schedulers/config", invalid)
            assert (status, text[:15]) == (400, "Invalid request")

        node_id = agent.get("/v1/agent/self")["stats"]["client"]["node_id"]
        for query, name in (
            ("", ".global"),
            (f"?node_id={node_id}", node_id),
            ("?server_id=leader", ""),
        ):
            host_data = agent.get(f"/v1/agent/host{query}")
            assert host_data["AgentID"].endswith(name)
            assert "127.0.0.1" in {row["address"] for row in host_data["HostData"]["Network"]}
        assert send_request(agent, "GET", f"/v1/agent/host?node_id={node_id}&server_id=x")[0] == 400
        assert send_request(agent, "GET", "/v1/agent/host?server_id=none")[0] == 400
        for path in ("/v1/agent/pprof", "/debug/pprof"):
            assert "asyncio tasks" in send_request(agent, "GET", f"{path}/goroutine?debug=2")[1]
            assert "agent\0-dev" in send_request(agent, "GET", f"{path}/cmdline")[1]
            assert send_request(agent, "GET", f"{path}/trace")[0] == 501
        assert "nothing to reload" in send_request(agent, "PUT", "/v1/agent/reload")[1]
        status, text = send_request(agent, "PUT", "/v1/agent/keyring/install", {"Key": "x"})
        assert (status, text.startswith("1/1 nodes reported failure")) == (500, True)


@pytest.mark.slow
def test_debug_endpoints_need_acls_or_enable_debug(
    tmp_path: Path,
) -> None:
    config = 'bind_addr = "127.0.0.1"\nserver {\n  enabled = true\n  bootstrap_expect = 1\n}\n'
    with AgentProcess(tmp_path, config, "-data-dir", str(tmp_path / "home")) as agent:
        agent.until(lambda: agent.get("/v1/status/leader"), "a leader")
        for path in ("host", "pprof/goroutine"):
            status, text = send_request(agent, "GET", f"/v1/agent/{path}")
            assert (status, "enable_debug = true" in text) == (403, True)
        assert send_request(agent, "GET", "/debug/pprof/goroutine") == (404, "")


class FakeAuthenticator:
    """An `Authority` without tokens. The principal comes from the context."""

    required = True


class Reads:
    management = False

    def allows(self, capability: str, _place: str = "") -> bool:
        return capability == "agent:read"


@pytest.mark.parametrize(
    ("debug", "reader", "allowed"), [(True, True, True), (False, True, False), (False, False, True)]
)
async def test_agent_read_grants_host_data_only_with_enable_debug(
    debug: bool, reader: bool, allowed: bool
) -> None:
    dispatcher = Dispatcher()
    dispatcher.guard = Guard(FakeAuthenticator(), dict)  # type: ignore[arg-type]
    inspection = Inspection(dispatcher, debug=debug)
    principal = Principal(kind="token", rights=Reads()) if reader else OPEN  # type: ignore[arg-type]
    context = CallContext(peer=Identity(role="cli", region="global", name="x"), principal=principal)
    if allowed:
        assert (await inspection._profile(context, Inspect(profile="cmdline"))).body
    else:
        with pytest.raises(PermissionDeniedError):
            await inspection._profile(context, Inspect(profile="cmdline"))


def test_the_environment_is_shown_without_secrets() -> None:
    environment = {
        "PATH": "/bin",
        "HTTPS_PROXY": "http://user:hunter2@proxy:3128",
        "DB_DSN": "hunter2",
        "PATH_TO_KEY": "hunter2",
        "NOMAD_TOKEN": "hunter2",
    }
    redacted = shown_environment(environment)
    assert redacted["PATH"] == "/bin"
    assert redacted["HTTPS_PROXY"].endswith("@proxy:3128")
    assert set(redacted) == set(environment)
    assert "hunter2" not in str(redacted)


def test_the_command_line_is_shown_without_secrets() -> None:
    line = ["agent", "-dev", "-consul-token", "hunter2", "-vault-token=hunter2", "-encrypt=hunter2"]
    redacted = shown_arguments([*line, "-config", "x.hcl", "-consul-auth", "-node=n"])
    assert "hunter2" not in str(redacted)
    assert redacted[-4:] == ["-config", "x.hcl", "-consul-auth", "-node=n"]


async def test_stacks_show_await_chains_and_merge_duplicates() -> None:
    async def inner() -> None:
        await asyncio.Event().wait()

    async def outer() -> None:
        await inner()

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(outer(), name=f"waits-{n}") for n in range(7)]
        await asyncio.sleep(0)
        text = all_stacks(asyncio.get_running_loop())
        for task in tasks:
            task.cancel()
    (waiting,) = (part for part in text.split("\n\n") if "waits-0" in part)
    assert waiting.startswith("7 tasks: waits-0, waits-1, waits-2, waits-3, waits-4, ...")
    lines = waiting.splitlines()[1:]
    assert [line.split()[0].rpartition(".")[2] for line in lines] == ["wait", "inner", "outer"]
    assert "MainThread" in text


def test_go_profiles_are_rejected_with_an_alternative() -> None:
    with pytest.raises(UnsupportedError, match="py-spy"):
        profile("heap")
    with pytest.raises(NotFoundError):
        profile("none")
