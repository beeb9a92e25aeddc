"""The steps of `chaos`: find the application, plan, confirm, run and report."""

import asyncio
import contextlib
import dataclasses
import os
import sys
from collections.abc import Iterator

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.settings import format_command
from nomadpy.chaos.application import DeployedApplication
from nomadpy.chaos.experiment.findings import assess
from nomadpy.chaos.experiment.outcome import Outcome
from nomadpy.chaos.experiment.report import html
from nomadpy.chaos.experiment.run import Settings
from nomadpy.chaos.experiment.summary import NOT_INJECTED, as_json, judged, junit
from nomadpy.chaos.experiment.verdict import rows
from nomadpy.chaos.preparation import (
    Options,
    Plan,
    check_baseline,
    plan_application,
    plan_probes,
    without_effects,
)
from nomadpy.chaos.saved_options import FILE_NAME, SELECTION, read_saved_options
from nomadpy.chaos.services import Services
from nomadpy.cli.commands import chaos_cluster
from nomadpy.cli.commands.chaos_options import (
    explores,
    options_of,
    service_faults,
    tests_application,
    write_file,
)
from nomadpy.cli.commands.chaos_preview import temporary_preview
from nomadpy.cli.commands.node.faults import LEADER, parse_fault
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.output import agreed, warn
from nomadpy.cli.core.terminal import wants_color
from nomadpy.cli.progress.chaos import show_plan, show_results, watched_run
from nomadpy.cli.progress.stderr_tail import NewLogLines
from nomadpy.local.application import application_files
from nomadpy.models.faults import KILL_TASK


def run(call: Call) -> int:
    """Run the test that the flags describe, and return its exit code."""
    typed = dict(call.options.given)
    is_subset = _add_saved_options(call)
    if explores(call):
        from nomadpy.cli.commands import chaos_explore

        return chaos_explore.run(call, typed)
    for flag in ("setup", "with-kills"):
        if flag in typed:
            raise UsageError(f"-{flag} requires -explore")
        if call.options.given.pop(flag, None) is not None:
            warn(f"Only -explore and -replay use the saved option {flag}.")
    options = dataclasses.replace(options_of(call), is_subset=is_subset)
    logs = NewLogLines()
    for flag in ("report", "junit"):
        write_file(call, flag, "", mode="a")
    # Only the results go to stdout, so that -json can be piped.
    with contextlib.ExitStack() as cleanup:
        if call.wants_data:
            cleanup.enter_context(contextlib.redirect_stdout(sys.stderr))
        application: DeployedApplication | None
        if tests_application(call):
            services = cleanup.enter_context(_services(call, options))
            application = DeployedApplication(services, logs.tail, options.recovery_timeout_s)
            plan = plan_application(options, application)
        else:
            application = _touched_by_nodes(call, options, logs)
            plan = plan_probes(options, application)
        if rejected := chaos_cluster.refusals(call, plan.settings):
            raise CliError("\n".join([*rejected, "No faults were started."]), status=NOT_INJECTED)
        _confirm(call, plan)
        settings = chaos_cluster.with_cluster(call, plan.settings, call.options.number("seed") or 0)
        if call.options.on("dry-run"):
            _try_reads(settings)
            return 0
        asyncio.run(check_baseline(settings))
        if application:
            application.sync_volumes()
            for alloc_id, task in application.running_tasks():
                logs.mark(application.services.client, alloc_id, task)
            cleanup.enter_context(application.expecting_failures())
        with watched_run(settings, color=wants_color(call.options, sys.stderr)) as chaos_run:
            outcome = asyncio.run(chaos_run.run())
    status = _report(call, settings, outcome)
    if application and not call.options.on("preview"):
        _suggest_repair(application.services, outcome)
    return status


def _add_saved_options(call: Call) -> bool:
    """Add the project's saved options to the flags, if the command tests that project.

    Return whether the saved objectives were written for more faults than the flags select.
    """
    given = call.options.given
    paths = []
    if not call.operands and tests_application(call):
        # Faults can name jobs, without any project.
        with contextlib.suppress(UsageError):
            paths = application_files(call.options.many("f"))
    is_subset = False
    has_exceptions = "allow-outside" in given
    if paths and os.path.lexists(path := os.path.join(os.path.dirname(paths[0]), FILE_NAME)):
        saved = read_saved_options(path, given)
        warn(f"Options from {path}: {', '.join(saved) or 'none'}")
        is_subset = "require" in saved and not SELECTION.isdisjoint(given)
        given.update(saved, f=paths)
    elif paths and os.path.lexists(misnamed := path.removesuffix(".yaml") + ".yml"):
        raise UsageError(
            f"The test would run without the checks in {misnamed}. Rename it to {FILE_NAME}."
        )
    elif call.operands and os.path.lexists(FILE_NAME):
        warn(f"Warning: {FILE_NAME} is not read when you name a stack or job.")
    if has_exceptions and not (call.options.on("preview") or explores(call)):
        raise UsageError("-allow-outside requires -preview")
    return is_subset


