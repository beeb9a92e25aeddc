"""What the import contracts cannot see: module names in strings, and libraries that use the terminal."""

import re

from tests.support.docs.doc_blocks import ROOT


def files_matching(pattern, *packages):
    files = [file for package in packages for file in (ROOT / package).rglob("*.py")]
    assert files
    return {str(file.relative_to(ROOT)) for file in files if re.search(pattern, file.read_text())}


def test_only_the_entry_points_name_the_cli():
    found = files_matching(r"""nomadpy(\.| import )cli\b|["']\.*cli\.\w""", "nomadpy", "agent")
    others = [name for name in found if not name.startswith("nomadpy/cli/")]
    assert sorted(others) == ["nomadpy/__main__.py"]


def test_the_libraries_never_print_or_prompt():
    terminal = r"\b(print|input|getpass)\(|sys\.std(out|err)|redirect_std"
    assert files_matching(terminal, "nomadpy/cli")
    found = files_matching(
        terminal, "nomadpy/stacks", "nomadpy/postgres", "nomadpy/local", "nomadpy/ui_worker"
    )
    # The image's programs run in the database's container.
    assert [name for name in found if "/image/" not in name] == []
