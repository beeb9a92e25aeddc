"""The `-t` flag formats API data with Go's text/template syntax."""

import pytest

from nomadpy.jobspec.template.engine import TemplateError, render

JOBS = [
    {"ID": "web", "Priority": 50, "Stop": False, "Meta": {"b": "2", "a": "1"}, "Load": 1.5},
    {"ID": "db", "Priority": 70, "Stop": True, "Meta": None, "Load": 2.0},
]


@pytest.mark.parametrize(
    ("template", "text"),
    [
        ("plain", "plain"),
        ("{{range .}}{{.ID}}\n{{end}}", "web\ndb\n"),
        ("{{range $i, $job := .}}{{$i}}={{$job.ID}} {{end}}", "0=web 1=db "),
        (
            "{{range .}}{{if .Stop}}off{{else if gt .Priority 60}}high{{else}}on{{end}} {{end}}",
            "on off ",
        ),
        ("{{range .}}{{with .Meta}}{{.a}}{{else}}none{{end}} {{end}}", "1 none "),
        ("{{len .}} {{(index . 1).ID}} {{(index . 0).Meta}}", "2 db map[a:1 b:2]"),
        ("{{with index . 0}}{{range $k, $v := .Meta}}{{$k}}{{$v}}{{end}}{{end}}", "a1b2"),
        ('{{printf "%-4s|%03d|%.1f|%q|%v" "a" 7 1.25 "x" true}}', 'a   |007|1.2|"x"|true'),
        ("{{(index . 0).Load}} {{(index . 1).Load}}", "1.5 2"),
        ("a {{- /* a note */ -}} b", "ab"),
        ("{{ range . -}}\n  {{ .ID }}\n{{- end }}", "webdb"),
        ("{{$n := 1}}{{range .}}{{$n = .Priority}}{{end}}{{$n}}", "70"),
        ("{{(index . 0).Missing}} {{nil | print}}", "<no value> <nil>"),
        ('{{if and (eq (len .) 2) (not false)}}{{"two" | printf "%s!"}}{{end}}', "two!"),
        ("{{range .}}{{range $}}x{{end}}{{end}}", "xxxx"),
        ('{{`a"b`}} {{eq 1 2 1}} {{or 0 5}}', 'a"b true 5'),
        ("{{range (index . 9999 | not)}}{{end}}", None),
    ],
)
def test_template_output_matches_go(template: str, text: str | None) -> None:
    if text is None:
        with pytest.raises(TemplateError):
            render(template, JOBS)
    else:
        assert render(template, JOBS) == text


@pytest.mark.parametrize(
    ("template", "message"),
    [
        ("{{.ID", "unclosed action"),
        ("{{range .}}", "unexpected EOF"),
        ("{{upper .}}", "'upper' not defined"),
        ("{{$x}}", "undefined variable '$x'"),
        ("{{index . 7}}", "index out of range"),
        ("{{" + "(" * 5000 + "1" + ")" * 5000 + "}}", "nesting limit"),
    ],
)
def test_an_invalid_template_has_a_short_error(template: str, message: str) -> None:
    with pytest.raises(TemplateError) as caught:
        render(template, JOBS)
    assert message in str(caught.value)
    assert "\n" not in str(caught.value)
