"""Programs and configurations written for the oldest releases still work, and so does the documented Python API."""

import re
import subprocess
import sys
from importlib import import_module

import pytest

from nomadpy.config.load import load_text, unused_settings
from nomadpy.runtime.errors import ConfigError
from tests.support.docs.doc_blocks import ROOT

MANUAL = (ROOT / "docs/reference/sdk.md").read_text().partition("## Public Python API")[2]
AGENT = 'data_dir = "/data"\nserver { enabled = true }\n'

# Each program also passes on its release.
PROGRAMS = {
    "e29ff513": """
from nomadpy.agent.agent import ADDRESS_ATTRIBUTE, Extensions, Overrides
from nomadpy.agent.hooks.order import standard_hooks
from nomadpy.models.calls import VariableApply
from nomadpy.models.network.middleware import DEFINITIONS
from nomadpy.runtime.errors import NomadError
from nomadpy.server.endpoint_base import Services
from nomadpy.server.job_admission.admission import admit
from nomadpy.server.jobs.reads import truth
from nomadpy.server.leader.duties import LeaderDuties
from nomadpy.server.variables.endpoints import check
from nomadpy.simulator import loop
from nomadpy.simulator.cluster import SimCluster
from unittest.mock import Mock


def rejection(function, *arguments):
    try:
        function(*arguments)
    except NomadError as error:
        return error.message


async def main():
    cluster = SimCluster(0, servers=1, clients=0, snapshot_entries=1000)
    await cluster.start()
    server = cluster.servers[0].process.server
    assert server.duties.broker.stats().ready == len(server.duties.blocked) == 0
    duties = LeaderDuties(server.core, run_blocking=None, make_root_key=None, keyring=None, outgoing=None)
    assert len(duties.loops()) == 19
    assert Services(server.core, None, None, duties, None, None, None, None, None).health is duties.health
    image = "nomadpy.internal/web@sha256:" + "0" * 64
    task = {"Name": "t", "Driver": "docker", "Config": {"image": image}}
    job = {"ID": "web", "TaskGroups": [{"Name": "g", "Tasks": [task]}]}
    assert "image" in rejection(admit, job, server.settings, server.core.snapshot())
    await cluster.close()


loop.run(main)
assert "middleware" in rejection(check, VariableApply(op="set", path=DEFINITIONS + "A", items={"a": "b"}))
assert truth({"all": ""}, "all") and ADDRESS_ATTRIBUTE
assert Overrides(csi_host=None, state=None) and Extensions(vault_listeners=None, servers=None)
parts = "credentials devices directories migration node services templates vaults clock artifacts csi drivers"
hooks = standard_hooks(**{name: Mock() for name in parts.split()})
assert [type(hook).__name__.removesuffix("Hook") for hook in hooks.tasks] == (
    "Identity Vault Secrets Payload Devices CSIPlugin Volumes Artifact Templates Values TaskServices".split()
)
""",
    "8c33f22e": """
from types import SimpleNamespace

from nomadpy.daemon.certificates.renewal import due_in_s
from nomadpy.models.cluster.operator import ServerHealth
from nomadpy.provisioning.operations.reboot import missing_servers

servers = [ServerHealth(id=name, name=name, voter=True, healthy=name != "c") for name in "abc"]
assert missing_servers(host=SimpleNamespace(ids=["a"]), servers=servers, agents=[]) == ["c"]
assert due_in_s(begins_ns=0, ends_ns=3 * 10**9, now_ns=0) == 2
""",
    "f042360d": """
from nomadpy.api_client.client import Answered, Client, Settings
from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.hints import proposed

error = CliError("no response", away=True)
assert error.away
error.away = False
assert not error.away
client = Client(Settings())
client.raw = lambda *_, **__: Answered(200, {"x-nomad-index": "7"}, b"[]")
assert client.ask("GET", "/v1/jobs", doing="listing") == ([], 7)
assert proposed(Settings(), "job status") == "nomadpy job status"
""",
    "7652b5c": """
from nomadpy import mutations
from nomadpy.errors import ConfigError
from nomadpy.hcl.parser import parse, parse_json
from nomadpy.hcl.source import HclError
from nomadpy.jobspec.patterns import compile_regexp, regexp_fault
from nomadpy.models.host_volume import group_of

(block,) = parse('job "web" { count = 2 }').body.items
assert (block.type, block.labels[0].text, block.body.items[0].value.value) == ("job", "web", 2)
assert parse_json('{"a": 1}').body.items[0].name == "a"
try:
    parse("a = ")
except HclError as error:
    assert ":1,3" in str(error)
else:
    raise AssertionError
assert compile_regexp("a+").fullmatch("aa") and "missing closing" in regexp_fault("(")
assert group_of(None, "web") is None
assert len(mutations.MUTATIONS) == 16
mutations.apply(None, {}, None)
try:
    mutations.apply(None, {"NOMADPY_MUTATION": "lose-job"}, None)
except ConfigError:
    pass
else:
    raise AssertionError
""",
    "0b19932c": """
from nomadpy.chaos.history import Call, Op
from nomadpy.hcl.faults import FaultError, HclFaultsError, NamedText
from nomadpy.jobspec.faults import format_errors, nested
from nomadpy.scheduler.scaling.policy import read_duration

assert "* bad" in format_errors(faults=["bad"]) and nested("Task", faults=[]) == []
text, fault = NamedText("a.hcl", "a = 1"), FaultError(0, 1, "Bad", "name").fault
assert text.brief(fault=fault) == "a.hcl:1,1-2: Bad; name"
assert HclFaultsError([(text, fault)]).faults == [(text, fault)]
assert read_duration({"wait": "2s"}, "wait", 0, faults=[]) == 2 * 10**9
op = Op(time=0, process=0, type="ok", f="read", key="counter")
assert "read counter" in Call(invoke=op, done=op).told()
""",
}


