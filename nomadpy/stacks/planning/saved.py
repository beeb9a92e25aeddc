"""Save a plan, and later apply exactly that plan or nothing. Functions raise CliError.

A saved plan has no secrets, and so no jobs. It has the images, the stack's revision, and a fingerprint of everything else.
Applying it converts the same files again. The servers check the revision, and the result must have the same fingerprint.
"""

import contextlib
import dataclasses
import hashlib
import json
import re
from collections.abc import Mapping
from typing import Annotated, Any, Literal

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.views import views
from nomadpy.local.hcl_job import Variables
from nomadpy.models.base import Wire
from nomadpy.models.image_pins import PIN_KEY, decode_pin
from nomadpy.models.jobs.job import Job
from nomadpy.models.stacks.release import StackRevision
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.printable import in_sentence, one_line
from nomadpy.stacks.apply import has_pending_uploads
from nomadpy.stacks.building.known_images import KnownImage, images_of_jobs
from nomadpy.stacks.building.project import plan_project
from nomadpy.stacks.building.sources import Sources
from nomadpy.stacks.lock import DeployLock
from nomadpy.stacks.plan import StackPlan
from nomadpy.stacks.planning.report import PlanReport
from nomadpy.stacks.releases.submission import check_revision
from nomadpy.stacks.requests import tasks_of

MAX_PLAN_MB = 8
_RELEASE_SUFFIX = re.compile(r"/~[0-9a-f]{12}\b")


class PlanSeal(Wire, frozen=True, kw_only=True):
    """What identifies a plan: the revision that it starts from, and a salted fingerprint of what it deploys."""

    revision: StackRevision
    salt: Annotated[str, msgspec.Meta(max_length=64)]
    fingerprint: str


