"""The `backup` commands: one policy for the cluster's state, images, volumes and databases."""

import base64
import os
import tempfile
from pathlib import Path

import msgspec
from msgspec.structs import replace

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.backups import recovery_file, trash
from nomadpy.backups.verification import run_scratch_server
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag, Options, many, number, text
from nomadpy.cli.core.output import age, agreed, pairs, say, table, warn
from nomadpy.config.byte_sizes import parse_size
from nomadpy.hcl.durations import duration_or_none
from nomadpy.local import backups
from nomadpy.local.text_input import read_file
from nomadpy.models.cluster.backups import BackupChange, BackupOverview, BackupSchedule, Storage
from nomadpy.postgres.cluster_backups import apply_policy
from nomadpy.restore.backup_age import stale_backup_warning
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.printable import one_line, size
from nomadpy.runtime.units import interval_in_words
lazy from nomadpy.restore import key_rotation

_SHORT_ID = 8
_DETACH = Flag("detach", "Do not wait for the results.")
_KEYRING = text(
    "keyring-file",
    'The key of the servers\' keyring "file" block, to include in the recovery file.',
    "path",
)


@command(
    "backup enable [options] [<s3://bucket/prefix>]",
    "Back up the cluster's state, pushed images, and all present and future volumes and databases. This tests the "
    "destination from each host, writes a recovery file, takes the first backups and restores them into scratch space. "
    "It requires a management token.\n\n"
    "The key comes from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. For a service other than AWS, set AWS_ENDPOINT_URL, "
    "and if needed, AWS_REGION and AWS_CA_BUNDLE.\n\n"
    "Run it again to change the key, or without the URL to change only the options that you pass.",
    flags=(
        text(
            "recovery-file",
            "Where to write the recovery file. Defaults to your home directory.",
            "path",
        ),
        text("interval", "How often to back up the state and volumes. Defaults to 1h.", "duration"),
        number("keep-hourly", "The number of hourly backups to keep. Defaults to 24."),
        number("keep-daily", "The number of daily backups to keep. Defaults to 14."),
        number("keep-weekly", "The number of weekly backups to keep. Defaults to 8."),
        text("test-interval", "How often to test restores. Defaults to 168h.", "duration"),
        text("test-disk", "The most disk space for one test. Defaults to 10GiB.", "size"),
        text(
            "test-download",
            "The most that tests download per test interval. Defaults to 20GiB.",
            "size",
        ),
        many(
            "exclude",
            'Volumes and databases to skip; * matches any text. Can be repeated, and replaces the list. "" clears it.',
            "namespace/name",
        ),
        Flag("force", "Change the destination, or use one that some hosts cannot reach."),
        _KEYRING,
        _DETACH,
    ),
    operands=(0, 1),
    examples=(
        "nomadpy backup enable s3://acme-backups/production",
        "nomadpy backup enable -keep-weekly 26",
    ),
)
def enable(call: Call) -> int:
    """Enable backups."""
    client, options, storage = call.client, call.options, None
    if call.operands:
        storage = backups.storage_from(
            call.operand(), os.environ, lambda path: read_file(path, max_mb=1)
        )
    before = backups.overview(client)
    target = None
    if storage or options.text("recovery-file") or options.text("keyring-file"):
        target = backups.RecoveryTarget(
            before.cluster_id, options.text("recovery-file"), options.text("keyring-file")
        )
    change = BackupChange(
        storage=storage,
        schedule=_schedule(before.policy.schedule, options),
        keys=target.existing.keys if target and target.existing else None,
        force=options.on("force"),
    )
    former = backups.read_recovery(client).storage if storage and before.policy.url else None
    say("==> Testing the destination from each host")
    result = backups.configure(client, change)
    say(f"It works from {', '.join(result.hosts)}.")
    recovery = target.save(client) if target else None
    warnings = [*result.warnings, *(recovery.also_needed if recovery else ())]
    if storage and recovery:
        warnings += backups.versioning_warning(
            recovery.storage, may_write=not before.paused
        ).splitlines()
    for warning in filter(None, warnings):
        warn(f"Warning: {warning}")
    try:
        has_databases = apply_policy(client, backups.overview(client))
        return _follow(call, saves=True, tests=True) or int(not has_databases)
    finally:
        if target:
            say()
            _report_file(target)
        if former and recovery and (outdated := _outdated_copies(former, recovery.storage)):
            warn(f"Warning: {outdated} Replace every copy with the new file now.")


