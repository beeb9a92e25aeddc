"""Regular expressions: Go's syntax and messages, linear time."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.jobspec.validation.limits import size_errors
from nomadpy.runtime.regexp import compile_pattern, pattern_error, total_error


@pytest.mark.parametrize("text", ["^a+$", "(?i)linux", "a(?i)b", r"\d+\.\d+", r"end\z", "(?P<n>x)"])
def test_go_patterns_compile(text: str) -> None:
    assert pattern_error(text) == ""


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("([", "missing closing ]: `[`"),
        ("(a", "missing closing ): `(a`"),
        ("a)", "unexpected ): `a)`"),
        ("*a", "missing argument to repetition operator: `*`"),
        ("(?=a)", "invalid or unsupported Perl syntax: `(?=`"),
        (r"(a)\1", r"invalid escape sequence: `\1`"),
        ("[z-a]", "invalid character class range: `z-a`"),
    ],
)
def test_patterns_invalid_in_go_are_rejected(text: str, message: str) -> None:
    assert pattern_error(text) == f"error parsing regexp: {message}"


@given(st.text(max_size=20))
def test_any_text_is_a_pattern_or_a_value_error(text: str) -> None:
    try:
        compile_pattern(text)
    except ValueError as refused:
        assert "error parsing regexp" in str(refused)  # noqa: PT017 - both outcomes are right


def test_pathological_pattern_does_not_backtrack() -> None:
    # A backtracking engine would need 2 ** 5000 steps.
    assert not compile_pattern("^(a+)+$").search("a" * 5_000 + "!")


def test_a_pattern_matches_anywhere_and_reads_any_text() -> None:
    assert compile_pattern("é.").search("caféx")
    assert not compile_pattern("^b").search("ab")
    assert not compile_pattern("x").search("\ud800")


def test_a_pattern_that_would_need_much_memory_is_rejected() -> None:
    assert "expression too large" in pattern_error("(a{100}b{100}c{100}){3}" * 500)


@pytest.mark.parametrize("count", [*range(1, 10), 17, 50])
def test_a_large_pattern_matches(count: int) -> None:
    pattern = compile_pattern(rf"^\pL{{{count}}}$")
    assert pattern.search("é" * count)
    assert not pattern.search("é" * (count - 1) + "1")
    assert not pattern.search("\ud800")


def test_a_pattern_that_is_too_large_is_shown() -> None:
    assert pattern_error(r"\pL{99}") == r"error parsing regexp: expression too large: `\pL{99}`"


def test_compilation_stops_at_the_total_pattern_limit() -> None:
    patterns = iter([rf"\pL{{30}}{number}" for number in range(1000)])
    compile_pattern.cache_clear()
    assert "more than 100000 instructions" in total_error(patterns)
    assert compile_pattern.cache_info().misses == 3
    assert not total_error([r"\pL{30}0"] * 1000)
    assert "missing closing )" in total_error(f"({number}" for number in range(1000))
    assert "longer than 65536" in total_error(["a" * 70_000])
    assert "200 Unicode classes" in total_error([r"\pL" * 20_000])


def test_the_limit_of_a_job_counts_the_patterns_of_all_its_parts() -> None:
    first, second, third = ([{"Operand": "regexp", "RTarget": rf"\pL{{30}}{n}"}] for n in range(3))
    task = {"Affinities": second, "Resources": {"Devices": [{"Constraints": third}]}}
    assert not size_errors({"TaskGroups": [{"Tasks": [task]}]})
    assert size_errors({"Constraints": first, "TaskGroups": [{"Tasks": [task]}]})


def test_errors_are_not_printed(capfd: pytest.CaptureFixture[str]) -> None:
    assert pattern_error("(s3cret") == "error parsing regexp: missing closing ): `(s3cret`"
    assert capfd.readouterr() == ("", "")


@pytest.mark.parametrize("maximum", [20, 32, 40])
def test_a_pattern_too_large_for_a_set_of_re2_still_matches(maximum: int) -> None:
    text = rf"^[\pL\d-]{{1,{maximum}}}$"
    assert pattern_error(text) == ""
    assert compile_pattern(text).search("zürich-1")
    assert not compile_pattern(text).search("zürich 1")
