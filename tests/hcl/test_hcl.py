import json
import pathlib
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.hcl import expressions as ast
from nomadpy.hcl.config_parser import Part, read, read_json
from nomadpy.hcl.diagnostics import HclError

CONFIG = pathlib.Path(__file__).parents[2] / "config"


def plain(value: ast.Node) -> Any:
    if isinstance(value, ast.Literal):
        return value.value
    if isinstance(value, ast.Traversal):
        return ("reference", value.root)
    if isinstance(value, ast.Items):
        return [plain(item) for item in value.items]
    assert isinstance(value, Part)
    if value.is_block:
        return tree(value)
    return {entry.name: plain(entry.value) for entry in value.entries}


def tree(part: Part) -> list[Any]:
    return [(entry.name, *entry.labels, plain(entry.value)) for entry in part.entries]


def value_of(text: str) -> Any:
    (entry,) = read(f"x = {text}\n").body.entries
    return plain(entry.value)


def test_blocks_labels_and_settings_become_a_tree() -> None:
    text = """
    # a comment
    name = "a" // another
    server { enabled = true bootstrap_expect = 3 }
    plugin "docker" {
      config {
        args = [ "a",
                 "b", ] /* and
                 another */
      }
    }
    "quoted.key" = 1
    client = { servers = ["x"], meta = { "a.b" = 1, c : 2 } }
    """
    assert tree(read(text).body) == [
        ("name", "a"),
        ("server", [("enabled", True), ("bootstrap_expect", 3)]),
        ("plugin", "docker", [("config", [("args", ["a", "b"])])]),
        ("quoted.key", 1),
        ("client", {"servers": ["x"], "meta": {"a.b": 1, "c": 2}}),
    ]


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("1", 1),
        ("-2.5", -2.5),
        ("1e3", 1000),
        ("0x1F", 31),
        ("true", True),
        ("null", None),
        ('"a\\n\\t\\"\\\\\\u00e9\\U0001F600"', 'a\n\t"\\é😀'),
        ('"${node.x}-$${y}-%%{z}-$5-100%"', "${node.x}-${y}-%{z}-$5-100%"),
        ('"${env["A}"]} b"', '${env["A}"]} b'),
        ('"${ {a = "}"}.a }"', '${ {a = "}"}.a }'),
        ('""', ""),
        ("attr.kernel.name", ("reference", "attr.kernel.name")),
        ("[]", []),
        ("{}", {}),
        ("[[1], {a = [2]}]", [[1], {"a": [2]}]),
    ],
)
def test_values_are_read(text: str, value: Any) -> None:
    assert value_of(text) == value


def test_heredocs_keep_lines_and_optionally_strip_indentation() -> None:
    assert value_of("<<EOF\n  a\n b\nEOF\n") == "  a\n b\n"
    assert value_of("<<-EOF\n    a\n\n      b ${c}\n    EOF\n") == "a\n\n  b ${c}\n"
    assert value_of("<<EOF\nEOF\n") == ""


def test_names_and_values_have_positions() -> None:
    document = read('a = 1\n\nblock "x" {\n\tb = [2]\n}\n')
    block = document.body.entries[1]
    assert isinstance(block.value, Part)
    inner = block.value.entries[0]
    positions = [document.text.place(at) for at in (block.start, inner.start, inner.value.start)]
    assert positions == [(3, 1), (4, 2), (4, 6)]
    assert document.typed(inner.value) == "[2]"


