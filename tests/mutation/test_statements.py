"""The deletion operators, and the probes that find which tests reach a mutant."""

import ast

from tests.mutation.statements import PROBE, deletions, with_probes, without_statement

SOURCE = """\
def save(rows, row, is_allowed):
    if not is_allowed:
        raise PermissionError
    log.info("saving")
    result = "skipped"
    if row:
        rows.append(row)
        result = "saved"
    return result
"""


def load(tree, **names):
    names["log"] = type("Log", (), {"info": str})
    exec(compile(tree, "module.py", "exec"), names)
    return names["save"]


def test_guards_and_effects_are_deleted_but_not_logging_or_definitions():
    assert deletions(ast.parse(SOURCE)) == {
        (2, 4): "DeleteGuard",
        (7, 8): "DeleteStatement",
        (8, 8): "DeleteStatement",
    }


def test_only_the_deleted_statement_does_not_run():
    rows = []
    assert load(without_statement(SOURCE, (2, 4)))(rows, "a", is_allowed=False) == "saved"
    assert load(without_statement(SOURCE, (7, 8)))(rows, "b", is_allowed=True) == "saved"
    assert load(without_statement(SOURCE, (8, 8)))(rows, "c", is_allowed=True) == "skipped"
    assert rows == ["a", "c"]


def test_a_probe_reports_the_statements_that_run():
    reached = []
    save = load(with_probes(SOURCE, "module.py", {(2, 4), (7, 8)}), **{PROBE: reached.append})
    assert save([], "", is_allowed=True) == "skipped"
    assert reached == [("module.py", 2, 4)]
