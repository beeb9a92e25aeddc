"""Express a project's `jobs` and `pre_start` steps as services, so that the rest of the import converts them too."""

import copy
from typing import NamedTuple

from nomadpy.importers.compose.loading.merging import drop_reset, merge
from nomadpy.importers.model import slug
from nomadpy.importers.source import Field

_NOT_OF_A_CONTAINER = frozenset(
    "attach build container_name depends_on deploy develop expose extends external_links healthcheck links "
    "ports post_start pre_start pre_stop profiles provider restart scale stdin_open tty".split()
)
"""The keys of a service that a step cannot have."""
_NOT_INHERITED = frozenset(("command", "hostname", "labels", "label_file"))
"""The service's name and routes must not lead to a step."""
_INHERITED_EXTENSIONS = ("x-nomadpy-secret-env", "x-nomadpy-exclusive-gpus")


class Step(NamedTuple):
    """A `pre_start` step of a service."""

    service: str
    is_per_replica: bool
    has_own_image: bool


def is_job(service: Field) -> bool:
    """Whether the file defines it in the `jobs` section."""
    return service.path.startswith("jobs.")


def adopt_jobs(document: Field) -> None:
    """Move a file's jobs to its services, with which they share a namespace."""
    jobs = document["jobs"]
    if not jobs.entries():
        return
    if not document["services"]:
        document.entries()["services"] = Field({}, jobs.file, jobs.line, "services")
    for name, job in document.entries().pop("jobs").entries().items():
        check_same_kind(document["services"].entries().setdefault(name, job), job)


def check_same_kind(first: Field, second: Field) -> None:
    """Reject a job and a service with the same name."""
    if is_job(first) != is_job(second):
        raise second.error(f"has the same name as {first.path} at {first.place}; rename one")


def add_steps(services: dict[str, Field]) -> dict[str, Step]:
    """Add a service for each `pre_start` step, and return the steps by name, in order."""
    steps: dict[str, Step] = {}
    taken = set(map(slug, services))
    for owner, service in list(services.items()):
        entries = list(service["pre_start"])
        service.ignore("pre_start")
        if entries and ":" in str(service["network_mode"].value):
            raise service["pre_start"].error(
                "needs a service that does not share another's network; move the steps to that one"
            )
        is_per_replica = False
        for number, entry in enumerate(entries, 1):
            if (name := slug(owner, "pre-start", number)) in taken:
                raise entry.error(f'becomes the service "{name}", which exists; rename that one')
            step = services[name] = _step(service, entry, name)
            if is_per_replica and not step["per_replica"].flag():
                raise entry.error(
                    "runs once for all replicas, so it must come before the per_replica steps"
                )
            is_per_replica = step["per_replica"].flag()
            steps[name] = Step(owner, is_per_replica, has_own_image=bool(entry["image"]))
    return steps


def _step(service: Field, entry: Field, name: str) -> Field:
    """Merge a step into what it inherits, by the rules for override files."""
    for key, field in entry.entries().items():
        if key in _NOT_OF_A_CONTAINER or key.startswith("x-nomadpy-"):
            raise field.error("can be set for the service, but not for one of its steps")
    inherited = {
        key: copy.deepcopy(field)
        for key, field in service.entries().items()
        if key in ("depends_on", "deploy", "profiles", *_INHERITED_EXTENSIONS)
        or not (key in _NOT_OF_A_CONTAINER or key in _NOT_INHERITED or key.startswith("x-"))
    }
    step = Field(inherited, entry.file, entry.line, entry.path)
    if deploy := step["deploy"]:
        deploy.value = {
            key: field
            for key, field in deploy.entries().items()
            if key in ("resources", "placement")
        }
    for network in step["networks"].entries().values():
        network.value = None
    for key, field in inherited.items():
        # The report covers it at the service.
        field.tag, field.read = "", key not in entry.entries()
    step = merge(step, copy.deepcopy(entry), ("services", name))
    drop_reset(step)
    return step