@pytest.mark.parametrize(
    ("text", "location", "what", "hint"),
    [
        (
            "server {\n  enabled =\n}",
            "2,11",
            'expected a value after "=", found the end of the line',
            "",
        ),
        ("a = 10s", "1,5", "a number cannot be followed by 's'", '"10s"'),
        ('a = "b\n', "1,7", "Invalid multi-line string", "<<EOT"),
        ("server {\n", "1,8", "this block has no closing brace", 'Close it with "}"'),
        ("a = [1 2]", "1,8", 'expected "," or "]" in a list', ""),
        ("a = [1,", "1,5", "this list has no closing bracket", 'Close it with "]"'),
        ("a = { b = 1", "1,5", "this object has no closing brace", 'Close it with "}"'),
        ("a = 'b'", "1,5", "Invalid character", "double quotes"),
        ("}", "1,1", "unexpected closing brace", ""),
        ("a b = 1", "1,5", 'expected "=" or "{" after "a"', "a = value"),
        ("a = <<EOF\nx\n", "1,5", "Unterminated template string", "only EOF"),
        ("/* a", "1,1", "Unterminated comment", "*/"),
        ('a = "\\q"', "1,6", "Invalid escape sequence", "q"),
        ('a = "${b"', "1,6", "Unterminated template sequence", "}"),
        ("= 1", "1,1", "expected the name of a setting or block", ""),
        ("a = ,", "1,5", "expected a value", ""),
    ],
)
def test_error_shows_position_line_caret_and_hint(
    text: str, location: str, what: str, hint: str
) -> None:
    with pytest.raises(HclError) as caught:
        read(text, name="server.hcl")
    first, source_line, caret = caught.value.message.split("\n")
    assert first.startswith(f"server.hcl:{location}: {what}")
    line, column = (int(part) for part in location.split(","))
    assert text.split("\n")[line - 1] in source_line
    assert caret.index("^") - caret.index("|") - 2 == column - 1
    assert hint in first


def test_caret_line_preserves_tabs() -> None:
    with pytest.raises(HclError, match=r"\| \t\t    \^"):
        read("\t\ta = ,")


@pytest.mark.parametrize(
    "text", ["a = " + "[" * 5000, "a {" * 5000, "a = " + "{b=" * 5000, '{"a":' * 5000]
)
def test_nesting_too_deep_is_an_error_and_not_a_crash(text: str) -> None:
    for parser in (read, read_json):
        with pytest.raises(HclError):
            parser(text)


JSON = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(st.characters(exclude_categories=["Cs"])),
    lambda inner: (
        st.lists(inner, max_size=4)
        | st.dictionaries(
            st.text(st.characters(exclude_categories=["Cs"]), max_size=5), inner, max_size=4
        )
    ),
    max_leaves=10,
)


def balanced(value: Any) -> bool:
    """Whether no string in the value starts an interpolation."""
    return "${" not in json.dumps(value, ensure_ascii=False) and "%{" not in json.dumps(
        value, ensure_ascii=False
    )


@pytest.mark.slow
@given(
    st.dictionaries(
        st.text(st.characters(exclude_categories=["Cs"]), max_size=5), JSON, max_size=4
    ).filter(balanced),
    st.booleans(),
)
def test_any_json_object_is_read_unchanged(value: dict[str, Any], ascii_only: bool) -> None:
    document = read_json(json.dumps(value, ensure_ascii=ascii_only))
    assert plain(document.body) == value


@given(st.text(alphabet='ab=1."\\${}[]<-EOF\n\t #/*,:%é', max_size=40))
def test_any_text_produces_a_tree_or_an_error_with_a_position(text: str) -> None:
    try:
        read(text)
    except HclError as refused:
        location = refused.message.split(": ")[0].removeprefix("input.hcl:")
        line, _, column = location.partition(",")
        assert 1 <= int(line) <= text.count("\n") + 1
        assert int(column) >= 1


def test_a_json_configuration_must_be_one_object() -> None:
    with pytest.raises(HclError, match="the configuration must be an object"):
        read_json("[1]")
    with pytest.raises(HclError, match="expected the end of the file"):
        read_json("{} {}")


@pytest.mark.parametrize("path", sorted(CONFIG.glob("*.hcl")), ids=lambda path: path.name)
def test_every_sample_file_is_read(path: pathlib.Path) -> None:
    document = read(path.read_text(encoding="utf-8"), name=path.name)
    assert document.body.entries
