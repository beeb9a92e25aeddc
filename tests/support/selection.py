"""Choose the tests and simulator seeds of a run.

By default, every run takes the same fixed set. `--speed=quick` (`./run test`) and `--speed=slow` (`./run test-slow`) divide that set
between them. With NOMADPY_TURN=N, a run instead takes random seeds and a share of the remaining tests, both chosen by N
(`./run test-rotating`); adding `--speed=slow` runs the slow half of the fixed set in the same pass (`./run test-remaining`).
NOMADPY_LONG=1 leaves nothing out (`./run test-long`). NOMADPY_DEADLINE, a Unix time, is when a turn stops starting tests that
are not in the fixed set.
"""

import functools
import hashlib
import os
import subprocess
import time
from collections import Counter
from pathlib import Path

import pytest

LONG = os.environ.get("NOMADPY_LONG") == "1"
TURN = int(os.environ["NOMADPY_TURN"]) if os.environ.get("NOMADPY_TURN") else None
TESTS = Path(__file__).resolve().parents[1]
SHARES = 5
_SEEDS = 1_000_000
_ONLY_IN_TURN = pytest.StashKey[bool]()

QUICK = (
    "architecture/test_core_alone.py",
    "e2e/test_servers.py",
    "e2e/test_task_starts.py",
    "daemon/test_agent_process.py",
    "agent/alloc_dir/test_task_dir.py",
    "agent/dns/test_consul_names.py",
    "agent/drivers/docker/test_docker.py",
    "agent/ingress/test_requests.py",
    "agent/volumes/test_replica_transfers.py",
    "agent/state/test_local_state.py",
    "api/listener/test_task_sockets.py",
    "api/test_api_requests.py",
    "api/test_api_responses.py",
    "api/test_least_privilege.py",
    "consul/test_requests.py",
    "raft/test_disk_thread.py",
    "raft/test_over_tls.py",
    "rpc/test_tls_network.py",
    "simulation/test_replicas.py",
    "simulation/test_services.py",
)
"""The files that `./run test` runs whole. From other files, it leaves out simulations and the tests marked `slow` or `real_time`."""

