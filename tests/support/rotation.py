"""Choose what one test run covers: the commit decides, so that each run tries other seeds and other long tests.

NOMADPY_TURN=N chooses as another run did, whose summary names N. NOMADPY_LONG=1 leaves nothing out (`./run test-long`).
"""

from __future__ import annotations

import functools
import hashlib
import os
import subprocess
from collections import Counter
from pathlib import Path

import pytest

LONG = os.environ.get("NOMADPY_LONG") == "1"
_SEEDS = 1_000_000
TESTS = Path(__file__).parents[1]

SHIFTS = (
    (
        "agent/test_agent_survival.py",
        "e2e/test_installed_driver.py",
        "e2e/test_logins.py",
        "e2e/test_named_instances.py",
        "e2e/test_names.py",
        "e2e/test_operations_drill.py",
        "e2e/test_proxy.py",
        "e2e/test_scaling.py",
        "e2e/test_upgrade_from_release.py",
        "ui/test_interface.py",
    ),
    (
        "e2e/test_dependencies.py",
        "e2e/test_frameworks.py",
        "e2e/test_init_and_join.py",
        "e2e/test_migrate_from.py",
        "e2e/test_offsite_backups.py",
        "e2e/test_registry_login.py",
        "e2e/test_restore_into_new_servers.py",
        "e2e/test_services.py",
        "e2e/test_two_regions.py",
        "ui/test_cluster_pages.py",
    ),
    (
        "bench/test_against.py",
        "faults/test_faults_of_a_cluster.py",
        "e2e/test_host_volumes.py",
        "e2e/test_networks.py",
        "e2e/test_proxy_rules.py",
        "e2e/test_rotate_and_revoke.py",
        "e2e/test_storage.py",
        "e2e/test_task_certificates.py",
        "e2e/test_variables.py",
    ),
    (
        "agent/drivers/docker/test_docker_images.py",
        "clients/test_nomad_tools.py",
        "e2e/test_certificates_renewed.py",
        "e2e/test_devices.py",
        "e2e/test_imports.py",
        "e2e/test_tasks_survive.py",
        "e2e/test_templates.py",
        "jepsen/test_disk_runs.py",
    ),
)
"""Files whose real processes cost most, in groups of about the same cost. A file runs whole or not at all, which saves
the start of its cluster too."""


@functools.cache
def turn() -> int:
    """The number that this run chooses by: of the commit, or 0 outside a checkout."""
    given = os.environ.get("NOMADPY_TURN")
    if given:
        return int(given)
    found = subprocess.run(["git", "rev-parse", "HEAD"], cwd=TESTS, capture_output=True, text=True)
    return int(found.stdout[:8], 16) if found.returncode == 0 else 0


def seeds(count: int, *, failed: tuple[int, ...] = ()) -> list[int]:
    """`count` seeds of this run, after a third of those that once `failed`; after all of them with NOMADPY_LONG.

    NOMADPY_FIRST_SEED names the first, NOMADPY_SEEDS the number.
    """
    if not LONG:
        failed = failed[turn() % 3 :: 3]
    count = int(os.environ.get("NOMADPY_SEEDS", count))
    chosen = int.from_bytes(hashlib.sha256(str(turn()).encode()).digest()[:4]) % _SEEDS + 1
    first = int(os.environ.get("NOMADPY_FIRST_SEED", chosen))
    return list(dict.fromkeys([*failed, *range(first, first + count)]))


def leave_out(config: pytest.Config, items: list[pytest.Item]) -> dict[str, int]:
    """Remove from `items` what has no turn; how many were removed, by reason. Tests that were asked for by name stay.

    `long` tests run with NOMADPY_LONG only. Of the `rotating(parts)` tests of a module each run takes one part. A run
    that names no file or folder takes the real processes of one of SHIFTS.
    """
    if LONG or config.option.keyword or any("::" in argument for argument in config.args):
        return {}
    resting: set[Path] = set()
    if config.args_source is not pytest.Config.ArgsSource.ARGS:
        working = SHIFTS[turn() % len(SHIFTS)]
        resting = {TESTS / name for shift in SHIFTS if shift is not working for name in shift}
    seen: Counter[Path] = Counter()
    reasons: dict[pytest.Item, str] = {}
    for item in items:
        if item.get_closest_marker("long"):
            reasons[item] = "take over a minute"
        elif item.path in resting and item.get_closest_marker("real_time"):
            reasons[item] = f"of {item.path.relative_to(TESTS)} have their turn in other runs"
        elif rotating := item.get_closest_marker("rotating"):
            (parts,) = rotating.args
            if seen[item.path] % parts != turn() % parts:
                reasons[item] = f"of {item.path.relative_to(TESTS)} have their turn in other runs"
            seen[item.path] += 1
    if reasons:
        config.hook.pytest_deselected(items=list(reasons))
        items[:] = [item for item in items if item not in reasons]
    return dict(Counter(reasons.values()))
