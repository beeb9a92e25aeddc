"""Import Chronos jobs. A scheduled job becomes a periodic job, and its dependents become additional groups in that job.

Each launch therefore runs the whole graph in order, just as each parent run triggers its children in Chronos.
"""

import posixpath
import re
from datetime import UTC, datetime
from graphlib import CycleError, TopologicalSorter

from nomadpy.importers import mesos
from nomadpy.importers.docker import SHELL
from nomadpy.importers.inputs import Inputs
from nomadpy.importers.model import (
    Container,
    Download,
    Group,
    Restart,
    Schedule,
    Wait,
    Workload,
    slug,
)
from nomadpy.importers.source import Field
from nomadpy.jobspec.schedules.cron import SECOND_NS, known_zone, next_launch
from nomadpy.jobspec.schedules.repeating_interval import parse_repeats

REASONS = {
    "epsilon": "a missed launch runs once, no matter how late",
    "async": "a job is complete when its command exits",
    "softError": "jobs that depend on a failed job do not run",
    "executor executorFlags taskInfoData": "the command runs without an executor",
}
HARMLESS = {
    "ownerName description": "it only describes the job",
}
START_DELAY_S = 15
"""An empty start means "now", but the job must be registered before its start time."""
_STATUS = ("successCount", "errorCount", "lastSuccess", "lastError", "errorsSinceLastSuccess")
_JAVA_ZONES = {
    "PST": "America/Los_Angeles",
    "CST": "America/Chicago",
    "IST": "Asia/Kolkata",
    "JST": "Asia/Tokyo",
}
_HIGH_PRIORITY = 70


def read(inputs: Inputs) -> list[Workload]:
    """Files hold a job or a list of jobs."""
    homes: dict[str, Workload] = {}
    for name, spec in _in_order(inputs.documents()):
        parents = spec["parents"].texts()
        if parents and spec["schedule"].text():
            raise spec.error("has both schedule and parents; remove one")
        if not parents:
            homes[name] = Workload(
                slug(name), spec, [_group(spec)], "batch", schedule=_schedule(spec, inputs.now_ns)
            )
            homes[name].priority = _HIGH_PRIORITY * spec["highPriority"].flag()
        elif spec["disabled"].flag() or not all(parent in homes for parent in parents):
            spec.omit("the job is disabled or depends on a disabled job")
        else:
            homes[name] = _join(spec, parents, homes)
    return list({id(workload): workload for workload in homes.values()}.values())


def _in_order(documents: list[Field]) -> list[tuple[str, Field]]:
    """Sort the jobs so that parents come first."""
    specs: dict[str, Field] = {}
    for spec in documents:
        first = specs.setdefault(spec["name"].required(), spec)
        if first is not spec:
            raise spec["name"].error(f"is already used by the job at {first.place}")
    for parent in (entry for spec in documents for entry in spec["parents"].each()):
        if parent.text() not in specs:
            raise parent.error(
                f'refers to "{parent.text()}", which is not in the imported files; import both jobs together'
            )
    order = TopologicalSorter({name: spec["parents"].texts() for name, spec in specs.items()})
    try:
        return [(name, specs[name]) for name in order.static_order()]
    except CycleError as cause:
        cycle = cause.args[1]
        raise specs[cycle[0]]["parents"].error(f"form a cycle: {' -> '.join(cycle)}") from cause


def _join(spec: Field, parents: list[str], homes: dict[str, Workload]) -> Workload:
    """Add a dependent job to the job of the parent that runs least often, which sets its pace."""
    home = max(
        (homes[parent] for parent in parents),
        key=lambda workload: (_period_s(workload), workload.id),
    )
    group = _group(spec)
    spec.accept(highPriority="false", concurrent="false")
    for parent in parents:
        other = homes[parent]
        if other is not home and other.schedule == home.schedule:
            home.groups += other.groups
            homes.update({name: home for name, workload in homes.items() if workload is other})
            _rename(homes, other.id, home)
        elif other is not home:
            spec["parents"].differs(
                f'the job runs with each launch of "{home.id}", after the latest launch of "{other.id}"'
            )
        group.waits.append(
            Wait("" if homes[parent] is home else other.id, "complete", slug(parent))
        )
    home.groups.append(group)
    return home