EXTENDED = {
    "e2e/test_stack_commands.py": "agent/drivers/docker/test_attachment.py",
    "e2e/test_lost_first_host.py": "api_client/test_failover.py",
    "e2e/test_disk_copies.py": "agent/volumes/test_conflict_rules.py",
    "e2e/test_images.py": "server/storage/images/test_images.py",
    "e2e/test_run_files.py": "sdk/test_run_files.py",
    "agent/test_agent_survival.py": "e2e/test_agent_restart.py",
    "agent/consul/test_external_consul.py": "agent/consul/test_definitions.py",
    "e2e/test_dependencies.py": "server/workloads/evaluations/test_dependencies.py",
    "bench/test_against.py": "bench/test_holds.py",
    "agent/drivers/docker/test_docker_images.py": "agent/drivers/docker/test_docker_pulls.py",
    "e2e/test_installed_driver.py": "agent/drivers/test_third_party.py",
    "consul/test_task_networks.py": "consul/test_requests.py",
    "e2e/test_ingress_metrics.py": "server/workloads/deployments/test_canary_errors.py",
    "e2e/test_volume_backups.py": "server/storage/volume_operations/test_volume_operations.py",
    "e2e/test_frameworks.py": "server/integrations/frameworks/test_framework_tasks.py",
    "faults/test_cluster_faults.py": "faults/chaos/test_chaos_command.py",
    "e2e/test_host_volumes.py": "agent/volumes/test_agent_volumes.py",
    "clients/test_nomad_tools.py": "clients/test_python_nomad.py",
    "e2e/test_logins.py": "server/organizations/login/test_oidc_logins.py",
    "e2e/test_offsite_backups.py": "backups/test_s3_backups.py",
    "e2e/test_proxy_rules.py": "agent/proxy/test_tenants.py",
    "e2e/test_certificate_reload.py": "daemon/certificates/test_renewal.py",
    "consul/test_names_and_connect.py": "agent/dns/test_consul_names.py",
    "e2e/test_named_instances.py": "agent/dns/test_names.py",
    "e2e/test_registry_login.py": "agent/drivers/docker/test_docker_auth.py",
    "e2e/test_rotate_and_revoke.py": "simulation/test_ca_rotation.py",
    "agent/overlay/test_three_hosts.py": "agent/overlay/test_kernel.py",
    "agent/policy/test_policy_on_three_hosts.py": "agent/policy/test_rules.py",
    "agent/ingress/test_supervision.py": "agent/ingress/test_requests.py",
    "agent/ingress/test_real_cluster.py": "agent/ingress/test_requests.py",
    "e2e/test_devices.py": "agent/devices/test_external.py",
    "e2e/test_names.py": "agent/dns/test_name_server.py",
    "e2e/test_restore_into_new_servers.py": "simulation/test_restores.py",
    "e2e/test_storage.py": "agent/alloc_dir/test_ephemeral_disk.py",
    "e2e/test_csi.py": "agent/csi/test_plugin_host.py",
    "e2e/test_imports.py": "importers/test_compose.py",
    "e2e/test_operations_drill.py": "server/cluster/peers/test_quorum.py",
    "e2e/test_two_regions.py": "simulation/test_regions.py",
    "e2e/test_task_certificates.py": "agent/hooks/test_certificates.py",
    "jepsen/test_disk_runs.py": "faults/test_faultfs.py",
    "e2e/test_proxy.py": "agent/proxy/test_proxy_process.py",
    "ui/test_application_page.py": "ui/test_feature_pages.py",
    "ui/test_cluster_pages.py": "ui/test_interface.py",
    "e2e/test_variables.py": "server/access/variables/test_variables.py",
    "e2e/test_health_webhook.py": "server/workloads/health/test_webhook.py",
    "e2e/test_usage_and_traces.py": "server/observability/usage/test_usage.py",
    "e2e/test_scaling.py": "server/scaling/autoscaling/test_autoscaler.py",
    "agent/host_firewall/test_real_firewalls.py": "agent/host_firewall/test_exceptions.py",
    "e2e/test_project_commands.py": "e2e/test_stack_data.py",
    "e2e/test_image_pins.py": "stacks/test_pins.py",
    "e2e/test_init_and_join.py": "provisioning/test_commands.py",
    "e2e/test_host_networking.py": "agent/dns/test_resolver_watch.py",
    "e2e/test_stack_backups.py": "stacks/test_removal.py",
    "e2e/test_warm_containers.py": "e2e/test_warm_workers.py",
    "e2e/test_task_survival.py": "e2e/test_agent_restart.py",
    "e2e/test_run_waiters.py": "e2e/test_run_requests.py",
    "chaos/test_planted_bugs.py": "chaos/test_reset_during_hold.py",
    "ui/test_release_images.py": "ui/test_interface.py",
}
"""Files whose real-process tests are too slow for the fixed set, each with a file in that set that covers the same feature.

Each runs in one of every SHARES turns, and whenever it or its subject has changed. A file runs whole, because its tests share a cluster.
"""

