"""Device blocks in the client configuration, and the plugins built from them."""

import json

import pytest

from nomadpy.agent.devices.declared import DeclaredPlugin
from nomadpy.agent.devices.external import ExternalPlugin
from nomadpy.agent.devices.nvidia import NvidiaPlugin
from nomadpy.config.load import load_text
from nomadpy.config.model import Config
from nomadpy.daemon.setup.devices import build_devices, declared, driver_plugins, numa_nodes
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import ConfigError
from tests.support.agent.agent_world import LoopClock

BASE = 'data_dir = "/var/lib/nomadpy"\nbind_addr = "127.0.0.1"\n'
CLIENT = 'client {\n  enabled = true\n  servers = ["127.0.0.1"]\n'
FULL = """
  device "acme/gpu/T4" {
    ids = ["a", "b"]
    attributes { memory = "16 GiB" }
    env { ACME = "${device.ids}" }
    device_nodes = ["/dev/ctl"]
    permissions  = "rw"
    mount "/opt/acme" {
      target    = "/usr/lib/acme"
      read_only = true
    }
    instance "c" {
      device_nodes = ["/dev/c:/dev/gpu"]
      pci_bus_id   = "00000000:3B:00.0"
      numa_node    = 1
    }
  }
  device_plugin "fpga" {
    command = "/opt/fpga"
    args    = ["-v"]
    config {
      depth = 3
    }
    fingerprint_interval = "10s"
  }
"""


def load(blocks: str, extra: str = "") -> Config:
    return load_text(f"{BASE}{CLIENT}{blocks}}}\n{extra}")


def test_declared_devices_reach_the_agent_as_they_are_written() -> None:
    config = load(FULL)
    (model,) = declared(config.client.device)
    assert (model.vendor, model.type, model.name) == ("acme", "gpu", "T4")
    assert [instance.id for instance in model.instances] == ["a", "b", "c"]
    last = model.instances[2]
    assert [(n.host_path, n.task_path, n.permissions) for n in last.nodes] == [
        ("/dev/c", "/dev/gpu", "rw")
    ]
    assert model.nodes[0].task_path == "/dev/ctl"
    assert model.env == {"ACME": "${device.ids}"}
    assert (model.mounts[0].host_path, model.mounts[0].task_path) == ("/opt/acme", "/usr/lib/acme")
    assert numa_nodes(config.client.device) == {"0000:3b:00.0": 1}


def test_plugins_are_built_in_their_order_with_their_settings() -> None:
    config = load(FULL)
    first, second, third = build_devices(config, LoopClock(), SeededEntropy(1))._plugins
    assert isinstance(first, DeclaredPlugin)
    assert isinstance(second, NvidiaPlugin)
    assert isinstance(third, ExternalPlugin)
    assert (third.name, third.interval_s) == ("fpga", 10.0)
    assert third._settings.config == {"depth": 3}


def test_devices_can_be_declared_in_json() -> None:
    text = json.dumps(
        {
            "data_dir": "/d",
            "bind_addr": "127.0.0.1",
            "client": {
                "enabled": True,
                "servers": ["127.0.0.1"],
                "device": {"acme/gpu/T4": {"instance": {"a": {"device_nodes": ["/dev/null"]}}}},
            },
        }
    )
    (model,) = declared(load_text(text, name="client.json").client.device)
    assert model.instances[0].nodes[0].host_path == "/dev/null"


def test_the_nvidia_plugin_uses_nomads_names_and_settings() -> None:
    for name in ("nvidia", "nomad-device-nvidia", "nvidia-gpu"):
        block = f'plugin "{name}" {{\n config {{\n ignored_gpu_ids = ["x"]\n fingerprint_period = "5s"\n }}\n}}\n'
        config = load("", block)
        (plugin,) = build_devices(config, LoopClock(), SeededEntropy(1))._plugins
        assert isinstance(plugin, NvidiaPlugin)
        assert plugin.interval_s == 5.0
        assert plugin._settings.ignored_gpu_ids == ["x"]
        assert driver_plugins(config.plugins) == {}
    off = load("", 'plugin "nvidia" {\n config {\n enabled = false\n }\n}\n')
    assert build_devices(off, LoopClock(), SeededEntropy(1))._plugins == []


@pytest.mark.parametrize(
    "setting", ['fingerprint_period = "soon"', "perid = 1", 'fingerprint_period = "0s"']
)
def test_an_invalid_nvidia_setting_is_reported(setting: str) -> None:
    config = load("", f'plugin "nvidia" {{\n config {{\n {setting}\n }}\n}}\n')
    with pytest.raises(ConfigError, match='plugin "nvidia"'):
        build_devices(config, LoopClock(), SeededEntropy(1))


@pytest.mark.parametrize(
    ("block", "message"),
    [
        ('device "gpu" { ids = ["a"] }', "must be named VENDOR/TYPE/MODEL"),
        ('device "a//b" { ids = ["a"] }', "must be named VENDOR/TYPE/MODEL"),
        ('device "a/b/c" { }', "has no devices"),
        ('device "a/b/c" { ids = ["x", "x"] }', "lists device 'x' twice"),
        ('device "a/b/c" {\n ids = ["x"]\n instance "x" {}\n }', "lists device 'x' twice"),
        ('device "a/b/c" { ids = [""] }', "device ID that is empty"),
        ('device "a/b/c" { ids = ["x,y"] }', "contains a comma"),
        ('device "a/b/c" {\n ids = ["x"]\n permissions = "x"\n }', "combination of r, w and m"),
        ('device "a/b/c" {\n ids = ["x"]\n device_nodes = ["dev"]\n }', "absolute path"),
        ('device "a/b/c" {\n ids = ["x"]\n mount "rel" {}\n }', "absolute paths"),
        ('device "a/b/c" {\n instance "x" {\n numa_node = 1\n }\n }', "requires pci_bus_id"),
        ('device "a/b/c" {\n ids = ["x"]\n memory = "1"\n }', "unknown setting 'memory'"),
        ('device "a/b/c" {\n instance "x" {\n bus = "1"\n }\n }', "unknown setting 'bus'"),
        ('device_plugin "x" { command = "x" }', "absolute path"),
        (
            'device_plugin "x" {\n command = "/x"\n timeout = "0s"\n }',
            "timeout must be greater than zero",
        ),
        ('device_plugin "x" { comand = "/x" }', "unknown setting 'comand'"),
    ],
)
def test_invalid_settings_are_rejected_by_name(block: str, message: str) -> None:
    with pytest.raises(ConfigError) as caught:
        load(block + "\n")
    assert message in str(caught.value)


@pytest.mark.parametrize("name", ["nvidia", "declared"])
def test_an_external_plugin_cannot_use_a_builtin_name(name: str) -> None:
    config = load(
        f'device "a/b/c" {{ ids = ["x"] }}\ndevice_plugin "{name}" {{ command = "/x" }}\n'
    )
    with pytest.raises(ConfigError, match="the name is already in use"):
        build_devices(config, LoopClock(), SeededEntropy(1))