def run(program):
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert result.returncode == 0, result.stderr
    return result.stdout.strip()


@pytest.mark.parametrize("release", PROGRAMS)
def test_program_for_an_old_release_runs(release):
    assert run(PROGRAMS[release] + "print('passed')") == "passed"


def test_current_names_load_no_compatibility_code():
    program = """
import sys
finders = list(sys.meta_path)
import nomadpy
assert sys.meta_path[1:] == finders
import nomadpy.daemon.main, nomadpy.daemon.process, nomadpy.cli.main
print([name for name in sys.modules if name.startswith("nomadpy._compat.")])
"""
    assert run(program) == "[]"


def test_documented_names_exist():
    rows = re.findall(r"\| `(nomadpy\.[\w.]+)` \| (.*) \|", MANUAL)
    assert len(rows) > 10
    for module, names in rows:
        assert set(re.findall(r"\w+", names)) <= set(vars(import_module(module)))


def test_documented_example_prints_its_comment():
    (example,) = re.findall(r"```python\n(.*?)```", MANUAL, re.DOTALL)
    assert run(example) == example.rpartition("# ")[2].strip()


@pytest.mark.parametrize(
    ("block", "name", "value"),
    [
        ("server", "job_max_count", "-1"),
        ("client", "bridge_network_name", '"two words"'),
        ("client", "bridge_network_subnet", '"10.0.0.1/8"'),
        ("client", "bridge_network_subnet_ipv6", '"10.0.0.0/8"'),
    ],
)
def test_formerly_ignored_value_warns_and_uses_the_default(block, name, value):
    config = load_text(f"{AGENT}{block} {{ {name} = {value} }}")
    assert getattr(config, block) == getattr(load_text(AGENT), block)
    (warning,) = unused_settings(config)
    assert warning.startswith(f"config.hcl:3: {block}.{name} must")
    assert "using the default" in warning


@pytest.mark.parametrize(
    "text", ["audit { enable = true }", 'client { host_network "private" { cidr = "10/8" } }']
)
def test_invalid_security_setting_is_rejected(text):
    with pytest.raises(ConfigError, match=r"config\.hcl:3"):
        load_text(AGENT + text)
