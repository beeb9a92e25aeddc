"""Job file expressions, compared with a real server's responses."""

import json
import random
import re
from pathlib import Path

import pytest

from nomadpy.hcl.diagnostics import Diagnostic, DiagnosticError
from nomadpy.hcl.evaluate import Evaluator
from nomadpy.hcl.expression_parser import parse_expression
from nomadpy.hcl.functions.library import library

RECORDED = Path(__file__).parents[1] / "jobspec/hcl/expressions.jsonl"
LOCALS = """{
  n = 3
  s = "héllo"
  l = [3, 1, 2]
  m = { a = 1, b = "two" }
  o = [{ n = "x", p = 80 }, { n = "y", p = 443 }]
  nested = { a = { b = [10, 20] } }
}"""
FUNCTIONS = library(lambda: "00000000-0000-4000-8000-000000000000", bytes)


def evaluate(text: str, **names: object) -> object:
    return Evaluator(text, FUNCTIONS, names).value(parse_expression(text))


def fault(text: str, **names: object) -> Diagnostic:
    """Return the expression's error."""
    with pytest.raises(DiagnosticError) as caught:
        evaluate(text, **names)
    return caught.value.problem


@pytest.mark.parametrize("line", RECORDED.read_text().splitlines())
def test_an_expression_has_the_recorded_result(line: str) -> None:
    case = json.loads(line)
    text = case["expression"]
    if text.startswith("<<"):
        text = "\n" + text.replace("\\n", "\n")
    known = {"local": evaluate(LOCALS), "var": {}}
    text = f"jsonencode({text})"
    if "error" in case:
        expected = re.search(r": ([^;]*);", case["error"])
        assert expected is not None
        assert fault(text, **known).summary == expected[1]
    else:
        assert json.loads(str(evaluate(text, **known))) == case["result"]


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ('"%{ for x in ["a", "b"] }<${x}>%{ endfor }"', "<a><b>"),
        ('"%{ if false }a%{ else }b%{ endif }"', "b"),
        (
            'yamlencode({ b = [1, { c = "x", d = null }], a = "y" })',
            '"a": "y"\n"b":\n- 1\n- "c": "x"\n  "d": null\n',
        ),
        ("setintersection([1, 2], [2, 3])", (2,)),
        ('cidrsubnet("10.0.0.0/8", 8, 2)', "10.2.0.0/16"),
        ("merge({ a = 1 }, { b = 2 }).b", 2),
        ('upper("${attr.cpu.arch}-x")', "${ATTR.CPU.ARCH}-X"),
    ],
)
def test_an_expression_has_this_value(text: str, value: object) -> None:
    assert evaluate(text) == value


@pytest.mark.parametrize(
    "text",
    [
        "[for a in range(1000) : [for b in range(1000) : [for c in range(1000) : c]]]",
        '[for a in range(1000) : bcrypt("x")]',
        '[for a in range(1000) : sha512("%s")]' % ("a" * 100_000),
        'join("", [for a in range(1000) : format("%1000d%1000d%1000d%1000d%1000d%1000d%1000d%1000d%1000d%1000d%1000d%1000d%1000d%1000d%1000d", a, a, a, a, a, a, a, a, a, a, a, a, a, a, a)])',
        'replace(replace(replace(replace(replace("%s", "a", "%s"), "a", "%s"), "a", "%s"), "a", "%s"), "a", "%s")'.replace(
            "%s", "a" * 200
        ),
        "setproduct(range(1000), range(1000), range(1000))",
        'yamldecode("a: &a [x,x,x,x,x,x,x,x,x]\\nb: &b [*a,*a,*a,*a,*a,*a,*a,*a,*a]\\nc: &c [*b,*b,*b,*b,*b,*b,*b,*b,*b]\\n'
        'd: &d [*c,*c,*c,*c,*c,*c,*c,*c,*c]\\ne: &e [*d,*d,*d,*d,*d,*d,*d,*d,*d]\\nf: [*e,*e,*e,*e,*e,*e,*e,*e,*e]")',
        "(" * 5000,
        "[" * 5000,
        "!" * 5000 + "true",
        '"${' * 5000,
    ],
)
def test_expression_over_resource_limits_is_rejected(text: str) -> None:
    assert fault(text).summary in ("Too much work", "Error in function call", "Nested too deeply")


def _generated(rng: random.Random, depth: int) -> tuple[str, object]:
    """Return an expression of integers, strings and booleans, and its expected value."""
    if depth == 0:
        number = rng.randint(0, 99)
        return str(number), number
    left, a = _generated(rng, depth - 1)
    right, b = _generated(rng, depth - 1)
    assert isinstance(a, int)
    assert isinstance(b, int)
    sign = rng.choice("+-*")
    value = {"+": a + b, "-": a - b, "*": a * b}[sign]
    form = rng.randrange(4)
    expression = f"({left}) {sign} ({right})"
    if form == 0:
        return f"({expression})", value
    if form == 1:
        return f"(({left}) > ({right}) ? ({left}) : ({right}))", max(a, b)
    if form == 2:
        return f"max([{left}, {right}]...)", max(a, b)
    return f"{{ a = [{expression}] }}.a[0]", value


@pytest.mark.parametrize("seed", range(40))
def test_a_generated_expression_has_its_value(seed: int) -> None:
    text, value = _generated(random.Random(seed), 4)
    assert evaluate(text) == value


_PIECES = [
    *'(){}[]"\n ,.:=?!-+*/%<>&|~$',
    "${",
    "%{",
    "}",
    "for",
    "in",
    "if",
    "x",
    "1",
    "<<E\n",
    "\nE\n",
    "local.a",
    '"a"',
    "...",
    "=>",
    "é",
    "\\",
]


def _fuzz(seeds: range) -> None:
    for seed in seeds:
        rng = random.Random(seed)
        text = "".join(rng.choices(_PIECES, k=rng.randint(1, 40)))
        try:
            evaluate(text, local={"a": "b"})
        except DiagnosticError as error:
            problem = error.problem
            assert 0 <= problem.start <= problem.end <= len(text), (seed, text)


def test_random_text_is_read_or_rejected() -> None:
    _fuzz(range(2000))


@pytest.mark.long
def test_long_fuzz_run_parses_or_rejects_every_input() -> None:
    _fuzz(range(2000, 1_000_000))
