"""A protection that would have no effect is rejected."""

import pytest

from nomadpy.hcl.diagnostics import NamedText
from nomadpy.jobspec.canonical.canonicalize import canonicalize
from nomadpy.jobspec.hcl.job import parse_job
from nomadpy.jobspec.validation.job import validate

SCHEDULE = 'schedule {\ncron {\nstart = "0 9 * * *"\nend = "0 17"\n}\n}'


@pytest.mark.parametrize(
    ("group", "task", "expected"),
    [
        ("", SCHEDULE, "use a periodic job"),
        ("", 'vault { policies = ["db"] }', "token_policies"),
        ("", "kill_timeout = 30", 'kill_timeout = "30s"'),
        ("", 'resources {\nnetwork { mode = "bridge" }\n}', "resources.network.mode"),
        ("", 'resources {\nnetwork {\nport "a" { host_network = "b" }\n}\n}', "port.host_network"),
        ("", 'meta { nomadpy_private_ports = "db" }', "only in a group's meta"),
        ('meta { nomadpy_private_ports = "db" }', "", "not a port label"),
        ('network { ip = "10.0.0.1" }', "", "network.ip"),
        ('consul { namespace = "staging" }', "", "consul.namespace"),
    ],
)
def test_the_error_names_the_setting_or_its_replacement(group, task, expected):
    text = f'job "a" {{\ngroup "g" {{\n{group}\ntask "t" {{\ndriver = "docker"\n{task}\n}}\n}}\n}}'
    (error,) = validate(canonicalize(parse_job(NamedText("a.hcl", text), functions={})))
    assert expected in error
