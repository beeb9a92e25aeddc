"""Consul's template functions, compared with consul-template 0.41.1 reading Consul 1.7.3 (see record_consul.py)."""

import base64
import json
import random
from pathlib import Path

import msgspec
import pytest

from nomadpy.agent.template import saved_state
from nomadpy.agent.template.messages import RenderRequest, Source
from nomadpy.agent.template.rendering import render
from nomadpy.jobspec.template.consul_queries import parse_query
from nomadpy.jobspec.template.inputs import Input, TemplateError

RECORDED = json.loads(Path(__file__).with_name("consul_functions.json").read_text())
KNOWN = [(Input(kind=kind, name=name), value) for kind, name, value in RECORDED["inputs"]]


def rendered(text, extra=()):
    return render(RenderRequest(source=Source(text=text), known=[*KNOWN, *extra]))


def key(name, value):
    return Input(kind="key", name=name), [{"Key": name, "Value": base64.b64encode(value).decode()}]


@pytest.mark.parametrize("template", RECORDED["outputs"], ids=lambda template: template[:90])
def test_output_matches_consul_template(template):
    result, expected = rendered(template), RECORDED["outputs"][template]
    assert result.missing == []
    assert (None if result.error else result.output.decode()) == expected, result.error


@pytest.mark.parametrize(
    ("template", "awaited"),
    [
        ('{{ key "none" }}', "key none"),
        ('{{ range safeLs "none" }}{{ end }}', "tree none"),
        ('{{ range safeTree "none" }}{{ end }}', "tree none"),
        ('{{ keyOrDefault "unread" "d" }}', "key unread"),
        ('{{ with node "unread" }}{{ .Node.Address }}{{ end }}', "node unread"),
        ('{{ range service "unread" }}{{ end }}', "service unread"),
    ],
)
def test_a_template_waits_for_what_is_missing_or_unread(template, awaited):
    result = rendered(template)
    assert (result.error, list(map(str, result.missing))) == ("", [awaited])


def test_binary_values_are_rendered_unchanged():
    assert rendered('{{ key "bin" }}', [key("bin", bytes(range(256)))]).output == bytes(range(256))


def test_errors_do_not_show_values():
    error = rendered('{{ key "password" | parseInt }}', [key("password", b"hunter2")]).error
    assert "parseInt" in error
    assert "hunter2" not in error


def test_job_and_allocation_ids_are_read_only_when_they_are_used():
    registrations = Input(kind="service", name="web", namespace="default")
    assert registrations not in rendered('{{ range service "web" }}{{ .ID }}{{ end }}').used
    template = '{{ range service "V2.web" }}{{ .JobID }}/{{ .AllocID }}{{ end }}'
    assert rendered(template).missing == [registrations]
    rows = [{"ID": "web-2", "JobID": "shop", "AllocID": "a2"}]
    assert rendered(template, [(registrations, rows)]).output == b"shop/a2"


def test_a_query_names_a_namespace_and_a_datacenter():
    assert parse_query("health", "eu.web?ns=team@dc2~_agent") == (
        Input(kind="health", name="web", namespace="team", datacenter="dc2"),
        "eu",
    )
    with pytest.raises(TemplateError, match="peers"):
        parse_query("health", "web?peer=other")


def test_random_queries_are_parsed_or_rejected():
    rng, accepted = random.Random(1), 0
    for _ in range(5000):
        text = "".join(rng.choices(["a", ".", "@", "?", "~", "/", "ns=", "&", "\n", "é"], k=5))
        for kind in ("key", "health", "node", "nodes", "catalog"):
            try:
                dependency = parse_query(kind, text).input
            except TemplateError:
                continue
            accepted += 1
            assert not set(dependency.name + dependency.namespace + dependency.datacenter) & set(
                "@?\n"
            )
    assert accepted > 100


def test_saved_state_stays_readable_for_an_agent_without_these_inputs():
    inputs = sorted([Input(kind="health", name="web"), Input(kind="variable", name="app")])
    memory = saved_state.Memory(seed=b"seed", started_ns=1, inputs=inputs)
    stored = saved_state.encode(memory)
    assert [entry["kind"] for entry in msgspec.msgpack.decode(stored)["inputs"]] == ["variable"]
    assert saved_state.decode(stored) == memory
