"""The documented Python API and the configurations of earlier releases work."""

import re
import subprocess
import sys
from importlib import import_module

import pytest

from nomadpy.config.load import load_text
from nomadpy.runtime.errors import ConfigError
from tests.support.docs.doc_blocks import ROOT

MANUAL = (ROOT / "docs/reference/sdk.md").read_text().partition("## Public Python API")[2]
AGENT = 'data_dir = "/data"\nserver { enabled = true }\n'


def run(program):
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert result.returncode == 0, result.stderr
    return result.stdout.strip()


def test_documented_names_exist():
    rows = re.findall(r"\| `(nomadpy\.[\w.]+)` \| (.*) \|", MANUAL)
    assert len(rows) > 10
    for module, names in rows:
        assert set(re.findall(r"\w+", names)) <= set(vars(import_module(module)))


def test_every_export_of_the_sdk_is_documented():
    rows = re.findall(r"\| `nomadpy\.sdk` \| (.*) \|", MANUAL)
    assert set(re.findall(r"\w+", " ".join(rows))) == set(import_module("nomadpy.sdk").__all__)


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
def test_an_invalid_value_is_rejected_with_its_line(block, name, value):
    with pytest.raises(ConfigError, match=rf"config\.hcl:3: {block}\.{name} must"):
        load_text(f"{AGENT}{block} {{ {name} = {value} }}")


@pytest.mark.parametrize(
    "text", ["audit { enable = true }", 'client { host_network "private" { cidr = "10/8" } }']
)
def test_invalid_security_setting_is_rejected(text):
    with pytest.raises(ConfigError, match=r"config\.hcl:3"):
        load_text(AGENT + text)