@command(
    "backup disable [options]",
    "Stop the policy's backups and test restores. Nothing is deleted, and the cluster keeps the destination, so that "
    "restores still work. Pushed images, and whatever has a schedule of its own, are still backed up.",
    flags=(Flag("yes", "Do not ask for confirmation."),),
    examples=("nomadpy backup disable",),
)
def disable(call: Call) -> int:
    """Disable backups."""
    policy = backups.overview(call.client).policy
    if not policy.url:
        say("Cluster backups are not enabled.")
        return 0
    if (
        policy.enabled
        and not call.options.on("yes")
        and not agreed(f"Stop backing up to {policy.url}?")
    ):
        raise CliError("Backups are still enabled. To skip this question, add -yes.")
    call.client.delete(backups.PATH, doing="disabling backups")
    has_stopped = apply_policy(call.client, backups.overview(call.client))
    say(
        f"Backups are disabled. Existing ones stay in {policy.url}. To resume, run: nomadpy backup enable"
    )
    return int(not has_stopped)


@command(
    "backup status [options]",
    "List everything that holds data, with its last backup and its last tested restore. The exit code is 2 if a "
    "backup or test is failing.",
    flags=(JSON,),
    examples=("nomadpy backup status",),
)
def status(call: Call) -> int:
    """Show the status."""
    overview = backups.overview(call.client, probe=True)
    if not call.formatted(msgspec.to_builtins(overview)):
        _show(overview)
    return 2 if any(item.status == "failing" for item in overview.items) else 0


@command(
    "backup run [options]",
    "Back up the volumes, the databases and then the cluster's state now. The exit code is 2 if a backup fails.",
    flags=(_DETACH,),
    examples=("nomadpy backup run",),
)
def run(call: Call) -> int:
    """Back up everything."""
    call.client.put(f"{backups.PATH}/run", doing="requesting backups")
    return _follow(call, saves=True, tests=False)


@command(
    "backup test [options]",
    "Restore the newest backups into scratch space now, with a fresh download budget. The exit code is 2 if one fails.",
    flags=(_DETACH,),
    examples=("nomadpy backup test",),
)
def test_restores(call: Call) -> int:
    """Test restores."""
    call.client.put(f"{backups.PATH}/test", doing="requesting test restores")
    return _follow(call, saves=False, tests=True)


@command(
    "backup recovery-file [options] [<path>]",
    "Write the recovery file again, by default to your home directory. This requires a management token.",
    flags=(_KEYRING,),
    operands=(0, 1),
    examples=("nomadpy backup recovery-file",),
)
def write_recovery_file(call: Call) -> int:
    """Write the recovery file."""
    cluster_id = backups.overview(call.client).cluster_id
    target = backups.RecoveryTarget(cluster_id, call.operand(), call.options.text("keyring-file"))
    for need in target.save(call.client).also_needed:
        warn(f"Warning: {need}")
    _report_file(target)
    return 0


@command(
    "backup rotate-keys [options]",
    "Replace the keys that encrypt the backups, so that earlier recovery files open no new backup. This writes a new "
    "recovery file, backs up everything in full with the new keys, and restores those backups into scratch space. Earlier "
    "backups stay restorable with the new file. It requires a management token.\n\n"
    "The exit code is 2 if a backup or test fails. After that or an interruption, run it again with the same file.",
    flags=(
        text(
            "recovery-file",
            "Where to write the new recovery file, which may replace the current one. Defaults to your home directory.",
            "path",
        ),
        _KEYRING,
    ),
    examples=("nomadpy backup rotate-keys",),
)
def rotate_keys(call: Call) -> int:
    """Rotate the encryption keys."""
    client = call.client
    options = call.options
    target = backups.RecoveryTarget(
        backups.overview(client).cluster_id,
        options.text("recovery-file"),
        options.text("keyring-file"),
    )
    rotation = key_rotation.rotate(client, target)
    say()
    _show(rotation.overview)
    for warning in rotation.warnings:
        warn(f"Warning: {warning}")
    say()
    _report_file(target)
    if rotation.problems:
        listed = "".join(f"\n  {one_line(problem)}" for problem in rotation.problems)
        warn(f"\nThe rotation is not finished:{listed}\nFix that, and run this command again.")
        return 2
    say(
        f"\nThe keys are replaced. New backups in {rotation.overview.policy.url} were opened with the new keys.\n"
        "Replace every copy of the recovery file now. Earlier files open no new backup, but they still open the earlier\n"
        "ones, which hold your tokens and CA, and they have the bucket's access key. If one was exposed, run:\n"
        "nomadpy cluster rotate-credentials"
    )
    return 0