SUBJECTS = {
    "e2e/test_certificate_reload.py": "certificate pki/",
    "e2e/test_csi.py": "csi",
    "e2e/test_dependencies.py": "dependenc job_waits child",
    "e2e/test_devices.py": "device",
    "e2e/test_disk_copies.py": "conflict daemon/identity",
    "e2e/test_frameworks.py": "framework mesos",
    "e2e/test_health_webhook.py": "health/",
    "e2e/test_host_networking.py": "dns/ agent/network",
    "e2e/test_host_volumes.py": "volume",
    "e2e/test_image_pins.py": "pins known_images",
    "e2e/test_images.py": "image",
    "e2e/test_imports.py": "importers/",
    "e2e/test_ingress_metrics.py": "ingress canary",
    "e2e/test_init_and_join.py": "provisioning/local",
    "e2e/test_installed_driver.py": "third_party drivers/base drivers/registry",
    "e2e/test_logins.py": "login oidc",
    "e2e/test_lost_first_host.py": "api_client/ context",
    "e2e/test_named_instances.py": "dns/",
    "e2e/test_names.py": "dns/ services/",
    "e2e/test_offsite_backups.py": "backups/ snapshot",
    "e2e/test_operations_drill.py": "raft/ peers/ drain",
    "e2e/test_project_commands.py": "stack_services stacks/operations",
    "e2e/test_proxy.py": "proxy",
    "e2e/test_proxy_rules.py": "proxy",
    "e2e/test_registry_login.py": "registr docker/image",
    "e2e/test_restore_into_new_servers.py": "restor snapshot",
    "e2e/test_rotate_and_revoke.py": "certificate pki/ trust revocation",
    "e2e/test_run_files.py": "run_files docker/log alloc_runner",
    "e2e/test_run_waiters.py": "routes/runs api/listener",
    "e2e/test_scaling.py": "scal",
    "e2e/test_stack_backups.py": "stacks/operations volume_operations",
    "e2e/test_stack_commands.py": "stack compose",
    "e2e/test_storage.py": "alloc_dir/ predecessors volume",
    "e2e/test_task_certificates.py": "certificate identity",
    "e2e/test_task_survival.py": "agent/runner agent/drivers agent/state",
    "e2e/test_two_regions.py": "region",
    "e2e/test_usage_and_traces.py": "usage tracing",
    "e2e/test_variables.py": "variable keyring",
    "e2e/test_volume_backups.py": "backup volume_operations",
    "e2e/test_warm_containers.py": "agent/workers",
}
"""For each EXTENDED file in e2e/, parts of the paths of the code that it tests."""

_SHARED_BY_E2E = {
    "uv.lock",
    "tests/conftest.py",
    "tests/e2e/conftest.py",
    "tests/support/real_cluster.py",
}
_RECENT_S = 12 * 3600
_LONG_DIRECTORIES = ("e2e/", "ui/")


def changed_paths(root=TESTS.parent):
    """Return the paths that differ from the commit NOMADPY_BASE, or None if Git cannot tell.

    A fresh clone does not know what was tested before, so the default covers the commits of the 12 hours up to HEAD.
    """

    def git(*arguments):
        command = ["git", "-C", root, *arguments]
        return subprocess.check_output(command, text=True, stderr=subprocess.DEVNULL).strip()

    try:
        since_s = int(git("log", "-1", "--format=%ct")) - _RECENT_S
        base = os.environ.get("NOMADPY_BASE") or git(
            "rev-list", "-1", "--first-parent", f"--min-age={since_s}", "HEAD"
        )
        return git("diff", "--name-only", "--no-renames", base, "--").splitlines() if base else None
    except OSError, subprocess.CalledProcessError:
        return None


def affected_files(changed):
    """Return the EXTENDED files that test the changed paths. If those are unknown, that is all of the files in e2e/."""
    affected = {name for name in EXTENDED if f"tests/{name}" in (changed or ())}
    if changed is None or _SHARED_BY_E2E.intersection(changed):
        return affected | SUBJECTS.keys()
    code = "\n".join(
        path for path in changed if path.startswith(("agent/", "nomadpy/", "tests/support/"))
    )
    return affected | {
        name for name, parts in SUBJECTS.items() if any(part in code for part in parts.split())
    }


def seeds(count, *, failed=()):
    """Return `count` seeds, after some of those that once `failed`, or after all of them with NOMADPY_LONG.

    NOMADPY_FIRST_SEED sets the first seed, and NOMADPY_SEEDS the count.
    """
    if not LONG:
        failed = failed[:1] if TURN is None else failed[1:][TURN % SHARES :: SHARES]
    first = 1
    if TURN is not None:
        first += int.from_bytes(hashlib.sha256(str(TURN).encode()).digest()[:4]) % _SEEDS
    first = int(os.environ.get("NOMADPY_FIRST_SEED", first))
    count = int(os.environ.get("NOMADPY_SEEDS", count))
    return list(dict.fromkeys([*failed, *range(first, first + count)]))


