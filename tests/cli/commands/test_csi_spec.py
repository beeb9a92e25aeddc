"""CSI volume specifications."""

import contextlib
import json
import random

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.cli.files import csi_spec
from nomadpy.cli.files.volume_spec import read_spec

SPEC = """
id = "db"
type = "csi"
plugin_id = "ebs"
capacity_min = "10GiB"
capacity_max = "20G"
access_mode = "single-node-writer"
attachment_mode = "file-system"
secrets { password = "x" }
context = { port = 2049 }
topology_request {
  required {
    topology { segments { "example.com/zone" = "a" } }
    topology { segments = { rack = "R1" } }
  }
}
"""


@pytest.mark.parametrize("text", [SPEC, SPEC.replace("\n", "\r\n")])
def test_blocks_and_maps_become_the_fields_of_the_api(text):
    assert read_spec(text, name="v.hcl") == {
        "Type": "csi",
        "ID": "db",
        "PluginID": "ebs",
        "RequestedCapacityMin": 10 << 30,
        "RequestedCapacityMax": 20 * 10**9,
        "RequestedCapabilities": [
            {"AccessMode": "single-node-writer", "AttachmentMode": "file-system"}
        ],
        "Secrets": {"password": "x"},
        "Context": {"port": "2049"},
        "RequestedTopologies": {
            "Required": [{"Segments": {"example.com/zone": "a"}}, {"Segments": {"rack": "R1"}}]
        },
    }


def test_both_examples_describe_the_same_volume():
    as_json = json.dumps(csi_spec.EXAMPLE_JSON)
    assert read_spec(csi_spec.EXAMPLE_HCL, name="v") == read_spec(as_json, name="v")


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ('plugin = "x"', "unknown CSI volume field 'plugin'"),
        ('mount_options { mount_flags = "ro" }', "must be a list"),
        ("topology_request { wanted {} }", "unknown field 'wanted' in topology_request"),
    ],
)
def test_errors_are_reported(line, message):
    with pytest.raises(CliError, match=message):
        read_spec(f'type = "csi"\n{line}\n', name="v.hcl")


def test_damaged_files_fail_only_with_an_error_message():
    rng = random.Random(1)
    words = (SPEC + csi_spec.EXAMPLE_HCL).split(" ")
    for _ in range(300):
        damaged = SPEC.split(" ")
        damaged[rng.randrange(len(damaged))] = rng.choice([*words, "[1]", "{}", "null"])
        with contextlib.suppress(CliError):
            read_spec(" ".join(damaged), name="v.hcl")