class _Options(Wire, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """The fields of `Sources` that a saved plan keeps. Values of -var are left out, because they can be secret."""

    paths: Annotated[list[str], msgspec.Meta(min_length=1)]
    name: str = ""
    services: tuple[str, ...] = ()
    with_dependencies: bool = True
    env_files: tuple[str, ...] = ()
    profiles: tuple[str, ...] = ()
    reseed: tuple[str, ...] = ()
    keep_volumes: tuple[str, ...] = ()
    accept: tuple[str, ...] = ()
    map_host_dirs: bool = False
    prune: bool = False
    reconcile: bool = False
    keep_missing: bool = False
    clear_missing: bool = False
    ignore_mount_options: bool = False
    force_recreate: bool = False


class SavedPlan(Wire, frozen=True, kw_only=True):
    """The contents of a plan's file, as JSON."""

    format: Literal[1]
    report: PlanReport
    seal: PlanSeal
    options: _Options
    images: dict[str, KnownImage]
    builds: dict[str, str]
    allows_data_loss: bool


def save_plan(
    plan: StackPlan, sources: Sources, report: PlanReport, *, allow_data_loss: bool = False
) -> SavedPlan:
    """Return what `plan_saved` needs. The plan's images must be known, and in the cluster or a registry."""
    jobs = plan.checked.stack.jobs
    incomplete = {*plan.scope.unbuilt, *plan.scope.uninspected}
    incomplete |= {job.id for job in jobs if has_pending_uploads(job.job)}
    if incomplete:
        raise CliError(
            one_line(
                f"Cannot save the plan, because the images or files of {in_sentence(sorted(incomplete))} are not known yet. "
                "Add -build, with a token that can deploy."
            )
        )
    options = {name: getattr(sources, name) for name in _Options.__struct_fields__}
    return SavedPlan(
        format=1,
        report=report,
        seal=seal_of(plan),
        options=_Options(**options),
        images=images_of_jobs(views(Job, (job.job for job in jobs)), plan.scope.image_volumes),
        builds=dict(plan.scope.builds),
        allows_data_loss=allow_data_loss,
    )


def decode_plan(text: str) -> SavedPlan:
    """Parse a plan's file."""
    try:
        return msgspec.json.decode(text, type=SavedPlan)
    except (msgspec.DecodeError, RecursionError, UnicodeError) as error:
        raise CliError(
            one_line(
                f"This is not a saved plan of this version: {error}. Create one with `nomadpy stack plan -out FILE`."
            )
        ) from error


def plan_saved(
    client: Client, saved: SavedPlan, lock: DeployLock, variables: Variables | None = None
) -> StackPlan:
    """Return a saved plan, ready for `Deployer`. This builds nothing. variables: the -var options that it was made with."""
    namespace = saved.report.namespace
    if client.settings.namespace not in ("", namespace):
        raise CliError(
            one_line(
                f'This plan is for namespace "{namespace}", not "{client.settings.namespace}".'
            )
        )
    sources = Sources(
        **msgspec.structs.asdict(saved.options),
        namespace=namespace,
        variables=variables,
        images=saved.images,
        repeat_findings=False,
    )
    plan = plan_project(client, sources, lock=lock)
    plan = dataclasses.replace(plan, scope=plan.scope._replace(builds=saved.builds))
    return sealed(client, plan, saved.seal)


def seal_of(plan: StackPlan) -> PlanSeal:
    """Return what `sealed` needs to recognize this plan."""
    salt = SystemEntropy().token_bytes(16).hex()
    return PlanSeal(revision=plan.revision, salt=salt, fingerprint=_fingerprint(plan, salt))


def sealed(client: Client, plan: StackPlan, seal: PlanSeal) -> StackPlan:
    """Return a plan that the servers apply only at the seal's revision. Raises CliError unless it is the sealed plan."""
    plan = plan.expecting(seal.revision)
    # This comes first, because a change in the cluster can also change the fingerprint.
    check_revision(client, plan)
    if _fingerprint(plan, seal.salt) != seal.fingerprint:
        raise CliError(
            "No changes were made, because the deployment is no longer the one that was planned. A file, a variable "
            "or an image differs, or it would affect other data. Plan again."
        )
    return plan


def _fingerprint(plan: StackPlan, salt: str) -> str:
    """Cover what a plan deploys, in a way that is the same for tokens that can and cannot read the stack's variables."""
    stack = plan.checked.stack
    content = {
        "stack": [plan.state.namespace, stack.name],
        "jobs": [_comparable(job.job) for job in stack.jobs],
        "removed": plan.scope.removed(plan.state, stack),
        "volumes": sorted(sorted(volumes.names) for volumes in stack.volumes),
        "losses": sorted(map(str, plan.losses)),
        "inputs": _local_inputs(plan),
    }
    text = _RELEASE_SUFFIX.sub("", json.dumps(content, sort_keys=True))
    # The local inputs can include a password, so guesses must be expensive.
    return hashlib.scrypt(
        text.encode(), salt=salt.encode(), n=1 << 15, r=8, p=1, maxmem=1 << 26
    ).hex()


def _comparable(job: dict[str, Any]) -> dict[str, Any]:
    """Return a job without the times at which its tags were looked up."""
    copy: dict[str, Any] = json.loads(json.dumps(job))
    for _, task in tasks_of(copy):
        with contextlib.suppress(KeyError, TypeError):
            if pin := decode_pin(task["Meta"][PIN_KEY]):
                task["Meta"][PIN_KEY] = pin.reference
    return copy


def _local_inputs(plan: StackPlan) -> list[str]:
    """Return the files and values that come from this machine. The revision covers the stored ones."""
    project, storage = plan.scope.saved, plan.checked.stack.storage
    if project is None or storage is None:
        return []
    inputs = [hashlib.sha256(content).hexdigest() for content in project.contents.values()]
    inputs += [tree.digest for tree in project.trees.values()]
    for task, checkout in storage.checkouts.items():
        tables: list[Mapping[str, str | None]] = [checkout.inputs.variables]
        tables += checkout.inputs.env_files.values()
        for values in tables:
            inputs += [
                f"{task} {name}={value}"
                for name, value in values.items()
                if not plan.scope.is_stored(name, value)
            ]
    return sorted(inputs)
