"""Define a service health check, and compute its status from its results. Pure.

The statuses are Nomad's `success`, `failure` and `pending`, plus `warning` for a script that exits with code 1 and, with the
Consul provider, for HTTP status 429. In a `strict` check, both are failures.
"""

import hashlib
from collections.abc import Iterable
from typing import Literal

import msgspec

from nomadpy.agent.services.addresses import AddressError, Place, check_address, port_inside
from nomadpy.agent.task_env import TaskEnvironment
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.consul.catalog import CheckState, CheckStatus
from nomadpy.models.jobs.lifecycle import STARTUP_CHECK
from nomadpy.models.jobs.service import CheckRestart, Service, ServiceCheck
from nomadpy.models.jobs.task import Task
from nomadpy.models.network.service_tags import ELECTED_TAG
from nomadpy.runtime.units import SECOND

Status = Literal["success", "warning", "failure", "pending"]

_INITIAL: dict[str, Status] = {
    "passing": "success",
    "warning": "warning",
    "critical": "failure",
}
_IN_CONSUL: dict[Status, CheckStatus] = {
    "success": "passing",
    "warning": "warning",
    "failure": "critical",
    "pending": "critical",
}
_MAX_NOTES = 255


class CheckSpec(msgspec.Struct, frozen=True, kw_only=True):
    """One check, fully interpolated.

    id: its ID in the API. alloc: the allocation name. task: the task to run scripts in and to restart, or "".
    address, port: the target. error: why it cannot run, or "". definition: the rest of the `check` block.
    inside: for a check with `expose`, the network namespace whose loopback address it connects to.
    from_image: whether it only follows the image's HEALTHCHECK. gate: see port_gates.py.
    is_startup: whether it runs only until it passes, and its task's other checks wait for that.
    """

    id: str
    service: str
    alloc: str
    task: str
    address: str = ""
    port: int = 0
    problem: str = ""
    provider: str = ""
    inside: str = ""
    definition: ServiceCheck
    from_image: bool = False
    gate: Literal["", "optional", "required"] = ""
    is_startup: bool = False
    is_elected: bool = False
    """Whether its service has one serving instance at a time, such as a database's primary."""

    @property
    def interval_s(self) -> float:
        """Seconds between two runs."""
        return self.definition.interval / SECOND

    @property
    def timeout_s(self) -> float:
        """Seconds that a run may take."""
        return self.definition.timeout / SECOND

    @property
    def start_period_s(self) -> float:
        """Seconds after the task starts in which failures do not count, until the check first passes."""
        return (self.definition.start_period or 0) / SECOND

    @property
    def initial_delay_s(self) -> float:
        """Seconds after the task starts in which the check does not run."""
        return (self.definition.initial_delay or 0) / SECOND

    @property
    def time_to_fail_s(self) -> float:
        """The longest time from the task's start until a check that never passes is critical."""
        runs = max(1, self.definition.failures_before_critical)
        return self.initial_delay_s + runs * (self.interval_s + self.timeout_s)

    @property
    def decides_health(self) -> bool:
        """Whether a deployment waits for it."""
        return self.definition.on_update != "ignore"


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one run. code: the HTTP status, or 0."""

    status: Status
    output: str
    code: int = 0
    has_timed_out: bool = False


class Record(msgspec.Struct, frozen=True, kw_only=True):
    """A check's accumulated results.

    in_a_row: consecutive runs with the latest status. bad: consecutive failures that count toward check_restart.
    """

    status: Status
    outcome: Outcome
    time_s: int = 0
    in_a_row: int = 0
    bad: int = 0


def spec_of(
    alloc: Allocation,
    owner: str,
    service: Service,
    check: ServiceCheck,
    environment: TaskEnvironment,
    place: Place,
    script_environment: TaskEnvironment | None = None,
) -> CheckSpec:
    """Build the spec of one check. owner: the task name, or "" for a group service.

    script_environment: that of the task in which a script runs, for its command line.
    """
    resolved = environment.resolve_all(msgspec.to_builtins(check))
    definition = msgspec.convert(resolved, ServiceCheck)
    if check.type == "script" and script_environment is not None:
        command, *args = map(script_environment.resolve, (check.command, *(check.args or ())))
        definition = msgspec.structs.replace(definition, command=command, args=args or None)
    name = environment.resolve(service.name)
    address, port, problem = "", 0, ""
    if check.type != "script":
        label = definition.port_label or environment.resolve(service.port_label)
        try:
            address, port = check_address(place, mode=definition.address_mode, port=label)
        except AddressError as error:
            problem = error.message
    if definition.protocol != check.protocol:
        definition = msgspec.structs.replace(definition, protocol=definition.protocol.lower())
        if check.type == "http" and definition.protocol not in ("", "http", "https"):
            problem = f'protocol "{check.protocol}" must resolve to http or https'
    netns = place.inside if check.expose and check.type != "script" and not problem else ""
    if netns:
        label = definition.port_label or environment.resolve(service.port_label)
        address, port = "127.0.0.1", port_inside(place, label)
    task = definition.task_name or service.task_name or owner
    key = (alloc.id, owner, name, service.port_label, msgspec.json.encode(check).decode())
    return CheckSpec(
        id=hashlib.sha256("\0".join(key).encode()).hexdigest(),
        service=name,
        alloc=alloc.name,
        task=task,
        address=address,
        port=port,
        problem=problem,
        provider=service.provider,
        inside=netns,
        definition=definition,
        is_elected=ELECTED_TAG in (service.tags or ()),
    )


def with_startup(spec: CheckSpec, tasks: Iterable[Task]) -> CheckSpec:
    """Mark the check if its task names it as its startup check."""
    named = ((task.name, (task.meta or {}).get(STARTUP_CHECK)) for task in tasks)
    return msgspec.structs.replace(spec, is_startup=(spec.task, spec.definition.name) in named)


def first_record(spec: CheckSpec, now_s: int) -> Record:
    """Return a check's record before its first run."""
    status = _INITIAL.get(spec.definition.initial_status, "pending")
    waiting = Outcome(status="pending", output="nomad: waiting to run")
    return Record(status=status, outcome=waiting, time_s=now_s)


