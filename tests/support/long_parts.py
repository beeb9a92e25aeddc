"""Run the long tests in named parts, and record each part's result for the current commit.

    ./run test-long release    Run the parts of the release set that have not passed on this commit.
    ./run test-long rotation   The same for this release's half of the other parts. The next release gets the other half.
    ./run test-long            Run every part that has not passed on this commit.
    ./run test-long PART...    Run these parts.
    ./run test-long --status   List the parts and their results on this commit.

Split a part when it takes more than LIMIT_MINUTES on two cores.
"""

import json
import re
import subprocess
import sys
import time
from fnmatch import fnmatch
from pathlib import Path

from nomadpy.version import build_version

TESTS = Path(__file__).resolve().parents[1]
RESULTS = TESTS.parent / ".test-results"
LIMIT_MINUTES = 45
RELEASE_LIMIT_MINUTES = 150
NOTES = TESTS.parent / "docs/reference/release-notes.md"

PARTS = {
    "readme": (
        "docs/test_readme_pasted.py clients/test_nomad_tools.py e2e/test_cluster_backups.py e2e/test_demo.py "
        "e2e/test_names.py e2e/test_scaling.py e2e/test_two_regions.py e2e/test_variables.py"
    ),
    "fault-runs": "jepsen/test_runs.py",
    "up": "e2e/test_up.py e2e/test_written_files.py e2e/test_stack_data.py",
    "teams": "agent/policy/test_two_teams.py",
    "planted-bugs": "chaos/test_planted_bugs.py",
    "host": "host/checks.py host/ssh_checks.py host/two_sites.py host/small_host.py",
    "sim-cluster": "simulation/test_cluster.py",
    "sim-agents": "simulation/test_real_agents.py simulation/test_sequences.py",
    "sim-scheduling": "simulation/test_graphs.py simulation/test_preemption.py simulation/test_updates.py",
    "sim-storage": "simulation/test_claims.py simulation/test_csi.py simulation/test_fencing.py simulation/test_replicas.py",
    "sim-other": "simulation/*",
    "drill-default": "drill/test_default.py",
    "drill-volumes": "drill/test_default_volumes.py",
    "drill-backups": "drill/test_default_backups.py",
    "drill-disks": "drill/test_default_disks.py",
    "drill-chaos": "drill/test_default_chaos.py",
    "drill-runs": "drill/test_default_runs.py drill/test_default_schedule.py",
    "drill-hosts": "drill/test_default_hosts.py drill/test_lost_host.py drill/test_connection_resets.py",
    "drill-postgres": "drill/test_postgres.py drill/test_postgres_maintenance.py",
    "drill-failover": "drill/test_postgres_failover.py",
    "drill-ui": "drill/test_ui_outages.py",
    "drill-recovery": "drill/test_restore.py drill/test_data_recovery.py drill/test_fenced_database.py",
    "drill-power": "drill/test_*power_cuts.py drill/test_lab.py",
    "drill-setup": "drill/test_providers.py drill/test_over_ssh.py drill/test_tool_install.py drill/test_runtime.py",
    "drill-production": "drill/test_production*.py drill/test_runbooks.py",
    "drill-upgrade": "drill/test_default_upgrade.py",
    "drill-hard-days": "drill/test_default_laptop.py drill/test_default_moving.py drill/test_default_quorum.py drill/test_default_recovery.py",
    "drill-networks": "drill/test_default_firewall.py drill/test_default_ipv6.py drill/test_ubuntu_defaults.py",
    "drill-default-other": "drill/test_default_*.py drill/test_recorded_backups.py",
    "drill-alerts": "drill/test_alert*.py",
    "drill-dependencies": "drill/test_dependencies.py",
    "drill-distribution": "drill/test_distribution_upgrade.py",
    "drill-year": "drill/test_year.py drill/test_year_checks.py",
    "drill-year-after": "drill/test_year_after.py",
    "drill-apps": "drill/test_other_applications.py",
    "drill-reference": "drill/test_reference_applications.py",
    "drill-exploration": "drill/test_exploration.py",
    "drill-schedulers": "drill/test_other_schedulers.py",
    "drill-other": "drill/*",
    "e2e-stacks": "e2e/test_stack_*.py",
    "e2e-releases": "e2e/test_release*.py",
    "e2e-imports": "e2e/test_compose_differential.py e2e/test_import*.py e2e/test_moving.py e2e/test_typical_mistakes.py",
    "e2e-images": "e2e/test_compose_differential_images.py e2e/test_private_images.py",
    "e2e-versions": "e2e/test_current_versions.py e2e/test_installed_*.py e2e/test_upgrade_*.py upgrade/*",
    "e2e-other": "e2e/*",
    "agent": "agent/*",
    "resilience-previews": "chaos/test_celery.py chaos/test_previews.py",
    "exploration-correct": "chaos/exploration/test_correct_applications.py",
    "exploration-reference": "chaos/exploration/test_reference_applications.py",
    "exploration": "chaos/exploration/*",
    "resilience": "chaos/*",
    "faults": "faults/* jepsen/*",
    "clients": "clients/* compare/* consul/* sdk/* vault/* wire/*",
    "docs-and-ui": "docs/* ui/*",
    "fields": "fields/*",
    "other": "*",
}
"""Patterns of paths below tests/. A file belongs to the first part that matches it, so a new file always has one."""

