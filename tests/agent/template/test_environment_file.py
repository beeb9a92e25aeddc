"""Variables of templates with `env = true`, as Nomad reads them."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.agent.template.environment_file import EnvironmentFileError, parse


@pytest.mark.parametrize(
    ("line", "value"),
    [
        ("KEY=", ""),
        ("  KEY = bar baz ", "bar baz"),
        ("export KEY=bar", "bar"),
        ("KEY=bar # comment", "bar"),
        ("KEY=#bar#", ""),
        ('KEY="bar#" # comment', "bar#"),
        ('KEY = " bar\\t\\n" ', " bar\t\n"),
        ("KEY='\\n' # comment", "\\n"),
        ("KEY=normal'single ' ", "normalsingle "),
        ('KEY= "double\\\\" normal # "end"', "double\\ normal"),
        ("KEY=a=b", "a=b"),
    ],
)
def test_quotes_and_comments_are_read_as_nomad_reads_them(line: str, value: str) -> None:
    assert parse(f"# first\n\n{line}\r\nOTHER=1") == {"KEY": value, "OTHER": "1"}


@pytest.mark.parametrize("line", ["secret", "=secret", "1=secret", 'A="secret', "A='secret"])
def test_an_invalid_line_is_reported_only_by_number(line: str) -> None:
    with pytest.raises(EnvironmentFileError, match=r"^line 2 is not KEY=value$"):
        parse(f"A=1\n{line}")


@given(st.text(st.characters(exclude_characters="\0", exclude_categories=("Cs",))))
def test_any_text_round_trips_as_json(text: str) -> None:
    assert parse(f"KEY={json.dumps(text)}") == {"KEY": text}
