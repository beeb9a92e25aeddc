"""Error text for people has no error numbers and no nested lists."""

import errno

from hypothesis import given
from hypothesis import strategies as st

from nomadpy.jobspec.validation.error_list import format_errors, format_warnings, nested
from nomadpy.runtime.error_text import flatten_errors, without_errno
from nomadpy.runtime.errors import DefiniteError


def test_an_os_error_keeps_its_cause_and_path():
    error = OSError(errno.EROFS, "Read-only file system", "/backups")
    assert DefiniteError(f"failed: {error}").message == "failed: Read-only file system: '/backups'"
    assert without_errno(OSError(errno.ECONNREFUSED, "Connect call failed")) == "Connection refused"


def test_each_error_keeps_its_own_headings():
    errors = format_errors([*nested("group", [*nested("task", ["a", "b"]), "c"]), "d"])
    assert (
        flatten_errors(f"Error: {errors}\nHint")
        == "Error:\n* group: task: a\n* group: task: b\n* group: c\n* d\nHint"
    )
    assert flatten_errors(f"Error: {format_errors(nested('group', ['a']))}") == "Error: group: a"
    assert flatten_errors(format_warnings([*nested("group", ["a"]), "b"])).endswith(
        "\n\n* group: a\n* b"
    )


@given(st.lists(st.sampled_from(["1 error occurred:\n", "2 errors occurred:", "\t* ", "\n", "x"])))
def test_a_malformed_list_loses_no_error(pieces):
    assert flatten_errors("".join(pieces) + "\n\t* cause").endswith("cause")