RELEASE_SET = {
    "readme": "the installation, the demo, Nomad's tools, discovery, secrets, autoscaling, regions and test restores",
    "drill-default": "two commands lead to HTTPS, and three hosts survive the loss of one",
    "drill-volumes": "volumes are recovered from replicas",
    "drill-backups": "backups bring back an application and a cluster",
    "drill-upgrade": "tasks keep running through an upgrade, and a database can be restored",
    "drill-chaos": "`nomadpy chaos` needs no configuration",
    "sim-cluster": "writes are durable under crashes and partitions",
    "fault-runs": "reads are linearizable on a real cluster",
    "up": "`up` deploys a Compose project, and keeps its volumes and writable files",
    "teams": "teams are isolated from each other",
    "planted-bugs": "`nomadpy chaos` finds an application's bugs",
    "drill-failover": "PostgreSQL fails over",
}
"""The parts that must pass on a release's commit, with the README's claims that each covers. CI's fixed set covers its other features."""

EVEN_RELEASES = {
    "sim-agents",
    "sim-storage",
    "drill-disks",
    "drill-hosts",
    "drill-postgres",
    "drill-power",
    "drill-production",
    "drill-alerts",
    "drill-year",
    "drill-reference",
    "drill-ui",
    "e2e-stacks",
    "e2e-imports",
    "e2e-versions",
    "agent",
    "resilience",
    "clients",
    "fields",
}
"""Of the parts outside the release set, those that even-numbered releases run. The odd-numbered ones run the rest."""

_NO_TESTS = 5
"""pytest's exit code when it selected nothing."""


def files_by_part(tests=TESTS):
    """Return the test files of each part."""
    files = {name: [] for name in PARTS}
    # The names of the host's files keep pytest from collecting them without their VM.
    on_host = [tests / name for name in PARTS["host"].split()]
    for path in [*sorted(tests.rglob("test_*.py")), *on_host]:
        relative = path.relative_to(tests).as_posix()
        part = next(
            name
            for name, patterns in PARTS.items()
            if any(fnmatch(relative, pattern) for pattern in patterns.split())
        )
        files[part].append(path)
    return files


def rotation():
    """Return the upcoming release's half of the parts outside the release set.

    Releases are numbered by their sections in the release notes, which every clone has, unlike earlier results.
    """
    sections = re.findall(r"^## (?:Unreleased|\d+\.\d+\.\d+)$", NOTES.read_text(), re.MULTILINE)
    is_even = len(sections) % 2 == 0
    others = [part for part in PARTS if part not in RELEASE_SET]
    return [part for part in others if (part in EVEN_RELEASES) == is_even]


def run_part(name):
    """Run a part's tests, and return whether they passed."""
    if name == "host":
        return subprocess.call([TESTS.parent / "run", "test-host"]) == 0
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

    def remaining(self, parts=PARTS):
        """Return the parts that have yet to pass. A result for uncommitted code does not count, because that code can change."""
        return [
            part for part in parts if not (self._is_commit and (self.get(part) or {}).get("passed"))
        ]

    def _release_summary(self):
        results = list(filter(None, map(self.get, RELEASE_SET)))
        passed = sum(result["passed"] for result in results)
        minutes = sum(result["seconds"] for result in results) / 60
        advice = "; shorten it" if minutes > RELEASE_LIMIT_MINUTES else ""
        return f"* The release set: {passed} of {len(RELEASE_SET)} parts passed, in {minutes:.0f} min{advice}"

    def report(self):
        lines = [f"Long tests on {self._version}:"]
        marks = dict.fromkeys(RELEASE_SET, "*") | dict.fromkeys(rotation(), "+")
        for part in PARTS:
            status = "not run"
            if result := self.get(part):
                minutes = result["seconds"] / 60
                status = f"{'passed' if result['passed'] else 'FAILED'} in {minutes:.0f} min"
                if minutes > LIMIT_MINUTES:
                    status += "; split this part"
            lines.append(f"{marks.get(part, ' ')} {part:<21}{status}")
        lines.append(self._release_summary())
        due = self.remaining(rotation())
        lines.append(
            f"+ This release's rotation: {len(due)} of {len(rotation())} parts have yet to pass"
        )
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
    groups = {"release": results.remaining(RELEASE_SET), "rotation": results.remaining(rotation())}
    if unknown := [name for name in arguments if name not in groups | PARTS]:
        sys.exit(f"There is no part named {unknown[0]!r}. Choose from: {', '.join(groups | PARTS)}")
    failed = False
    chosen = (
        part for name in arguments or results.remaining() for part in groups.get(name, [name])
    )
    for part in dict.fromkeys(chosen):
        print(f"Running {part}", flush=True)
        started = time.monotonic()
        passed = run_part(part)
        seconds = time.monotonic() - started
        print(f"{part} {'passed' if passed else 'FAILED'} in {seconds:.0f} s", flush=True)
        if build_version() != version:
            sys.exit(f"The checkout changed while {part} ran, so its result was not recorded.")
        results.record(part, passed=passed, seconds=seconds)
        failed |= not passed
    print(results.report())
    return int(failed)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
