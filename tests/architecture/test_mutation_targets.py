"""No module that authorizes, commits, fences or deletes is left out of the mutation tests."""

import pytest

from tests.mutation.sandbox import ROOT
from tests.mutation.targets import EXEMPT, files_testing, find_targets, module_name

SAFETY_MECHANISMS = (
    "nomadpy.acl.missing_permission",
    "nomadpy.acl.permissions",
    "nomadpy.backups.retirement",
    "nomadpy.fsm.commands",
    "nomadpy.state.engine.transaction",
)
"""Whatever imports one of these takes part in a safety rule, however it spells the call."""


@pytest.fixture(scope="module")
def targets():
    return find_targets()


def test_every_user_of_a_safety_mechanism_is_a_target(import_graph, targets):
    names = set(map(module_name, targets))
    exempt = tuple(module_name(prefix) for prefix in EXEMPT)
    users = {
        user if user.startswith("nomadpy") else f"nomadpy.{user}"
        for mechanism in SAFETY_MECHANISMS
        for user in import_graph.find_modules_that_directly_import(mechanism)
    }
    assert len(users) > 100
    left_out = sorted(user for user in users - names if not user.startswith(exempt))
    assert not left_out, f"Extend SIGNS in tests/mutation/targets.py to cover {left_out}."


@pytest.mark.parametrize(
    "statement",
    [
        "raise PermissionDeniedError",
        'rights.allows("node:write")',
        "require(needs, rights, namespace)",
        "await core.propose(command)",
        "os.fsync(descriptor)",
        "tx.put(TABLE, key, row)",
        "await self._fence(alloc)",
        "tx.delete(TABLE, key)",
        "path.unlink()",
        "await asyncio.to_thread(shutil.rmtree, path)",
        "await engine.remove_volume(name)",
    ],
)
def test_a_new_module_becomes_a_target_by_what_it_does(tmp_path, statement):
    for package in ("agent", "nomadpy"):
        (tmp_path / package).mkdir()
        (tmp_path / package / "new.py").write_text(f"async def act():\n    {statement}\n")
        (tmp_path / package / "plain.py").write_text("def add(a, b):\n    return a + b\n")
    assert find_targets(tmp_path) == ["agent/new.py", "nomadpy/new.py"]


def test_every_exemption_still_names_a_package():
    assert [prefix for prefix in EXEMPT if not (ROOT / prefix).is_dir()] == []


def test_a_modules_own_tests_are_tried_first():
    files = files_testing("nomadpy/server/workloads/scheduling/plan_applier.py")
    assert files[0] == "tests/server/workloads/scheduling/test_plan_applier.py"