def _rename(homes: dict[str, Workload], former: str, home: Workload) -> None:
    """Redirect dependencies on a job to the job that it was merged into."""
    for group in (group for workload in homes.values() for group in workload.groups):
        group.waits = [
            wait._replace(job=home.id) if wait.job == former else wait for wait in group.waits
        ]


def _period_s(workload: Workload) -> int:
    return parse_repeats(workload.schedule.spec).period.about_s if workload.schedule else 0


def _schedule(spec: Field, now_ns: int) -> Schedule:
    schedule_field, zone = spec["schedule"], spec["scheduleTimeZone"].text()
    zone = _JAVA_ZONES.get(zone, zone)
    if zone and not known_zone(zone):
        raise spec["scheduleTimeZone"].invalid("a time zone such as Europe/Berlin")
    default_start = datetime.fromtimestamp(now_ns // SECOND_NS + START_DELAY_S, UTC)
    text = schedule_field.required().strip().replace("//", f"/{default_start:%Y-%m-%dT%H:%M:%SZ}/")
    try:
        start = parse_repeats(text).start
    except ValueError as cause:
        raise schedule_field.error(
            f"is not a valid ISO 8601 repeating interval: {cause}"
        ) from cause
    if "//" in schedule_field.text():
        schedule_field.differs(
            f"the schedule has no start time, so it starts {START_DELAY_S} seconds after each import"
        )
    elif zone:
        # The time zone overrides the start time's offset.
        count, _, period = text.split("/")
        text = f"{count}/{start.replace(tzinfo=None).isoformat()}/{period}"
    if next_launch(text, now_ns, zone or "UTC") is None:
        schedule_field.differs(
            "the schedule has no launches left; run the job with `nomadpy job periodic force`"
        )
    return Schedule(text, zone, spec["concurrent"].flag(), enabled=not spec["disabled"].flag())


def _group(spec: Field) -> Group:
    spec.ignore(*_STATUS)
    spec.accept(
        softError="false",
        dataProcessingJobType="false",
        executorFlags="",
        taskInfoData="",
        **{"async": "false"},
    )
    container = _container(spec)
    group = Group(
        container.name,
        [container],
        network=spec["container"]["network"].choice(
            {"HOST": "host", "BRIDGE": "bridge", "USER": "bridge"}, "host"
        ),
        restart=Restart(0),
        reschedules=spec["retries"].integer(2),
        disk_mb=spec["disk"].number(),
        meta={
            key: spec[key].text()
            for key in ("description", "owner", "ownerName")
            if spec[key].text()
        },
    )
    if spec["owner"].text():
        spec["owner"].differs("it is stored as metadata, and no email is sent")
    mesos.add_constraints(spec["constraints"], group)
    return group


def _container(spec: Field) -> Container:
    docker, name = spec["container"], spec["name"].text()
    container = mesos.sandboxed(spec, slug(name), docker["image"].text(), cores=0.1)
    command = spec["command"].text()
    if re.match(r"(https?|ftps?)://", command):
        # Chronos downloads such a command and runs it.
        container.downloads.append(Download(command, unpack=False))
        program = (
            f"{container.env['MESOS_SANDBOX']}/{posixpath.basename(command.partition('?')[0])}"
        )
        spec.ignore("shell")
        container.entrypoint = [*SHELL, '"$0" "$@"', program]
        container.args = spec["arguments"].texts()
    elif spec["shell"].flag(True) and command:
        container.entrypoint, container.args = SHELL, [command]
    else:
        container.args = [*filter(None, [command]), *spec["arguments"].texts()]
    container.user = spec["runAsUser"].text()
    container.env |= {"CHRONOS_JOB_NAME": name, "mesos_task_id": container.env["MESOS_TASK_ID"]}
    names = (f"CHRONOS_RESOURCE_{resource}" for resource in ("CPU", "MEM", "DISK"))
    container.env |= dict(zip(names, mesos.resource_variables(container, spec), strict=True))
    container.env["CHRONOS_JOB_OWNER"] = spec["owner"].text()
    container.env |= {
        variable["name"].required(): variable["value"].text()
        for variable in spec["environmentVariables"]
    }
    container.options["force_pull"] = docker["forcePullImage"].flag()
    mesos.add_parameters(docker["parameters"], container)
    for volume in docker["volumes"]:
        mesos.add_host_volume(volume, container)
    mesos.report_unset(spec, container)
    return container
