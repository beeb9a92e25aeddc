"""Every configuration and every job that the documents show."""

import re

import pytest

from nomadpy.config.load import load_text, unused_settings
from nomadpy.hcl.diagnostics import NamedText
from nomadpy.hcl.format import format_text
from nomadpy.hcl.functions.library import library
from nomadpy.hcl.functions.signature import STRING, Function, Parameter
from nomadpy.jobspec.canonical.canonicalize import canonicalize
from nomadpy.jobspec.hcl.job import parse_job
from nomadpy.jobspec.parsing.decode import decode
from nomadpy.jobspec.parsing.parse import parse
from nomadpy.jobspec.validation.job import validate, warnings
from nomadpy.models.jobs.job import Job
from tests.support.docs.doc_blocks import DOCUMENTS, ROOT, Block, blocks_of
from tests.support.docs.doc_steps import file_name

BLOCKS = [block for document in DOCUMENTS for block in blocks_of(document)]
KNOWN = {"sh", "console", "hcl", "json", "python", "yaml", "text"}
EXAMPLES = sorted(
    path
    for path in (ROOT / "docs" / "examples").iterdir()
    if path.suffix in (".hcl", ".json", ".yaml")
)


_TASK = 'task "app" {\ndriver = "docker"\nconfig {\nimage = "app:1"\n}\n%s}\n'
_GROUP = 'group "app" {\n%s}\n'
_JOB = 'job "app" {\n%s}\n'
_CONFIGURATION = 'data_dir = "/var/lib/nomadpy"\nbind_addr = "127.0.0.1"\n%s { enabled = true }\n'
_FILE = Function("file", lambda path: f"the contents of {path}", (Parameter("path", STRING),))
_FRAGMENT = re.compile(r"# In a (batch job|job|group|task)\n")


def is_job_file(text: str) -> bool:
    """Return whether an `hcl` block is a job or a part of one."""
    return bool(re.search(r'^job "', text, re.MULTILINE) or _FRAGMENT.match(text))


def complete_job(text: str) -> str:
    """Complete a block that starts with a comment such as `# In a group`."""
    fragment = _FRAGMENT.match(text)
    if not fragment:
        return text
    assert format_text(text) == text
    match fragment[1]:
        case "task":
            body = _GROUP % (_TASK % text)
        case "group":
            body = _GROUP % (text if 'task "' in text else text + _TASK % "")
        case kind:
            body = text if 'group "' in text else text + _GROUP % (_TASK % "")
            body = f'type = "batch"\n{body}' if kind == "batch job" else body
    return format_text(_JOB % body)


def complete_config(text: str) -> str:
    """Add the settings that every agent needs, which pages leave out."""
    if "data_dir" in text:
        return text
    return _CONFIGURATION % ("server" if "server {" in text else "client") + text


def check_job(text: str, name: str) -> None:
    if name.endswith(".hcl"):
        raw = decode(parse_job(NamedText(name, text), library(str, bytes, [_FILE])), Job)
        assert format_text(text) == text
    else:
        raw = parse(text, name=name)
    job = canonicalize(raw, region="global")
    assert validate(job) == []
    assert warnings(job) == []


def test_every_block_declares_its_language() -> None:
    assert {block.place: block.language for block in BLOCKS if block.language not in KNOWN} == {}


@pytest.mark.parametrize(
    "block",
    # A named file is tested by the command that uses it.
    [b for b in BLOCKS if b.language == "hcl" and not is_job_file(b.text) and not file_name(b)],
    ids=lambda b: b.place,
)
def test_every_configuration_loads_without_ignored_settings(block: Block) -> None:
    assert unused_settings(load_text(complete_config(block.text))) == []


@pytest.mark.parametrize(
    "block",
    [
        b
        for b in BLOCKS
        # tests/drill/test_autoscaling_group.py gives this one to cloud-init.
        if not b.text.startswith("#cloud-config")
        # tests/e2e/test_bucket_failures.py applies the bucket's policy to MinIO.
        if (b.language in ("json", "yaml") and not file_name(b) and '"Statement"' not in b.text)
        or (b.language == "hcl" and is_job_file(b.text))
    ],
    ids=lambda b: b.place,
)
def test_every_job_in_a_document_is_valid(block: Block) -> None:
    check_job(complete_job(block.text), f"job.{block.language}")


@pytest.mark.parametrize("path", EXAMPLES, ids=lambda p: p.name)
def test_every_example_is_a_valid_job(path: object) -> None:
    check_job(path.read_text(encoding="utf-8"), path.name)  # type: ignore[attr-defined]
