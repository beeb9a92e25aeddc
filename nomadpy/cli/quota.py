"""`quota ...`: create, change, show and delete quotas."""

from __future__ import annotations

import json
from typing import Any

from nomadpy.cli.client import Client, escaped
from nomadpy.cli.command import JSON, Call, command
from nomadpy.cli.errors import CliError
from nomadpy.cli.files.spec_file import Field, Part, Schema, mebibytes, number, read_spec, text
from nomadpy.cli.files.text_input import write_new
from nomadpy.cli.flags import Flag
from nomadpy.cli.output import pairs, say, say_json, section, table

Row = dict[str, Any]

SCHEMA: Schema = {
    "name": Field("Name", text),
    "description": Field("Description", text),
    "limit": Part(
        "Limits",
        {
            "region": Field("Region", text),
            "variables_limit": Field("VariablesLimit", number),
            "region_limit": Part(
                "RegionLimit",
                {
                    "cpu": Field("CPU", number),
                    "cores": Field("Cores", number),
                    "memory": Field("MemoryMB", number),
                    "memory_max": Field("MemoryMaxMB", number),
                    "allocations": Field("Allocations", number),
                    "device": Part("Devices", {"count": Field("Count", number)}, "Name", many=True),
                    "storage": Part(
                        "Storage",
                        {
                            "variables": Field("VariablesMB", mebibytes),
                            "host_volumes": Field("HostVolumesMB", mebibytes),
                        },
                    ),
                },
            ),
        },
        many=True,
    ),
}
EXAMPLE = """name        = "default-quota"
description = "Limit the shared default namespace"

# The region of this cluster. 0 is no limit, and -1 allows nothing.
limit {
  region = "global"
  region_limit {
    cores       = 0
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
                "Cores": 0,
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
    "Create a quota, or change one. The specification is HCL or JSON; - reads it from standard input.\n"
    "Namespaces get it by `nomadpy namespace apply -quota=QUOTA NAMESPACE`.",
    flags=(Flag("json", "The file is JSON (also found out without the flag)."),),
    operands=(1, 1),
    examples=("nomadpy quota apply quota.hcl",),
)
def apply(call: Call) -> int:
    """Write it."""
    quota = read_spec(call.operand(), SCHEMA)
    call.client.put("/v1/quota", quota, doing="applying quota specification")
    say(f'Successfully applied quota specification "{quota.get("Name")}"!')
    return 0


@command("quota delete [options] <quota>", "Delete a quota that no namespace has.", operands=(1, 1))
def delete(call: Call) -> int:
    """Delete it."""
    name = call.operand()
    call.client.delete(f"/v1/quota/{escaped(name)}", doing="deleting quota")
    say(f'Successfully deleted quota "{name}"!')
    return 0


@command(
    "quota init [options] [<filename>]",
    "Write an example specification of a quota, spec.hcl or spec.json without a name.",
    flags=(Flag("json", "Write JSON."),),
    operands=(0, 1),
    general=False,
)
def init(call: Call) -> int:
    """Write a file that does not exist yet."""
    as_json = call.options.on("json")
    path = call.operand() or ("spec.json" if as_json else "spec.hcl")
    write_new(path, json.dumps(EXAMPLE_JSON, indent=2) + "\n" if as_json else EXAMPLE)
    say(f"Example quota specification written to {path}")
    return 0


@command("quota list [options]", "List quotas.", flags=(JSON,))
def list_(call: Call) -> int:
    """List."""
    rows = call.client.get("/v1/quotas", doing="retrieving quotas")
    if not call.formatted(rows):
        say(_table(rows) if rows else "No quotas found")
    return 0


@command(
    "quota inspect [options] <quota>",
    "Print a quota, and what is used of it, as JSON.",
    flags=(JSON,),
    operands=(1, 1),
)
def inspect(call: Call) -> int:
    """Print both."""
    quota = _find(call.client, call.operand())
    usage = _usage(call.client, quota["Name"])
    usages = {limit["Region"]: usage for limit in (quota["Limits"] or [])[:1]}
    found = {"Spec": quota, "Usages": usages}
    if not call.formatted(found):
        say_json(found)
    return 0


@command(
    "quota status [options] <quota>",
    "Show the limits of a quota, and what is used of them.",
    flags=(JSON,),
    operands=(1, 1),
)
def status(call: Call) -> int:
    """Show it."""
    quota = _find(call.client, call.operand())
    if call.formatted(quota):
        return 0
    spaces = call.client.get("/v1/namespaces", doing="retrieving namespaces")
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
    """Every limit with what is used of it."""
    used = _usage(client, quota["Name"])["Used"] or {}
    lines: list[list[object]] = []
    for limit in (quota["Limits"] or [])[:1]:  # the others are those of other regions
        taken = (used.get(limit["Hash"]) or {}).get("RegionLimit") or {}
        lines += _lines(limit["RegionLimit"] or {}, taken)
    section("Quota Limits", table("Resource|Used|Limit", lines))


_RESOURCES = (
    ("CPU (MHz)", "CPU"),
    ("Cores", "Cores"),
    ("Memory (MiB)", "MemoryMB"),
    ("Memory Max (MiB)", "MemoryMaxMB"),
    ("Allocations", "Allocations"),
)
_STORAGE = (("Variables (MiB)", "VariablesMB"), ("Host Volumes (MiB)", "HostVolumesMB"))


def _lines(limit: Row, used: Row) -> list[list[object]]:
    lines = [[name, used.get(key, 0), _most(limit.get(key))] for name, key in _RESOURCES]
    counts = {one["Name"]: one["Count"] for one in used.get("Devices") or []}
    lines += [
        [f"Device {one['Name']}", counts.get(one["Name"], 0), _most(one["Count"])]
        for one in limit.get("Devices") or []
    ]
    allowed, taken = limit.get("Storage") or {}, used.get("Storage") or {}
    return [*lines, *([name, taken.get(key, 0), _most(allowed.get(key))] for name, key in _STORAGE)]


def _most(limit: int | None) -> str:
    return "inf" if not limit else str(max(0, limit))


def _usage(client: Client, name: str) -> Row:
    usage: Row = client.get(f"/v1/quota/usage/{escaped(name)}", doing="retrieving quota usage")
    return usage


def _table(rows: list[Row]) -> str:
    return table("Name|Description", [[row["Name"], row["Description"]] for row in rows])


def _find(client: Client, wanted: str) -> Row:
    """The one quota of this name, or whose name begins so. Raises CliError."""
    rows: list[Row] = client.get("/v1/quotas", {"prefix": wanted}, doing="retrieving quotas")
    found = [row for row in rows if row["Name"] == wanted] or rows
    if not found:
        raise CliError(f'No quota "{wanted}". See them with: nomadpy quota list')
    if len(found) > 1:
        raise CliError(f"Prefix matched multiple quotas\n\n{_table(found)}")
    return found[0]