@functools.cache
def file_name(path):
    """Return a test file's path below tests/. Without the cache, this takes seconds in every worker."""
    return path.relative_to(TESTS).as_posix()


def is_quick(item):
    """Whether a test of the fixed set is in `./run test`, as opposed to `./run test-slow`."""
    name = file_name(item.path)
    is_slow = item.get_closest_marker("slow") or item.get_closest_marker("real_time")
    return name in QUICK or not (is_slow or name.startswith("simulation/"))


def _fixed_set_reason(item, speed):
    """Return why a run of this speed leaves out a test of the fixed set, or ""."""
    quick = is_quick(item)
    if (TURN is not None and not speed) or speed == ("slow" if quick else "quick"):
        return "are in ./run test" if quick else "are in ./run test-slow"
    if speed == "quick" and os.geteuid() != 0 and item.get_closest_marker("needs_root"):
        return "need root, or packages that only root can install; run them with: sudo ./run test"
    return ""


def leave_out(config, items):
    """Remove the tests that this run skips, and return how many were removed for each reason.

    Of a module's `rotating(parts)` tests, the first part is in the fixed set and the others rotate. `seeded` tests are in
    both kinds of run. Selecting tests by name keeps all of them, and naming an EXTENDED file keeps that file.
    """
    if LONG or config.option.keyword or any("::" in argument for argument in config.args):
        return {}
    is_default = TURN is None and not config.option.speed
    named = config.args_source is pytest.Config.ArgsSource.ARGS and is_default
    shares = {} if named else {TESTS / name: at % SHARES for at, name in enumerate(EXTENDED)}
    affected = () if TURN is None else affected_files(changed_paths())
    seen = Counter()
    reasons = {}
    for item in items:
        if item.get_closest_marker("long"):
            reasons[item] = "take over a minute, and are in ./run test-long"
            continue
        if item.path in shares and item.get_closest_marker("real_time"):
            fixed = False
            due = file_name(item.path) in affected or shares[item.path] == (TURN or 0) % SHARES
        elif rotating := item.get_closest_marker("rotating"):
            (parts,) = rotating.args
            part = seen[item.path] % parts
            seen[item.path] += 1
            fixed, due = part == 0, part == 1 + (TURN or 0) % (parts - 1)
        else:
            fixed, due = True, bool(item.get_closest_marker("seeded"))
        reason = "are in ./run test-rotating"
        if fixed:
            reason = _fixed_set_reason(item, config.option.speed)
        if reason and TURN is not None and due:
            item.stash[_ONLY_IN_TURN] = True
        elif reason:
            reasons[item] = reason
    if reasons:
        config.hook.pytest_deselected(items=list(reasons))
        items[:] = [item for item in items if item not in reasons]
    return dict(Counter(reasons.values()))


def sort(items):
    """Put the files in the order in which they start.

    Those with tests of the fixed set come first, because a deadline does not apply to them, and the longest of those lead, so
    that all processes end at about the same time. Then come the files for what changed, and the rest, in the turn's own order.
    """
    fixed = {item.path for item in items if _ONLY_IN_TURN not in item.stash}
    long = {item.path for item in items if item.get_closest_marker("rotating")}
    affected = () if TURN is None else affected_files(changed_paths())

    @functools.cache
    def place(path):
        name = file_name(path)
        if path in fixed:
            is_long = path in long or name in EXTENDED or name.startswith(_LONG_DIRECTORIES)
            return (0 if is_long else 1), b""
        return (2 if name in affected else 3), hashlib.sha256(f"{TURN}{name}".encode()).digest()

    items.sort(key=lambda item: place(item.path))


def is_too_late(item):
    """Whether a test that only this turn has would start after the deadline."""
    deadline_s = os.environ.get("NOMADPY_DEADLINE")
    return bool(deadline_s and _ONLY_IN_TURN in item.stash and time.time() > int(deadline_s))
