"""The doc harness fails a page that promises something the product does not do."""

import pytest

from tests.docs import doc_shell
from tests.support.docs import doc_output
from tests.support.docs.doc_steps import Step


def test_output_may_differ_in_spacing_order_times_and_ids():
    expected = [
        "ID        Status   Created",
        "...",
        "5f3c2a1b  running  3s ago",
        "at 12:00:01 ... up",
    ]
    output = "at 09:15:59 it came up\nID  Status  Created\n00aa11bb running 1m5s ago\n"
    assert doc_output.match(expected, output) == ([], {"5f3c2a1b": "00aa11bb"})


@pytest.mark.parametrize(
    "output", ["2 of 2 running", "1 of 2 running\n2 of 2 running", "2 of 2 running now", ""]
)
def test_other_numbers_other_words_and_missing_lines_do_not_match(output):
    missing, _ = doc_output.match(["2 of 2 running", "2 of 2 running"], output)
    assert missing


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("step", "failure"),
    [
        (Step("page:1", "echo no", ["yes"]), "page:1: the output lacks these lines:\nyes"),
        (Step("page:1", "false\ntrue"), "page:1: exit code 1, expected 0"),
        (Step("page:1", "f() { false; true; }; f"), "page:1: exit code 1, expected 0"),
        (Step("page:1", "true  # exits with 2"), "page:1: exit code 0, expected 2"),
        (Step("page:1", "exit"), "the command timed out or exited the shell"),
        (Step("page:1", "sh -c 'exit 2'  # exits with 2"), ""),
    ],
)
def test_a_page_fails_exactly_when_a_step_breaks_its_promise(step, failure, tmp_path):
    assert doc_shell.run([step], tmp_path)[0] == failure


@pytest.mark.real_time
def test_later_commands_get_the_real_ids_and_the_same_shell(tmp_path):
    steps = [
        Step("page:1", "id=00aa11bb; echo alloc $id", ["alloc 5f3c2a1b"]),
        Step("page:2", 'test 5f3c2a1b = "$id"'),
    ]
    assert doc_shell.run(steps, tmp_path)[0] == ""
