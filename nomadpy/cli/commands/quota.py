"""The `quota` commands."""

import json
from typing import Any

from nomadpy.api_client.client import Client, escaped
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag
from nomadpy.cli.core.id_lookup import find_by_name, name_table
from nomadpy.cli.core.output import pairs, say, say_json, section, table, warn
from nomadpy.local.specs import schemas
from nomadpy.local.specs.spec_file import read_spec
from nomadpy.local.text_input import write_new

Row = dict[str, Any]

EXAMPLE = """name        = "default-quota"
description = "Limit the shared default namespace"

# Limits for this cluster's region. 0 means unlimited, and -1 disallows the resource.
limit {
  region = "global"
  region_limit {
    cpu         = 2500 # MHz
    memory      = 1000 # MiB
    memory_max  = 1000 # MiB
    allocations = 50

    device "nvidia/gpu" {
      count = 1
    }

    storage {
      variables    = 1000 # MiB
      host_volumes = "100 GiB"
    }
  }
}
"""
EXAMPLE_JSON: Row = {
    "Name": "default-quota",
    "Description": "Limit the shared default namespace",
    "Limits": [
        {
            "Region": "global",
            "RegionLimit": {
                "CPU": 2500,
                "MemoryMB": 1000,
                "MemoryMaxMB": 1000,
                "Allocations": 50,
                "Devices": [{"Name": "nvidia/gpu", "Count": 1}],
                "Storage": {"VariablesMB": 1000, "HostVolumesMB": 102400},
            },
        }
    ],
}


@command(
    "quota apply [options] <input>",
    "Create or update a quota from an HCL or JSON specification. Use - to read from stdin.\n\n"
    "To attach the quota to a namespace, run `nomadpy namespace apply -quota=QUOTA NAMESPACE`.",
    flags=(
        Flag("json", "Parse the file as JSON. The format is detected automatically by default."),
    ),
    operands=(1, 1),
    examples=("nomadpy quota apply quota.hcl",),
)
def apply(call: Call) -> int:
    """Create or update a quota."""
    quota = read_spec(call.operand(), schemas.QUOTA)
    call.client.put("/v1/quota", quota, doing="applying quota specification")
    say(f'Successfully applied quota specification "{quota.get("Name")}"!')
    if names := _zero_limits(quota):
        warn(f"A limit of 0 is unlimited: {', '.join(names)}. To allow none, use -1.")
    return 0


def _zero_limits(quota: Row) -> list[str]:
    names: list[str] = []
    for limit in quota.get("Limits") or []:
        allowed = limit.get("RegionLimit") or {}
        names += [name for name, key in _RESOURCES if allowed.get(key) == 0]
        names += [name for name, key in _STORAGE if (allowed.get("Storage") or {}).get(key) == 0]
        devices = allowed.get("Devices") or []
        names += [f"Device {device.get('Name')}" for device in devices if device.get("Count") == 0]
    return list(dict.fromkeys(names))


@command(
    "quota delete [options] <quota>",
    "Delete a quota. It must not be attached to any namespace.",
    operands=(1, 1),
)
def delete(call: Call) -> int:
    """Delete a quota."""
    name = call.operand()
    call.client.delete(f"/v1/quota/{escaped(name)}", doing="deleting quota")
    say(f'Successfully deleted quota "{name}"!')
    return 0


@command(
    "quota init [options] [<filename>]",
    "Create an example quota specification. The file name defaults to spec.hcl or spec.json.",
    flags=(Flag("json", "Write the specification as JSON."),),
    operands=(0, 1),
    general=False,
)
def init(call: Call) -> int:
    """Create an example quota specification."""
    as_json = call.options.on("json")
    path = call.operand() or ("spec.json" if as_json else "spec.hcl")
    write_new(path, json.dumps(EXAMPLE_JSON, indent=2) + "\n" if as_json else EXAMPLE)
    say(f"Example quota specification written to {path}")
    return 0


@command("quota list [options]", "List quotas.", flags=(JSON,))
def list_(call: Call) -> int:
    """List quotas."""
    rows = call.client.get("/v1/quotas", doing="retrieving quotas")
    if not call.formatted(rows):
        say(name_table(rows) if rows else "No quotas found")
    return 0


@command(
    "quota inspect [options] <quota>",
    "Print a quota and its usage as JSON.",
    flags=(JSON,),
    operands=(1, 1),
)
def inspect(call: Call) -> int:
    """Print a quota and its usage as JSON."""
    quota = find_by_name(call.client, "quota", call.operand())
    usage = _usage(call.client, quota["Name"])
    usages = {limit["Region"]: usage for limit in (quota["Limits"] or [])[:1]}
    report = {"Spec": quota, "Usages": usages}
    if not call.formatted(report):
        say_json(report)
    return 0


@command(
    "quota status [options] <quota>",
    "Show a quota's limits and current usage.",
    flags=(JSON,),
    operands=(1, 1),
)
def status(call: Call) -> int:
    """Show a quota's limits and usage."""
    quota = find_by_name(call.client, "quota", call.operand())
    if call.formatted(quota):
        return 0
    query = {"filter": f"Quota == {json.dumps(quota['Name'])}"}
    spaces = call.client.get("/v1/namespaces", query, doing="retrieving namespaces")
    users = [row["Name"] for row in spaces if row["Quota"] == quota["Name"]]
    rows = [
        ("Name", quota["Name"]),
        ("Description", quota["Description"]),
        ("Namespaces", ", ".join(users)),
    ]
    say(pairs(rows))
    show_limits(call.client, quota)
    return 0


def show_limits(client: Client, quota: Row) -> None:
    """Print each limit with its current usage."""
    used = _usage(client, quota["Name"])["Used"] or {}
    lines: list[list[object]] = []
    for limit in (quota["Limits"] or [])[:1]:  # the rest belong to other regions
        region_usage = (used.get(limit["Hash"]) or {}).get("RegionLimit") or {}
        lines += _lines(limit["RegionLimit"] or {}, region_usage)
    section("Quota Limits", table("Resource|Used|Limit", lines))


_RESOURCES = (
    ("CPU (MHz)", "CPU"),
    ("Cores", "Cores"),
    ("Memory (MiB)", "MemoryMB"),
    ("Memory Max (MiB)", "MemoryMaxMB"),
    ("Allocations", "Allocations"),
    ("External Services", "ExternalServices"),
    ("Host Names", "HostNames"),
)
_STORAGE = (
    ("Variables (MiB)", "VariablesMB"),
    ("Host Volumes (MiB)", "HostVolumesMB"),
    ("CSI Volumes (MiB)", "CSIVolumesMB"),
)


def _lines(limit: Row, used: Row) -> list[list[object]]:
    lines = [[name, used.get(key, 0), _format_limit(limit.get(key))] for name, key in _RESOURCES]
    counts = {device["Name"]: device["Count"] for device in used.get("Devices") or []}
    lines += [
        [f"Device {device['Name']}", counts.get(device["Name"], 0), _format_limit(device["Count"])]
        for device in limit.get("Devices") or []
    ]
    allowed, consumed = limit.get("Storage") or {}, used.get("Storage") or {}
    return [
        *lines,
        *([name, consumed.get(key, 0), _format_limit(allowed.get(key))] for name, key in _STORAGE),
    ]


def _format_limit(limit: int | None) -> str:
    return "inf" if not limit else str(max(0, limit))


def _usage(client: Client, name: str) -> Row:
    usage: Row = client.get(f"/v1/quota/usage/{escaped(name)}", doing="retrieving quota usage")
    return usage
