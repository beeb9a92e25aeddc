"""The operations of an application's page that deploy, scale, configure and restore it."""

import re
from collections.abc import Iterable
from typing import Annotated

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.importers.model import slug
from nomadpy.models.stacks.variables import variables_path
from nomadpy.stacks.deployed import read_stack
from nomadpy.stacks.lock import DeployLock
from nomadpy.stacks.operations.redeploy import plan_pasted, plan_redeploy, running_compose_file
from nomadpy.stacks.operations.scaling import scale_services
from nomadpy.stacks.plan import StackPlan
from nomadpy.stacks.release import Deployer
from nomadpy.stacks.reporting.plan_summary import describe_services
from nomadpy.stacks.requests import Row
from nomadpy.stacks.stored_inputs import change_variables, variable_states
from nomadpy.subprocesses.web_operations import OperationRequest


class _Form(msgspec.Struct, rename="pascal", forbid_unknown_fields=True):
    variables: dict[str, str | None] = {}
    counts: dict[str, Annotated[int, msgspec.Meta(ge=0)]] = {}
    compose: str = ""
    env: str = ""
    prune: bool = False
    dry_run: bool = False


def variables(client: Client, request: OperationRequest) -> Row:
    """Change a stack's variables, and return their states. Values never reach the browser."""
    namespace, name = client.settings.namespace, slug(request.subject)
    if request.method == "PUT":
        change_variables(client, namespace, variables_path(name), _form(request).variables)
    return {"Variables": variable_states(client, read_stack(client, namespace, name))}


def scale(client: Client, request: OperationRequest) -> Row:
    """Scale services."""
    with _lock(client) as lock:
        scale_services(client, request.subject, _form(request).counts, lock)
    return {}


def redeploy(client: Client, request: OperationRequest) -> Row:
    """Deploy the stored variables, and optionally newer images. GET is a dry run."""
    is_dry_run, pull = request.method == "GET", "pull" in request.query
    with _lock(client) as lock:
        plans = plan_redeploy(client, request.subject, pull=pull, lock=None if is_dry_run else lock)
        return _apply(client, plans, is_dry_run=is_dry_run)


def compose(client: Client, request: OperationRequest) -> Row:
    """Return the running Compose file, or deploy a pasted one."""
    if request.method == "GET":
        return {"Compose": running_compose_file(client, request.subject)}
    form, name = _form(request), request.subject
    if name != slug(name):
        raise CliError("Use lowercase letters, digits and single hyphens in the name.")
    with _lock(client) as lock:
        held = None if form.dry_run else lock
        plan = plan_pasted(client, name, form.compose, form.env, prune=form.prune, lock=held)
        return _apply(client, [plan], is_dry_run=form.dry_run)


def restore(client: Client, request: OperationRequest) -> Row:
    """Restore an application's data to a time in Unix seconds. GET is a dry run."""
    from nomadpy.postgres.sessions import member_runner
    from nomadpy.restore.application import apply, plan_application

    if not re.fullmatch(r"[1-9][0-9]{0,9}", time_s := request.query.get("to", "")):
        raise CliError("Choose the time to restore to.")
    with _lock(client) as lock:
        held = None if request.method == "GET" else lock
        plan = plan_application(client, slug(request.subject), int(time_s) * 10**9, lock=held)
        for warning in plan.warnings:
            client.warn(warning)
        if held:
            lock.confirm()
            apply(client, plan, member_runner(client))
    parts = [
        {"Kind": part.kind, "Name": part.name, "Time": part.time_ns, "Error": part.error}
        for part in plan.progress.parts
    ]
    return {"Parts": parts, "UndoTime": plan.progress.undo_ns}


def _apply(client: Client, plans: Iterable[StackPlan], *, is_dry_run: bool) -> Row:
    is_changed = False
    for plan in plans:
        client.report(describe_services(plan))
        plan.verify(client.settings, allow_data_loss=False)
        is_changed |= plan.changed
        if not is_dry_run:
            deployer = Deployer(client, plan)
            deployer.submit().report_warnings(client.warn)
            deployer.finish(0, is_detached=True)
    return {"Changed": is_changed}


def _lock(client: Client) -> DeployLock:
    return DeployLock(client, timeout_s=0, origin="web UI")


def _form(request: OperationRequest) -> _Form:
    try:
        return msgspec.json.decode(request.body or b"{}", type=_Form)
    except (msgspec.DecodeError, UnicodeError) as error:
        raise CliError(f"The request is invalid: {error}") from error
