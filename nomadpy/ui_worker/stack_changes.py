"""The operations of an application's page that deploy, scale, configure and restore it."""

import hmac
import re
from collections.abc import Iterable, Mapping
from typing import Annotated

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.routes.variables import read_items
from nomadpy.importers.model import slug
from nomadpy.models.stacks.variables import variables_path
from nomadpy.stacks.deployed import read_stack
from nomadpy.stacks.lock import DeployLock
from nomadpy.stacks.operations.redeploy import plan_pasted, plan_redeploy, running_compose_file
from nomadpy.stacks.operations.scaling import scale_services
from nomadpy.stacks.operations.services import find_service
from nomadpy.stacks.plan import StackPlan
from nomadpy.stacks.planning.saved import PlanSeal, seal_of, sealed
from nomadpy.stacks.release import Deployer
from nomadpy.stacks.reporting.plan_summary import describe_services
from nomadpy.stacks.requests import Row
from nomadpy.stacks.stored_inputs import change_variables, variable_states
from nomadpy.subprocesses.web_operations import OperationRequest
from nomadpy.ui_worker.errors import ChangedError, require_consent


class _Form(msgspec.Struct, rename="pascal", forbid_unknown_fields=True):
    variables: dict[str, str | None] = {}
    versions: dict[str, str] = {}
    """The versions of the variables that the user saw. A variable without one must not exist."""
    counts: dict[str, Annotated[int, msgspec.Meta(ge=0)]] = {}
    previous_counts: dict[str, int] = {}
    consent: str = ""
    compose: str = ""
    previous_compose: str | None = None
    """The file that the edit started from. Without it, the application must not exist."""
    env: str = ""
    prune: bool = False
    dry_run: bool = False
    seals: list[PlanSeal] | None = None
    """From the dry run that the user has confirmed."""


def variables(client: Client, request: OperationRequest) -> Row:
    """Change a stack's variables, and return their states and versions. Values never reach the browser."""
    namespace = client.settings.namespace
    state = read_stack(client, namespace, slug(request.subject))
    path = variables_path(state.name)

    def versions_of(values: Mapping[str, str]) -> dict[str, str]:
        # The key prevents guessing a value from its version without a token that can read it.
        return {
            name: hmac.digest(request.token.encode(), f"{name}={value}".encode(), "sha256").hex()
            for name, value in values.items()
        }

    if request.method == "PUT":
        form = _form(request)

        def check(stored: Mapping[str, str]) -> None:
            versions = versions_of(stored)
            for name in form.variables:
                if versions.get(name) != form.versions.get(name):
                    raise ChangedError(f"Someone else has set or removed {name}.")

        change_variables(client, namespace, path, form.variables, check)
    return {
        "Versions": versions_of(read_items(client, path, namespace)),
        "Variables": variable_states(client, state),
    }


def scale(client: Client, request: OperationRequest) -> Row:
    """Scale services."""
    form = _form(request)

    def confirm(_question: str, warnings: list[str]) -> None:
        require_consent("\n".join(warnings), form.consent)

    with _lock(client) as lock:
        lock.acquire(client.settings.namespace, slug(request.subject))
        for name, previous in form.previous_counts.items():
            if (count := find_service(client, request.subject, name).group["Count"]) != previous:
                raise ChangedError(f'Someone else has scaled "{name}" to {count}.')
        scale_services(client, request.subject, form.counts, lock, confirm)
    return {}


def redeploy(client: Client, request: OperationRequest) -> Row:
    """Deploy the stored variables, and optionally newer images. GET is a dry run."""
    is_dry_run, pull = request.method == "GET", "pull" in request.query
    with _lock(client) as lock:
        plans = plan_redeploy(client, request.subject, pull=pull, lock=None if is_dry_run else lock)
        return _apply(client, plans, _form(request).seals, is_dry_run=is_dry_run)


def compose(client: Client, request: OperationRequest) -> Row:
    """Return the running Compose file, or deploy a pasted one."""
    if request.method == "GET":
        return {"Compose": running_compose_file(client, request.subject)}
    form, name = _form(request), request.subject
    if name != slug(name):
        raise CliError("Use lowercase letters, digits and single hyphens in the name.")
    with _lock(client) as lock:
        held = None if form.dry_run else lock
        # The seals of a confirmed plan cover every change since then.
        if form.seals is None:
            _check_previous(client, name, form.previous_compose)
        plan = plan_pasted(client, name, form.compose, form.env, prune=form.prune, lock=held)
        return _apply(client, [plan], form.seals, is_dry_run=form.dry_run)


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


def _check_previous(client: Client, name: str, previous_compose: str | None) -> None:
    if previous_compose is None:
        if read_stack(client, client.settings.namespace, name).jobs:
            raise ChangedError(f'The application "{name}" already exists.')
    elif running_compose_file(client, name) != previous_compose:
        raise ChangedError(f'Someone has deployed another Compose file as "{name}".')


def _apply(
    client: Client, plans: Iterable[StackPlan], seals: list[PlanSeal] | None, *, is_dry_run: bool
) -> Row:
    is_changed = False
    new_seals = []
    for position, proposed in enumerate(plans):
        plan = proposed if seals is None else _confirmed(client, proposed, seals, position)
        client.report(describe_services(plan))
        plan.verify(client.settings, allow_data_loss=False)
        is_changed |= plan.changed
        if is_dry_run:
            new_seals.append(seal_of(plan))
        else:
            deployer = Deployer(client, plan)
            deployer.submit().report_warnings(client.warn)
            deployer.finish(0, is_detached=True)
    return {"Changed": is_changed, "Seals": msgspec.to_builtins(new_seals)}


def _confirmed(client: Client, plan: StackPlan, seals: list[PlanSeal], position: int) -> StackPlan:
    """Raise CliError unless this is the plan that the user saw at this position."""
    if position >= len(seals):
        raise ChangedError("The application has changed since this plan.")
    seal = seals[position]
    if position:
        # The earlier plans have changed the stack's jobs in the meantime.
        own = msgspec.structs.replace(plan.revision, variables=seal.revision.variables)
        seal = msgspec.structs.replace(seal, revision=own)
    return sealed(client, plan, seal)


def _lock(client: Client) -> DeployLock:
    return DeployLock(client, timeout_s=0, origin="web UI")


def _form(request: OperationRequest) -> _Form:
    try:
        return msgspec.json.decode(request.body or b"{}", type=_Form)
    except (msgspec.DecodeError, UnicodeError) as error:
        raise CliError(f"The request is invalid: {error}") from error