@command(
    "backup verify <recovery-file>",
    "Check that a recovery file still works. This downloads the newest state snapshot to this machine, and starts a "
    "scratch server from it. No cluster is contacted. If the bucket rejects the file's access key, this uses "
    "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.",
    operands=(1, 1),
    general=False,
    examples=("nomadpy backup verify nomadpy-recovery.json",),
)
def verify(call: Call) -> int:
    """Verify a recovery file."""
    try:
        recovery = recovery_file.connect(Path(call.operand()), warn)
        if replaced := recovery_file.replaced_warning(recovery):
            raise CliError(f"Verification failed: {replaced} Use the newer file.")
        newest = recovery_file.snapshots(recovery)[-1]
        with tempfile.TemporaryFile() as file:
            has_current_keys = recovery_file.download(recovery, newest, file)
            if not has_current_keys and not recovery.is_unconfirmed:
                raise CliError(
                    f"Verification failed: The newest snapshot, {newest.key}, still opens with an earlier recovery file. "
                    "Either a key rotation is unfinished, or someone with that file wrote it. "
                    "Run `nomadpy backup rotate-keys` with this file, and replace the bucket's access key if it may be exposed."
                )
            report = run_scratch_server(
                file,
                file_key=base64.b64decode(recovery.keyring_key),
                password=recovery.keys.password,
                earlier_passwords=[keys.password for keys in recovery.keys.earlier],
            )
    except (NomadError, OSError, ValueError) as error:
        raise CliError(f"Verification failed: {error}") from error
    for need in recovery.also_needed:
        warn(f"Warning: {need}")
    if recovery.is_unconfirmed:
        warn(
            "Warning: This file's key rotation is unfinished, so earlier recovery files may open new backups. "
            "Run `nomadpy backup rotate-keys` with it again."
        )
    if "Error" in report:
        raise CliError(f"Verification of {newest.key} failed: {report['Error']}")
    rows = [
        ("Cluster ID", recovery.cluster_id),
        ("Destination", recovery.storage.url),
        ("Newest snapshot", age(newest.saved_ms * 1_000_000)),
        ("Jobs", report["Jobs"]),
    ]
    say(f"{pairs(rows)}\n\nThe recovery file works.")
    if warning := stale_backup_warning(newest.saved_ms * 1_000_000):
        warn(f"Warning: {warning}")
    return 0


@command(
    "backup undelete -node <id> -since <duration> <recovery-file>",
    "Put back the backups that a node has deleted or overwritten, as after it was compromised. The servers keep those "
    "in the bucket's trash for 14 days. Revoke the node first. No cluster is contacted.",
    flags=(
        text("node", "The node's ID, or its first eight characters.", "id"),
        text("since", "How long ago the node was last trustworthy, such as 48h.", "duration"),
    ),
    operands=(1, 1),
    general=False,
    examples=("nomadpy backup undelete -node 4f2a9c1e -since 48h nomadpy-recovery.json",),
)
def undelete(call: Call) -> int:
    """Put back a node's deletions."""
    node_id, since = call.options.text("node"), call.options.text("since")
    if len(node_id) < _SHORT_ID:
        raise UsageError("Specify -node with at least eight characters of a node's ID.")
    if (ago_ns := duration_or_none(since) or 0) <= 0:
        raise UsageError("Specify -since with a duration such as 48h.")
    now_ns = SystemClock.now_ns()
    since_ns = now_ns - ago_ns
    try:
        storage = recovery_file.connect(Path(call.operand()), warn).storage
        count = trash.undelete(storage, node_id, since_ns, now_ns)
    except (NomadError, OSError) as error:
        raise CliError(f"Error: {error}") from error
    if not count:
        raise CliError(f"The trash has nothing from node {node_id} in the last {since}.")
    say(f"Objects put back in {storage.url}: {count}")
    return 0


