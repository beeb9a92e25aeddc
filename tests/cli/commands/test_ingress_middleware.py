"""The files that `ingress middleware apply` reads."""

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.ingress.definitions import read_definitions
from nomadpy.models.network.middleware import Middleware


def read(directory, suffix, text):
    path = directory / f"middleware.{suffix}"
    path.write_text(text, encoding="utf-8-sig", newline="\r\n")
    return read_definitions(str(path))


@pytest.mark.parametrize(
    ("suffix", "text"),
    [
        ("hcl", 'middleware "Lan" { allow = ["::1"] }\nmiddleware "gzip" { compress = true }\n'),
        (
            "yml",
            "http:\n middlewares:\n  Lan: {ipAllowList: {sourceRange: ['::1']}}\n  gzip: {compress: {}}",
        ),
        (
            "toml",
            "[http.middlewares.Lan.ipAllowList]\nsourceRange = ['::1']\n[http.middlewares.gzip.compress]",
        ),
    ],
)
def test_each_format_defines_the_same_middleware(tmp_path, suffix, text):
    assert read(tmp_path, suffix, text) == {
        "lan": [Middleware(allow=["::1"])],
        "gzip": [Middleware(compress=True)],
    }


@pytest.mark.parametrize(
    ("suffix", "text", "reason"),
    [
        ("hcl", "", "defines no middleware"),
        ("hcl", 'middleware "a" { alow = [] }', 'Did you mean "allow"'),
        ("hcl", 'middleware "a" { allow = [] }', "at least one address"),
        ("hcl", 'middleware "a" { allow = [var.x] }', "var"),
        ("hcl", 'middleware "a/b" {}', "the name must be"),
        ("yml", "http: [hunter2", "middleware.yml:1"),
        ("yml", "tcp: {}", "no http.middlewares"),
        ("yml", "http: {middlewares: {a: {}}}", "no equivalent"),
        ("yml", "http: {middlewares: {a: &a {b: *a}}}", "nested too deeply"),
        ("yml", "http: {middlewares: {a: {b: [[]]}}}", "plain value"),
        ("yml", "http: {middlewares: {a: {}, a: {}}}", 'duplicate key "a"'),
        ("yml", "http: {middlewares: {a: {}, A: {}}}", "differ only in case"),
        ("yml", "http: {}\n---\nhttp: {}", "several YAML documents"),
        ("toml", "[http.middlewares.a.rateLimit]", "needs options"),
        pytest.param("yml", f"a: &a [{'1,' * 400}]\nb: [{'*a,' * 400}]", "too large", id="aliases"),
        ("yml", "http: {middlewares: {a: {basicAuth: {users: ['me:hunter2']}}}}", "htpasswd hash"),
    ],
)
def test_an_invalid_file_is_rejected(tmp_path, suffix, text, reason):
    with pytest.raises(CliError, match=reason) as caught:
        read(tmp_path, suffix, text)
    assert "hunter2" not in str(caught.value)


def test_yaml_header_values_stay_as_written(tmp_path):
    text = "http: {middlewares: {m: {headers: {customResponseHeaders: {a: off, b: 1.10, c: 010}}}}}"
    (block,) = read(tmp_path, "yml", text)["m"]
    assert block.response_headers == {"a": "off", "b": "1.10", "c": "010"}


@pytest.mark.parametrize("part", ["a", ' "=" ', "'#'", r'"\","'])
@pytest.mark.parametrize("line", ["KEY = 1", "[KEY]", 'x = {y = """a"""", KEY = 1}'])
def test_a_toml_key_with_too_many_parts_is_rejected(tmp_path, line, part):
    for count, message in ((32, "no http.middlewares"), (33, "more than 32 parts")):
        with pytest.raises(CliError, match=message):
            read(tmp_path, "toml", line.replace("KEY", ".".join([part] * count)))


@pytest.mark.parametrize("quote", ['"', "'", '"""\n', "'''\n"])
def test_dots_in_toml_strings_and_comments_are_not_key_parts(tmp_path, quote):
    dots = "a." * 50
    text = f"# {dots}\n[http.middlewares.a.headers.customRequestHeaders]\nx = {quote}{dots}{quote.strip()}"
    assert list(read(tmp_path, "toml", text)["a"][0].request_headers.values()) == [dots]


@pytest.mark.parametrize(
    ("suffix", "text"),
    [
        ("YML", "http: {middlewares: {gzip: {compress: {}}}}"),
        ("Toml", "[http.middlewares.gzip.compress]"),
    ],
)
def test_the_extension_can_have_any_case(tmp_path, suffix, text):
    assert read(tmp_path, suffix, text) == {"gzip": [Middleware(compress=True)]}