def after(spec: CheckSpec, before: Record, outcome: Outcome, *, now_s: int, age_s: float) -> Record:
    """Add a result to the record. The status changes after enough consecutive results agree.

    age_s: time since the task started; failures within the check_restart grace period do not count toward a
    restart.
    """
    if spec.definition.strict and outcome.status == "warning":
        outcome = msgspec.structs.replace(outcome, status="failure")
    unchanged = outcome.status == before.outcome.status
    in_a_row = before.in_a_row + 1 if unchanged else 1
    definition = spec.definition
    needed = {
        "success": definition.success_before_passing,
        "warning": definition.failures_before_warning,
        "failure": definition.failures_before_critical,
    }.get(outcome.status, 0)
    rule = definition.check_restart or CheckRestart()
    ignored = ("success", "warning") if rule.ignore_warnings else ("success",)
    is_bad = outcome.status not in ignored and age_s >= (rule.grace or 0) / SECOND
    status = outcome.status if in_a_row >= needed else before.status
    failing = (outcome.status, status) == ("failure", "success")
    if failing and 0 < definition.failures_before_warning <= in_a_row:
        status = "warning"
    return Record(
        status=status,
        outcome=outcome,
        time_s=now_s,
        in_a_row=in_a_row,
        bad=before.bad + 1 if is_bad else 0,
    )


def consul_state(spec: CheckSpec, record: Record) -> CheckState:
    """Return the check as Consul's view shows it.

    The output stays on the node: it can hold secrets, and other namespaces may read the catalog.
    """
    return CheckState(
        id=f"_nomad-check-{spec.id[:40]}",
        name=spec.definition.name,
        status=_IN_CONSUL[record.status],
        # Nomad runs scripts itself, and reports them to Consul as TTL checks.
        type="ttl" if spec.definition.type == "script" else spec.definition.type,
        notes=spec.definition.notes[:_MAX_NOTES],
    )


def must_restart(spec: CheckSpec, record: Record) -> bool:
    """Whether the task is to be restarted."""
    rule = spec.definition.check_restart
    return rule is not None and 0 < rule.limit <= record.bad


def fails_deployment(spec: CheckSpec, record: Record) -> bool:
    """Whether the check has `fail_deployment` and has used up its retries."""
    definition = spec.definition
    if not definition.fail_deployment or record.outcome.status != "failure":
        return False
    return min(record.bad, record.in_a_row) >= max(1, definition.failures_before_critical)


def is_healthy(spec: CheckSpec, record: Record) -> bool:
    """Whether a deployment may count the allocation as healthy for this check."""
    if not spec.decides_health or record.status == "success":
        return True
    return record.status == "warning" and spec.definition.on_update == "ignore_warnings"
