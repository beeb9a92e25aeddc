"""Plan a release without a checkout, from a stack's saved project or from a pasted Compose file. Functions raise CliError."""

import hashlib
from collections.abc import Iterator, Sequence

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.importers.model import slug
from nomadpy.importers.saved_project import NEEDS_CHECKOUT, SavedProject
from nomadpy.importers.service_inputs import ProjectIdentity
from nomadpy.models.stacks.variables import variables_path
from nomadpy.stacks.building.project import plan_project
from nomadpy.stacks.building.sources import Sources
from nomadpy.stacks.deployed import StackState
from nomadpy.stacks.history import History
from nomadpy.stacks.jobs import task_names
from nomadpy.stacks.lock import DeployLock
from nomadpy.stacks.operations.status import require_history
from nomadpy.stacks.plan import StackPlan
from nomadpy.stacks.selection import job_of_service
from nomadpy.stacks.stored_inputs import read_projects, read_variables, variable_states


def plan_redeploy(
    client: Client,
    name: str,
    services: Sequence[str] = (),
    *,
    pull: bool = False,
    clear_missing: bool = False,
    lock: DeployLock | None = None,
) -> Iterator[StackPlan]:
    """Yield a plan for each saved project that the services run. There are several after an `up` of only some services.

    Apply each plan before requesting the next.
    """
    state, history = require_history(client, name)
    if lock:
        lock.acquire(state.namespace, state.name)
        state, history = require_history(client, name)
    projects = _projects_of(client, state, history, services)
    stored = read_variables(client, state.namespace, variables_path(state.name))
    states = variable_states(client, state)
    if fixed := {
        variable
        for project, _ in projects
        for variable, value in project.fixed.items()
        if stored.get(variable, value) != value and states.get(variable) != "deployed"
    }:
        raise CliError(
            f"No changes were made, because a build or an env file refers to {', '.join(sorted(fixed))}. {NEEDS_CHECKOUT}"
        )
    for project, job_ids in projects:
        sources = Sources(
            paths=project.paths,
            saved=project,
            name=state.name,
            namespace=state.namespace,
            services=[task for job_id in job_ids for task in task_names(state.jobs[job_id])],
            with_dependencies=False,
            keep_missing=True,
            map_host_dirs=project.map_host_dirs,
            sandbox=project.sandbox,
            pull=pull,
            clear_missing=clear_missing,
        )
        yield plan_project(client, sources, lock=lock)


def plan_pasted(
    client: Client,
    name: str,
    compose: str,
    env: str,
    *,
    prune: bool = False,
    lock: DeployLock | None = None,
) -> StackPlan:
    """Plan as `up -keep-missing` would in a directory with only this Compose file and `.env`."""
    path = f"/{slug(name)}/compose.yaml"
    project = SavedProject(
        paths=[path],
        contents={path: compose.encode()} | ({f"/{slug(name)}/.env": env.encode()} if env else {}),
        identity=ProjectIdentity(hashlib.sha256(compose.encode()).hexdigest()[:12]),
    )
    sources = Sources(
        paths=[path],
        saved=project,
        name=name,
        namespace=client.settings.namespace,
        keep_missing=True,
        prune=prune,
    )
    return plan_project(client, sources, lock=lock)


def running_compose_file(client: Client, name: str) -> str:
    """Return the Compose file that all of a stack's services were deployed from."""
    [(project, _), *others] = _projects_of(client, *require_history(client, name), ())
    if others or len(project.paths) != 1:
        raise CliError(f'Stack "{name}" was deployed from several Compose files. {NEEDS_CHECKOUT}')
    return Sources(paths=project.paths, saved=project).inputs().text(project.paths[0])


def _projects_of(
    client: Client, state: StackState, history: History, services: Sequence[str]
) -> list[tuple[SavedProject, list[str]]]:
    """Divide the services' jobs among as few projects as possible, preferring newer ones."""
    chosen = [job_of_service(state.specs, service) for service in services]
    digests = {
        job_id: {r.jobs[job_id].digest for r in history.releases if history.has_current(r, job_id)}
        for job_id in chosen or [job.id for job in state.specs if not job.stop]
    }
    if not digests:
        raise CliError(f'Stack "{state.name}" is stopped. Name the services to start.')
    projects, groups = read_projects(client, state, optional=False)[::-1], []

    def jobs_of(project: SavedProject) -> list[str]:
        return [job_id for job_id in digests if digests[job_id] & project.job_digests]

    while digests:
        best = max(projects, key=lambda project: len(jobs_of(project)), default=SavedProject())
        if not (job_ids := jobs_of(best)):
            raise CliError(
                f"No changes were made, because the cluster has no Compose file for {', '.join(digests)}. "
                f"Only `up` saves one, and only if it fits in 48 KiB with its small files, compressed. {NEEDS_CHECKOUT}"
            )
        groups.append((best, job_ids))
        digests = {job_id: digests[job_id] for job_id in digests if job_id not in job_ids}
    return groups
