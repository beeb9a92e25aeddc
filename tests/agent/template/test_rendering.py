"""The template language: compatibility with consul-template, differences and limits.

consul_template.jsonl has the output of consul-template 0.41 with CT_X="env x", or part of its error message.
"""

import json
from pathlib import Path
from typing import Any

import pytest

from nomadpy.agent.template.messages import Rendered, RenderRequest, Source
from nomadpy.agent.template.rendering import render
from nomadpy.jobspec.template.functions import unsupported
from nomadpy.jobspec.template.inputs import Input

SECOND = 1_000_000_000
RECORDED = [
    json.loads(line)
    for line in (Path(__file__).parent / "consul_template.jsonl").read_text().splitlines()
]
DIFFERENCES = {
    '{{ "a: 1\\nb: [x, y]" | parseYAML | toJSON }}': (
        '{"a":1,"b":["x",true]}',
        "there the types of its YAML library do not fit its JSON library",
    ),
    '{{ "a" | printf "%s-%05d" "x" }}': (
        "x-%!d(string=a)",
        "the complaint about a wrong type is padded there",
    ),
    '{{ file "/nonexistent/x" }}': (
        None,
        "a file that is not there is waited for, as a variable is",
    ),
}
VARIABLE = Input(kind="variable", name="app", namespace="default")
SERVICE = Input(kind="service", name="db", namespace="default")
KNOWN: list[tuple[Input, Any]] = [
    (
        VARIABLE,
        {
            **{"Namespace": "default", "Path": "app", "CreateIndex": 3, "ModifyIndex": 4},
            **{"CreateTime": 0, "ModifyTime": SECOND, "Items": {"user": "al", "pass": "hunter2"}},
        },
    ),
    (
        SERVICE,
        [
            {
                **{"ID": name, "ServiceName": "db", "NodeID": "n", "JobID": "db", "AllocID": name},
                **{"Address": f"10.0.0.{name}", "Port": 5432, "Datacenter": "dc1", **extra},
            }
            for name, extra in (
                ("1", {"Tags": ["main", "eu"]}),
                ("2", {"Tags": None, "Status": "failure"}),
            )
        ],
    ),
    (
        Input(kind="health", name="db"),
        [
            {
                "Node": {"Node": "n", "Address": f"10.0.0.{name}"},
                "Service": {"ID": name, "Service": "db"},
                "Checks": [{"CheckID": name, "Status": status}],
            }
            for name, status in (("1", "passing"), ("2", "critical"))
        ],
    ),
]


def rendered(text: str, **kwargs: Any) -> Rendered:
    source = Source(text=text, **kwargs.pop("source", {}))
    fields = {"known": KNOWN, "environment": {"CT_X": "env x"}, "seed": b"seed", **kwargs}
    return render(RenderRequest(source=source, now_ns=1_800_000_000 * SECOND, **fields))


def output(text: str, **kwargs: Any) -> str:
    result = rendered(text, **kwargs)
    assert (result.error, result.missing) == ("", [])
    return result.output.decode()


@pytest.mark.parametrize("case", RECORDED, ids=lambda case: case["template"][:50])
def test_output_matches_consul_template(case: dict[str, str]) -> None:
    result = rendered(case["template"])
    if case["template"] in DIFFERENCES:
        expected, _ = DIFFERENCES[case["template"]]
        assert (result.output.decode() if expected else None) == expected or result.missing
    elif "output" in case:
        assert (result.error, result.output.decode()) == ("", case["output"])
    else:
        assert result.error


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('{{ with nomadVar "app" }}{{ .user }}:{{ .pass }}{{ .none }}{{ end }}', "al:hunter2"),
        ('{{ range $k, $v := nomadVar "app" }}{{ $k }}={{ $v }} {{ end }}', "pass=hunter2 user=al "),
        ('{{ range (nomadVar "app").Tuples }}{{ .K }}={{ .V }} {{ end }}', "pass=hunter2 user=al "),
        ('{{ (nomadVar "app").Metadata.ModifyIndex }} {{ (nomadVar "app").Parent.Path }}', "4 app"),
        ('{{ nomadVar "app@default" | toJSON }}', '{"pass":"hunter2","user":"al"}'),
        ('{{ nomadVarExists "app" }}', "true"),
        ('{{ range nomadService "db" }}{{ .Address }}:{{ .Port }} {{ end }}', "10.0.0.1:5432 10.0.0.2:5432 "),
        ('{{ range service "db" }}{{ .Address }}{{ end }}', "10.0.0.1"),
        ('{{ range service "db|any" }}{{ .Status }} {{ end }}', "passing critical "),
        ('{{ range nomadService "eu.db" }}{{ .ID }}{{ end }}', "1"),
        ('{{ range $tag, $rows := nomadService "db" | byTag }}{{ $tag }}{{ len $rows }} {{ end }}', "eu1 main1 "),
        ('{{ "a:1,b:2" | splitToMap "," ":" | toJSON }}', '{"a":"1","b":"2"}'),
        ('{{ "1.10" | regexReplaceAll "(\\\\d)\\\\.(\\\\d+)" "${2}x$1$$" }}', "10x1$"),
        ('{{ timestamp }} {{ timestamp "2006-01-02" }} {{ timestamp "unix" }}', "2027-01-15T08:00:00Z 2027-01-15 1800000000"),
        ('{{ "[1,[2]]" | parseJSON | toTOML }}', None),
        ('{{ "{\\"a\\":[{\\"b\\":1},{\\"b\\":\\"x y\\"}]}" | parseJSON | toTOML }}', '[[a]]\n  b = 1\n\n[[a]]\n  b = "x y"'),
    ],
)  # fmt: skip
def test_functions_return_the_expected_output(text: str, expected: str | None) -> None:
    if expected is None:
        assert "toTOML: expected a map" in rendered(text).error
    else:
        assert output(text) == expected


