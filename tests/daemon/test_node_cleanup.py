"""`nomadpy node cleanup` on what a stopped client leaves: a real task, mount and bridge network."""

import asyncio
import os
import socket
import subprocess

import msgspec
import pytest

from nomadpy.agent.alloc_dir.task_dir import HostDirectories
from nomadpy.agent.network import chains
from nomadpy.agent.network.alloc_networks import AllocNetworks, Record
from nomadpy.agent.network.firewall import Firewall
from nomadpy.agent.network.plugins import Plugins
from nomadpy.agent.network.settings import NetworkSettings
from nomadpy.cli.main import main
from nomadpy.daemon import host_cleanup
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.files.data_dir_lock import lock_data_dir
from tests.support.agent.container_tasks import make_task
from tests.support.agent.plain_tasks import is_alive, make_driver
from tests.support.network_namespaces import own_network

CONFIG = """
data_dir = "{0}"
client {{
  enabled = true
  servers = ["127.0.0.1"]
}}
plugin "docker" {{
  config {{
    endpoint = "unix://{0}/no-docker.sock"
  }}
}}
"""


async def start_task(tmp_path, alloc_id):
    paths = await HostDirectories(tmp_path / "alloc").build(alloc_id, "web", "")
    task = msgspec.structs.replace(
        make_task(tmp_path / "unused", ""),
        id=f"{alloc_id}/web",
        alloc_id=alloc_id,
        paths=paths,
        config={"command": "/bin/sleep", "args": ["600"]},
    )
    driver = make_driver()
    started = await driver.start(task)
    await driver.close()
    return started.handle.state["pid"], paths.secrets


def connect(settings, alloc_id):
    firewall = Firewall(settings.run_dir)
    networks = AllocNetworks(
        settings.run_dir, Plugins(settings.plugin_dirs), firewall, SystemClock()
    )
    record = Record(
        container=alloc_id,
        chain=chains.bridge(settings),
        runtime={"portMappings": [{"hostPort": 24310, "containerPort": 80, "protocol": "tcp"}]},
        bridge=settings.bridge,
        subnets=[settings.subnet],
    )
    networks.create(record)
    for step in range(networks.steps(record)):
        record = networks.add(record, step)
    networks.note(record)


@pytest.mark.real_time
def test_cleanup_waits_for_the_agent_and_its_tasks_and_then_leaves_nothing(
    tmp_path, monkeypatch, capsys
):
    # Other tests' agents use the default directory and the parent cgroup at the same time.
    settings = NetworkSettings(run_dir=str(tmp_path / "run"), bridge=f"npc{os.getpid()}")
    monkeypatch.setattr(host_cleanup, "network_settings", lambda _: settings)
    monkeypatch.setattr(host_cleanup.cgroups, "container_folders", lambda *_: [])
    (tmp_path / "agent.hcl").write_text(CONFIG.format(tmp_path))
    command = ["node", "cleanup", "-config", str(tmp_path / "agent.hcl")]
    alloc_id = SystemEntropy().uuid()
    pid, secrets = asyncio.run(start_task(tmp_path, alloc_id))
    with own_network():
        connect(settings, alloc_id)
        with lock_data_dir(tmp_path):
            assert main([*command, "-force"]) == 1
        assert "in use by another agent" in capsys.readouterr().err
        assert main(command) == 1
        assert "still running" in capsys.readouterr().err
        assert is_alive(pid)
        assert os.path.ismount(secrets)

        assert main([*command, "-force"]) == 0
        assert not is_alive(pid)
        assert not os.path.ismount(secrets)
        assert [name for _, name in socket.if_nameindex()] == ["lo"]
        rules = subprocess.run(["iptables-save"], check=True, capture_output=True, text=True).stdout
        assert "CNI" not in rules
        assert "NOMAD" not in rules.upper()
        assert not os.path.exists(settings.run_dir)
        assert main(command) == 0