@contextlib.contextmanager
def _services(call: Call, options: Options) -> Iterator[Services]:
    if call.operands and (call.options.on("preview") or call.options.many("f")):
        raise UsageError("-preview and -f use the project's files, so they take no stack name")
    if call.operands == [""]:
        raise UsageError("The stack name is empty")
    if call.operands:
        yield Services(call.client, call.operand())
    elif call.options.on("preview"):
        with temporary_preview(call, options) as preview:
            yield preview.services
    else:
        yield _project_services(call)


def _project_services(call: Call) -> Services:
    """Return the stack of the current directory. Without one, the faults must name jobs."""
    from nomadpy.cli.commands.importing import sources_of
    from nomadpy.stacks.building.project import identify
    from nomadpy.stacks.jobs import stack_jobs

    client, names_jobs = call.client, any("=" in name for name in service_faults(call))
    try:
        paths = application_files(call.options.many("f"))
    except UsageError as error:
        if names_jobs:
            return Services(client)
        raise UsageError(
            "Specify a URL to probe, such as -probe http://127.0.0.1:8080/health, or a stack or job. "
            "The current directory has no Compose file or job file."
        ) from error
    name, namespaces, _ = identify(client, sources_of(call, paths, ""), with_volumes=False)
    if namespace := min(namespaces):
        client = Client(client.settings._replace(namespace=namespace), listener=client.listener)
    return Services(client, "" if names_jobs and not stack_jobs(client, name) else name)


def _touched_by_nodes(
    call: Call, options: Options, logs: NewLogLines
) -> DeployedApplication | None:
    """Return the jobs in this namespace that the node faults touch, which must be healthy afterward."""
    faults = [parse_fault(name) for name, fault in options.faults.items() if fault.own_timer]
    if not faults:
        return None
    try:
        services = Services(call.client)
        for fault in filter(None, faults):
            if fault.kind == KILL_TASK:
                services.include([fault.target])
            else:
                services.include_node(fault.target or LEADER)
    except CliError as error:
        warn(f"{error}\nThe health of the affected jobs is not checked.")
        return None
    if not services.by_name:
        return None
    return DeployedApplication(services, logs.tail, options.recovery_timeout_s)


def _try_reads(settings: Settings) -> None:
    reads = without_effects(settings)
    asyncio.run(check_baseline(reads))
    untried = [name for name in settings.probes if name not in reads.probes]
    if settings.invariant:
        untried.append("-invariant")
    if untried:
        warn(f"Not tried in a dry run, because they may change data: {', '.join(untried)}")


def _confirm(call: Call, plan: Plan) -> None:
    """Show the plan. Raises CliError if the user declines."""
    if call.options.on("dry-run"):
        show_plan(plan)
    elif tests_application(call):
        show_plan(plan)
        audience = "the preview" if call.options.on("preview") else "real users"
        if not (call.options.on("yes") or agreed(f"These faults affect {audience}. Continue?")):
            raise CliError("Canceled. No faults were started. To skip this prompt, pass -yes.")


def _report(call: Call, settings: Settings, outcome: Outcome) -> int:
    probe_rows = rows(outcome.calls, outcome.strikes, settings.probes, settings.criteria.steady)
    status, verdict = judged(outcome)
    try:
        if not (call.wants_data and call.formatted(as_json(outcome, probe_rows))):
            show_results(outcome, probe_rows, verdict, color=wants_color(call.options, sys.stdout))
    finally:
        if call.options.text("report"):
            write_file(call, "report", html(outcome, probe_rows, verdict))
        if call.options.text("junit"):
            write_file(call, "junit", junit(outcome))
    return status


def _suggest_repair(services: Services, outcome: Outcome) -> None:
    broken = (result for result in assess(outcome) if result.recovery_s is None)
    down = {outage.service for outage in outcome.outages if outage.end_ns is None}
    for name in dict.fromkeys(name for result in broken for name in result.suspects):
        job = services.by_name[name].job
        command = "job status" if name in down else "job restart"
        hint = format_command(services.client.settings, command, [job.id], namespace=job.namespace)
        warn(f"{name} may still be broken. Run: {hint}")