def test_binary_data_is_rendered_unchanged() -> None:
    assert rendered('{{ "//79AA==" | base64Decode }}').output == b"\xff\xfe\xfd\x00"


def test_rendering_is_deterministic() -> None:
    text = '{{ sprig_htpasswd "u" "p" }}{{ sprig_randInt 1 99999 }}{{ "x" | sprig_encryptAES "k" }}'
    assert output(text) == output(text) != output(text, seed=b"other")


def test_missing_inputs_are_listed_without_follow_on_errors() -> None:
    result = rendered('{{ nomadVarExists "y@ns" }}{{ (nomadVar "x").n | parseInt | divide 0 }}')
    assert [str(dependency) for dependency in result.missing] == [
        "nomadVar x@default",
        "nomadVar y@ns",
    ]
    assert result.error == ""
    absent = [(Input(kind="variable", name="x", namespace="default"), None)]
    assert output('{{ nomadVarExists "x" }}', known=absent) == "false"
    assert rendered('{{ nomadVar "x" }}', known=absent).missing == [absent[0][0]]


def test_missing_keys_are_errors_if_configured() -> None:
    strict = {"source": {"strict": True}}
    assert "'none'" in rendered('{{ (nomadVar "app").none }}', **strict).error
    assert output('{{ (nomadVar "app").user }}', **strict) == "al"


def test_delimiters_can_be_chosen() -> None:
    assert output("{{ x }} [[ add 1 2 ]]", source={"left": "[[", "right": "]]"}) == "{{ x }} 3"


@pytest.mark.parametrize("name", sorted(unsupported.REASONS))
def test_unavailable_functions_report_the_reason(name: str) -> None:
    assert unsupported.REASONS[name] in rendered(f'{{{{ {name} "x" }}}}').error


def test_an_operator_forbids_functions() -> None:
    assert "function_denylist" in rendered('{{ env "CT_X" }}', denied=["env"]).error


@pytest.mark.parametrize(
    "text",
    [
        '{{ ("x").__class__ }}',
        '{{ ("x").format }}',
        "{{ (loop 3).__init__ }}",
        "{{ scratch.__class__ }}",
        "{{ scratch._values }}",
        '{{ (nomadVar "app").user.encode }}',
        "{{ env.__globals__ }}",
    ],
)
def test_templates_do_not_reach_into_python(text: str) -> None:
    result = rendered(text)
    assert result.error or result.output in (b"<no value>", b"")


@pytest.mark.parametrize(
    ("text", "limit"),
    [
        ('{{ define "a" }}{{ template "a" }}{{ end }}{{ template "a" }}', "template-depth budget"),
        ("{{ range loop 9999999 }}{{ end }}", "iteration budget"),
        ('{{ range loop 99999 }}{{ printf "%0999d" 1 }}{{ end }}', "output character budget"),
    ],
)
def test_unbounded_templates_hit_a_limit(text: str, limit: str) -> None:
    assert limit in rendered(text).error


@pytest.mark.parametrize(
    "text",
    [
        '{{ with nomadVar "app" }}{{ .pass | trimPrefix "h" | parseInt }}{{ end }}',
        '{{ with nomadVar "app" }}{{ index .pass "x" }}{{ end }}',
        '{{ with nomadVar "app" }}{{ .pass | parseJSON }}{{ end }}',
        '{{ with nomadVar "app" }}{{ .pass | sprig_fail }}{{ end }}',
        '{{ with nomadVar "app" }}{{ .pass | regexMatch "x" | len }}{{ end }}',
        '{{ with nomadVar "app" }}{{ template "none" .pass }}{{ end }}',
        '{{ with nomadVar "app" }}{{ .pass | sprig_toDate .pass | sprig_mustToDate .pass }}{{ end }}',
    ],
)
def test_errors_show_positions_but_never_values(text: str) -> None:
    error = rendered(text).error
    assert error.startswith("line 1, column ")
    assert "unter2" not in error


@pytest.mark.parametrize(
    ("action", "reason"),
    [
        (".pass | parseInt", "parseInt: invalid syntax in [redacted]"),
        (".pass | base64Encode | parseInt", "parseInt: invalid syntax in [redacted]"),
        ('parseInt "many"', "parseInt: invalid syntax in 'many'"),
        ('sprig_fail (printf "rejected %s" .pass)', "sprig_fail: [redacted]"),
        ('sprig_fail "set a user first"', "sprig_fail: set a user first"),
        ("eq .pass 1", "eq: incompatible types for comparison: string and int"),
        ('range nomadService "db" }}{{ .Nope }}{{ end', "unknown field 'Nope'; available: ID"),
    ],
)
def test_errors_name_the_line_the_function_and_the_reason(action: str, reason: str) -> None:
    error = rendered(f'{{{{ with nomadVar "app" }}}}\n{{{{ {action} }}}}{{{{ end }}}}').error
    assert error.startswith("line 2, column ")
    assert reason in error
    assert "unter2" not in error
