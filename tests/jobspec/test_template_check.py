"""Checking a template's text without rendering it."""

from nomadpy.jobspec.template.check import check_template


def test_every_unknown_unsupported_and_denied_function_is_reported_with_its_line():
    text = (
        'é{{ connect "a" | toUper }}\n'
        '{{ define "x" }}{{ with plugin "b" }}{{ default 1 (sprig_b64enc .) }}{{ end }}{{ end }}\n'
        '{{ range loop 2 }}{{ break }}{{ end }}{{ scratch.Set "key" 1 }}{{/* tree */}} ls'
    )
    problems = check_template(text, denied=["sprig_b64*"]).problems
    assert [
        (problem.line, problem.kind, problem.function, problem.feature) for problem in problems
    ] == [
        (1, "unsupported", "connect", "Consul Connect"),
        (1, "unknown", "toUper", ""),
        (2, "unsupported", "plugin", "host access"),
        (2, "unknown", "default", ""),
        (2, "denied", "sprig_b64enc", ""),
    ]
    assert "did you mean 'toUpper'" in problems[1].message
    assert "did you mean 'sprig_default'" in problems[3].message


def test_a_syntax_error_has_its_line():
    (problem,) = check_template("{{ a }}\n[[ $x ]]", left="[[", right="]]").problems
    assert (problem.kind, problem.line, problem.message) == ("syntax", 2, "undefined variable '$x'")


def test_only_literal_variable_paths_are_listed():
    result = check_template(
        '{{ with nomadVar "a/b@prod" }}{{ nomadVar .next }}{{ end }}\n'
        '{{ "c" | nomadVarList }}{{ "d" | toUpper | nomadVar }}{{ nomadVar "e@*" }}'
    )
    assert [
        (variable.line, variable.path, variable.namespace, variable.is_prefix)
        for variable in result.variables
    ] == [
        (1, "a/b", "prod", False),
        (2, "c", "", True),
    ]
    assert [(problem.kind, problem.line) for problem in result.problems] == [("argument", 2)]
