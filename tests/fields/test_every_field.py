"""No field is parsed and then never used. See README.md."""

import functools
import json
import re
import subprocess
import sys

import pytest

from nomadpy.config.load import load_text
from nomadpy.config.unused import _reason, unused_settings
from nomadpy.models.base import Duration
from tests.fields import ledger
from tests.fields.inventory import all_fields, by_path
from tests.fields.jobs import is_reported
from tests.support.selection import TESTS

IN_SHARED_BLOCKS = (
    "job.group.service.connect.sidecar_task.",
    *(
        f"job.group.service.identity.{name}"
        for name in ("name", "service_name", "env", "file", "change_")
    ),
    *(
        f"job.group.task.resources.network.{name}"
        for name in ("mode", "hostname", "dns", "cni", "port.host_network")
    ),
    "agent.client.server_join.start_join",
)
"""Fields that have a tested effect elsewhere, and none at this place."""

PROOFS = ("agent", "mutation", "named")
ABOUT_RESOURCES = re.compile(
    r"agent\.client\.(reserved\.|pressure\.|host_network\.|gc_|node_|default_|device\.ids"
    r"|\w*(cpu|cores|memory|disk|dynamic_port|speed|kill_timeout)\w*$)"
    r"|agent\.server\.(default_scheduler_config\.|job_(default|max)_)"
)
"""The settings that decide what a node offers, where work runs and when it is removed."""


def identity(field):
    return field.struct, field.attribute


def warns(field):
    """Whether a user who sets the field is told that it has no effect."""
    if field.steps:
        return is_reported(field)
    kind, *names = field.path.split(".")
    if kind == "plugin":
        names = ["plugin", names[0], "config", *names[1:]]
    elif kind != "agent":
        return False
    elif names[0] == "plugin":
        names.insert(1, "docker")
    if _reason(".".join(names)) is None:
        return False
    return any(f"{names[-1]} has no effect" in line for line in agent_warnings(field, names))


def agent_warnings(field, names):
    value = "1s" if field.info.type == Duration else field.default
    if names[0] == "keyring":
        names = ["keyring", "aead", *names[1:]]
    if value == {}:
        value = {"key": "value"}
    if names[:2] == ["client", "fingerprint"]:
        names = [*names[:2], "cpu", *names[2:]]
    for name in reversed(names):
        value = {name: value}
    settings = {"data_dir": "/nonexistent"} | value
    settings.setdefault("server", {})["enabled"] = True
    return unused_settings(load_text(json.dumps(settings)))


def unaccounted(entries):
    tested = {identity(by_path()[entry.field]) for entry in entries}
    return [
        field.path
        for field in all_fields()
        if (
            identity(field) not in tested
            or (field.struct and field.path.startswith(IN_SHARED_BLOCKS))
        )
        and not warns(field)
    ]


def test_every_field_has_a_test_of_its_effect_or_a_warning():
    assert unaccounted(ledger.entries()) == [], "see tests/fields/README.md"


def test_a_field_with_neither_is_found():
    removed = ["job.priority", "host_volume.parameters", "agent.datacenter", "config.docker.tty"]
    assert (
        unaccounted([entry for entry in ledger.entries() if entry.field not in removed]) == removed
    )


def test_every_setting_about_resources_is_observed_on_a_real_agent():
    observed = {entry.field for entry in ledger.entries() if entry.proof == "agent"}
    unobserved = [
        field.path
        for field in all_fields()
        if ABOUT_RESOURCES.match(field.path) and field.path not in observed and not warns(field)
    ]
    assert unobserved == [], "add a test to tests/fields/test_resource_settings.py"


def test_every_listed_test_exists():
    source = functools.cache(lambda path: path.read_text() if path.exists() else "")
    missing = []
    for entry in ledger.entries():
        file, name = entry.test.partition("[")[0].split("::")
        if f"def {name}(" not in source(TESTS / file) or entry.proof not in PROOFS:
            missing.append(entry)
    assert missing == [], "update tests/fields/effects.tsv"


@pytest.mark.long
@pytest.mark.real_time
def test_each_listed_test_fails_when_its_field_is_ignored():
    subprocess.run([sys.executable, "-m", "tests.fields"], cwd=TESTS.parent, check=True)
