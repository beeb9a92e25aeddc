"""Run the long tests in named parts, and record each part's result for the current commit.

    ./run test-long            Run every part that has not passed on this commit.
    ./run test-long PART...    Run these parts.
    ./run test-long --status   List the parts and their results on this commit.

Split a part when it takes more than LIMIT_MINUTES on two cores.
"""

import json
import subprocess
import sys
import time
from fnmatch import fnmatch
from pathlib import Path

from nomadpy.version import build_version

TESTS = Path(__file__).resolve().parents[1]
RESULTS = TESTS.parent / ".test-results"
LIMIT_MINUTES = 45

PARTS = {
    "sim-cluster": "simulation/test_cluster.py",
    "sim-agents": "simulation/test_real_agents.py simulation/test_sequences.py",
    "sim-scheduling": "simulation/test_graphs.py simulation/test_preemption.py simulation/test_updates.py",
    "sim-storage": "simulation/test_claims.py simulation/test_csi.py simulation/test_fencing.py simulation/test_replicas.py",
    "sim-other": "simulation/*",
    "drill-default": "drill/test_default.py drill/test_default_exposure.py drill/test_default_volumes.py",
    "drill-chaos": "drill/test_default_chaos.py",
    "drill-hosts": "drill/test_default_hosts.py drill/test_lost_host.py drill/test_connection_resets.py",
    "drill-postgres": "drill/test_postgres.py drill/test_postgres_maintenance.py",
    "drill-failover": "drill/test_postgres_failover.py drill/test_ui_outages.py",
    "drill-recovery": "drill/test_restore.py drill/test_data_recovery.py drill/test_fenced_database.py",
    "drill-power": "drill/test_*power_cuts.py drill/test_lab.py",
    "drill-setup": "drill/test_providers.py drill/test_over_ssh.py drill/test_tool_install.py",
    "drill-production": "drill/test_production*.py drill/test_runbooks.py",
    "drill-upgrade": "drill/test_default_upgrade.py drill/test_default_faults.py drill/test_recorded_backups.py",
    "drill-distribution": "drill/test_distribution_upgrade.py",
    "drill-apps": "drill/test_other_applications.py",
    "drill-schedulers": "drill/test_other_schedulers.py",
    "drill-other": "drill/*",
    "e2e-stacks": "e2e/test_stack_*.py e2e/test_up.py",
    "e2e-imports": "e2e/test_compose_differential.py e2e/test_import*.py e2e/test_typical_mistakes.py",
    "e2e-images": "e2e/test_compose_differential_images.py",
    "e2e-versions": "e2e/test_current_versions.py e2e/test_installed_*.py e2e/test_upgrade_*.py upgrade/*",
    "e2e-other": "e2e/*",
    "agent": "agent/*",
    "resilience": "resilience/*",
    "faults": "faults/* jepsen/*",
    "clients": "clients/* compare/* consul/* sdk/* vault/* wire/*",
    "docs-and-ui": "docs/* ui/*",
    "fields": "fields/*",
    "other": "*",
}
"""Patterns of paths below tests/. A file belongs to the first part that matches it, so a new file always has one."""

_NO_TESTS = 5
"""pytest's exit code when it selected nothing."""


def files_by_part(tests=TESTS):
    """Return the test files of each part."""
    files = {name: [] for name in PARTS}
    for path in sorted(tests.rglob("test_*.py")):
        relative = path.relative_to(tests).as_posix()
        part = next(
            name
            for name, patterns in PARTS.items()
            if any(fnmatch(relative, pattern) for pattern in patterns.split())
        )
        files[part].append(path)
    return files


def run_part(name):
    """Run a part's tests, and return whether they passed."""
    if name.startswith("drill-"):
        # Drills assert how long outages last, so they get the whole machine.
        phases = [[]]
    else:
        phases = [
            ["-n", "2", "--dist", "worksteal", "-m", "not real_time"],
            ["-n", "4", "--dist", "loadfile", "--no-loadscope-reorder", "-m", "real_time"],
        ]
    files = files_by_part()[name]
    codes = {subprocess.call([sys.executable, "-m", "pytest", *phase, *files]) for phase in phases}
    return codes - {_NO_TESTS} == {0}


class Results:
    """The latest result of each part on one version of the code."""

    def __init__(self, directory, version):
        self._version = version
        self._directory = directory / version
        self._is_commit = not version.endswith((".dirty", "+unknown"))

    def record(self, part, *, passed, seconds):
        self._directory.mkdir(parents=True, exist_ok=True)
        result = {"passed": passed, "seconds": round(seconds)}
        (self._directory / f"{part}.json").write_text(json.dumps(result))

    def get(self, part):
        path = self._directory / f"{part}.json"
        return json.loads(path.read_text()) if path.exists() else None

    def remaining(self):
        """Return the parts that have yet to pass. A result for uncommitted code does not count, because that code can change."""
        return [
            part for part in PARTS if not (self._is_commit and (self.get(part) or {}).get("passed"))
        ]

    def report(self):
        lines = [f"Long tests on {self._version}:"]
        for part in PARTS:
            status = "not run"
            if result := self.get(part):
                minutes = result["seconds"] / 60
                status = f"{'passed' if result['passed'] else 'FAILED'} in {minutes:.0f} min"
                if minutes > LIMIT_MINUTES:
                    status += "; split this part"
            lines.append(f"  {part:<18}{status}")
        if not self._is_commit:
            lines.append("These results do not count for any commit. Commit your changes first.")
        return "\n".join(lines)


def main(arguments, directory=RESULTS):
    """Return 0 if the requested parts, or else all of them, have passed."""
    version = build_version()
    results = Results(directory, version)
    if arguments == ["--status"]:
        print(results.report())
        return int(bool(results.remaining()))
    if unknown := [name for name in arguments if name not in PARTS]:
        sys.exit(f"There is no part named {unknown[0]!r}. Choose from: {', '.join(PARTS)}")
    failed = False
    for part in arguments or results.remaining():
        print(f"Running {part}", flush=True)
        started = time.monotonic()
        passed = run_part(part)
        if build_version() != version:
            sys.exit(f"The checkout changed while {part} ran, so its result was not recorded.")
        results.record(part, passed=passed, seconds=time.monotonic() - started)
        failed |= not passed
    print(results.report())
    return int(failed)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
