"""CI does not run the mutants, so it checks that their table is current."""

from tests.mutation.sandbox import ROOT
from tests.mutation.targets import TARGETS, files_testing


def test_every_module_and_test_file_exists():
    names = {name for module in TARGETS for name in (module, *files_testing(module))}
    assert [name for name in sorted(names) if not (ROOT / name).exists()] == []
