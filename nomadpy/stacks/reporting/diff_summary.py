"""Summarize a job's diff in a few lines, with Compose's names for the settings that came from a Compose file. Pure."""

import re
from collections.abc import Iterator

from nomadpy.hcl.durations import format_duration
from nomadpy.jobspec.annotate import REPLACE, RESIZE
from nomadpy.models.images import PREFIX
from nomadpy.models.jobs.diff import FieldDiff, JobDiff, ObjectDiff, TaskDiff, TaskGroupDiff
from nomadpy.models.jobs.stack_meta import RECREATED_KEY

_MAX_LINES = 12
_IMPLIED = re.compile(r"\$\{attr\.(nomad|os\.signals|plugins\.|consul\.)")
"""The targets of constraints that follow from other settings."""
_WITH_VALUES = {
    r"Count": "replicas",
    r"Config\.image": "image",
    r"Config\.work_dir": "working_dir",
    r"Config\.readonly_rootfs": "read_only",
    r"Config\.(init|privileged|tty|shm_size|pids_limit|runtime|network_mode)": r"\1",
    r"Meta\[nomadpy_update_group\]": "x-nomadpy-update-group",
    r"Meta\[nomadpy_watch_seconds\]": "x-nomadpy-watch",
    r"User": "user",
    r"Meta\[nomadpy_shared_mounts\]": "shared volumes",
    r"Meta\[nomadpy_single_writer_mounts\]": "single-writer volumes",
    r"KillTimeout": "stop_grace_period",
    r"KillSignal": "stop_signal",
    r"Resources\.MemoryMB": "reserved memory (MiB)",
    r"Resources\.Resize": "x-nomadpy-resize",
    r"Config\.memory_hard_limit": "mem_limit (MiB)",
    r"Service\.Proxy\.Port": "ports",
    r"Service\.Ingress\.HostNames.*": "host names",
}
_WITHOUT_VALUES = {
    r"Env\[(.*)\]": r"environment \1",
    r"Config\.args.*": "command",
    r"(Config\.(volumes|seed_volumes|mount)|Volume).*": "volumes",
    r"Config\.(healthchecks).*|Service\.Check.*": "healthcheck",
    r"Config\.(image_mount).*|Template.*": "mounted files",
    r"Config\.oom_score_adj|Resources\.Memory.*": "memory settings",
    r"Config\.(sysctl|ulimit).*": r"\1s",
    r"Config\.(\w+).*": r"\1",
    r"Resources\.CPU": "cpus",
    r"Resources.*": "deploy.resources",
    r"Service\.Ingress.*": "routes",
    r"NetworkPolicy.*": "networks",
    r"(Service|Network).*": "network settings",
    r"(Restart|Reschedule|OnInterruption).*": "restart",
    r"(Update|ShutdownDelay).*": "deploy.update_config",
    r"(Constraint|Affinity|Spread).*": "deploy.placement",
    r"Depend.*": "depends_on",
    r"Secret.*": "secrets",
    rf"Meta\[{RECREATED_KEY}\]": "containers (-force-recreate)",
}
"""Both map the path of a job's field to a Compose setting. The first match applies."""
_DURATION = re.compile(
    r"(Timeout|Interval|Delay|Deadline|Time|Period|Grace|Stagger|Splay|Duration)$"
)


def summarize(diff: JobDiff, *, is_compose: bool) -> list[str]:
    """Return one line per changed setting. `diff` must already hide its secrets, as a `JobChange`'s does."""
    settings: dict[tuple[str, bool], list[FieldDiff]] = {}
    for owner, path, field in changed_fields(diff):
        name, has_values = _compose_setting(path) if is_compose else (path, True)
        settings.setdefault((owner + name, has_values), []).append(field)
    lines = [
        f"{name}: {_values(fields) if has_values else _action(name, fields)}"
        for (name, has_values), fields in settings.items()
    ]
    if len(lines) > _MAX_LINES:
        lines[_MAX_LINES - 1 :] = [f"and {len(lines) - _MAX_LINES + 1} more; -verbose shows them"]
    return lines + _resizes(diff)


def _resizes(diff: JobDiff) -> list[str]:
    tasks = (task for group in diff.task_groups or () for task in group.tasks or ())
    notes = {note for task in tasks for note in task.annotations or ()}
    if RESIZE not in notes:
        return []
    if REPLACE in notes:
        return ["some instances are resized in place, and the others are replaced"]
    return ["resized in place, without a restart"]


def changed_fields(diff: JobDiff) -> Iterator[tuple[str, str, FieldDiff]]:
    """Yield each field with its path, and with its group and task where the job has several."""
    yield from _fields(diff, "", "")
    groups = diff.task_groups or []
    for group in groups:
        owner = f"{group.name}: " if len(groups) > 1 else ""
        tasks = group.tasks or []
        yield from _fields(group, owner, "")
        for task in tasks:
            yield from _fields(task, owner + (f"{task.name}: " if len(tasks) > 1 else ""), "")


def _fields(
    part: JobDiff | TaskGroupDiff | TaskDiff | ObjectDiff, owner: str, path: str
) -> Iterator[tuple[str, str, FieldDiff]]:
    for field in part.fields or ():
        if field.type != "None":
            yield owner, path + field.name, field
    for child in part.objects or ():
        if not any(_IMPLIED.match(field.old or field.new) for field in child.fields or ()):
            yield from _fields(child, owner, f"{path}{child.name}.")


def _compose_setting(path: str) -> tuple[str, bool]:
    for pattern, name in (_WITH_VALUES | _WITHOUT_VALUES).items():
        if match := re.fullmatch(pattern, path):
            return match.expand(name), pattern in _WITH_VALUES
    return path, True


def _action(name: str, fields: list[FieldDiff]) -> str:
    """Only a variable is a single field. In any other setting, an added field may be one more argument."""
    actions = {"Added": "added", "Deleted": "removed"} if "environment " in name else {}
    return actions.get(fields[0].type, "changed")


def _values(fields: list[FieldDiff]) -> str:
    old = ", ".join(dict.fromkeys(_value(field.name, field.old) for field in fields if field.old))
    new = ", ".join(dict.fromkeys(_value(field.name, field.new) for field in fields if field.new))
    if old == new:
        return "different build" if fields[0].new.startswith(PREFIX) else "changed"
    if old and new:
        return f"{old} -> {new}"
    return f"added {new}" if new else f"removed {old}"


def _value(name: str, text: str) -> str:
    if text.startswith(PREFIX):
        return text.removeprefix(PREFIX).partition("@")[0]
    return format_duration(int(text)) if _DURATION.search(name) and text.isdecimal() else text