def _report_file(target: backups.RecoveryTarget) -> None:
    say(
        f"Wrote the recovery file {target.path}\n"
        "Move it off this machine and the cluster, such as into a password manager.\n"
        "`nomadpy cluster restore` cannot work without it, and anyone who has it can read all your data.\n"
        "If you added files to /etc/nomadpy on the hosts, keep copies with it. They are not backed up."
    )
    if target.is_in_project:
        warn(
            "Warning: The recovery file is in a project directory, where it could be committed or built into an image. "
            "Move it before you commit or deploy."
        )


def _outdated_copies(former: Storage, current: Storage) -> str:
    """Return what is wrong with the recovery files from before a change, or ""."""
    if (former.url, former.endpoint) != (current.url, current.endpoint):
        return "Earlier recovery files lead to the former destination, which gets no more backups."
    if replace(former, region=current.region) != current:
        return "Earlier recovery files have the former storage credentials, and need the new ones once those are revoked."
    return ""


def _schedule(current: BackupSchedule, options: Options) -> BackupSchedule:
    fields: dict[str, object] = {}
    for flag, value in options.given.items():
        field = flag.replace("-", "_")
        if flag in ("interval", "test-interval"):
            fields[field] = duration_or_none(value)
            if fields[field] is None:
                raise UsageError(f"-{flag} must be a duration such as 30m or 24h, not {value!r}")
        elif flag in ("test-disk", "test-download"):
            try:
                fields[f"{field}_bytes"] = parse_size(value)
            except (ValueError, OverflowError) as error:
                raise UsageError(f"-{flag}: {error}") from error
        elif flag == "exclude":
            fields[field] = list(filter(None, value))
    counts = {
        flag.removeprefix("keep-"): value
        for flag, value in options.given.items()
        if flag.startswith("keep-")
    }
    return replace(current, retention=replace(current.retention, **counts), **fields)


def _follow(call: Call, *, saves: bool, tests: bool) -> int:
    if call.options.on("detach"):
        say("Started. For the results, run: nomadpy backup status")
        return 0
    overview = backups.wait(call.client, backups=saves, tests=tests)
    say()
    _show(overview)
    has_failed = any(
        (saves and item.error) or (tests and item.test.error) for item in overview.items
    )
    return 2 if has_failed else 0


def _show(overview: BackupOverview) -> None:
    policy, schedule = overview.policy, overview.policy.schedule
    keep, budgets = (
        schedule.retention,
        (size(schedule.test_disk_bytes), size(schedule.test_download_bytes)),
    )
    summary = [
        ("Destination", policy.url + (f" at {policy.endpoint}" if policy.endpoint else "")),
        (
            "Schedule",
            f"{interval_in_words(schedule.interval)}, keeping {keep.hourly} hourly, {keep.daily} daily and {keep.weekly} weekly",
        ),
        (
            "Test restores",
            f"{interval_in_words(schedule.test_interval)}, within {budgets[0]} of disk and {budgets[1]} of downloads",
        ),
        *([("Excluded", ", ".join(schedule.exclude))] if schedule.exclude else []),
    ]
    operand = "" if policy.url else " s3://BUCKET/PREFIX"
    say(
        pairs(summary)
        if policy.enabled
        else f"Cluster backups are off. To turn them on, run: nomadpy backup enable{operand}"
    )
    rows = [
        (
            item.title,
            item.coverage,
            _age(item.backup_time),
            _age(item.test.passed_time),
            item.status,
        )
        for item in overview.items
    ]
    say(f"\n{table('Data|Schedule|Last Backup|Tested Restore|Status', rows)}")
    if details := [
        one_line(f"{item.title}: {item.detail}") for item in overview.items if item.detail
    ]:
        say("\n" + "\n".join(details))
    for warning in filter(None, (*overview.warnings, overview.outage)):
        warn(f"Warning: {warning}")


def _age(time_ns: int) -> str:
    return age(time_ns) if time_ns else "never"
