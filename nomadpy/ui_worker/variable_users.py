"""Find the jobs whose secret blocks or templates name a variable."""

import re

from nomadpy.api_client.client import Client
from nomadpy.api_client.routes.jobs import job_document, job_stubs
from nomadpy.api_client.views import view
from nomadpy.jobspec.vault_paths import builtin_path
from nomadpy.models.jobs.job import Job
from nomadpy.stacks.jobs import job_tasks
from nomadpy.stacks.requests import Row

MAX_JOBS = 500
CANDIDATES = (
    'ParentID == "" and Status != "dead" and any TaskGroups as group '
    "{ any group.Tasks as task { task.Secrets is not empty or task.Templates is not empty } }"
)
_READ = re.compile(r'\b(nomadVar|secret)\s+["`]([^"`]{1,512})["`]')


def variable_users(client: Client, path: str) -> Row:
    """Return the live jobs in the client's namespace that read a variable, and how many were not searched."""
    stubs = job_stubs(client, selection=CANDIDATES)
    users = []
    for stub in stubs[:MAX_JOBS]:
        job = job_document(client, stub.id, optional=True)
        if job and (modes := change_modes(view(Job, job), path)):
            users.append(
                {key: job[key] for key in ("ID", "Name", "Namespace", "Type")}
                | {"ChangeModes": modes}
            )
    return {"Jobs": users, "NotSearched": len(stubs[MAX_JOBS:])}


def change_modes(job: Job, path: str) -> list[str]:
    """Return how a job's tasks react when a variable changes. Paths that a template computes are not found."""
    modes = set()
    for group, task in job_tasks(job):
        names = {
            "JOB_ID": job.id,
            "JOB_NAME": job.name,
            "GROUP_NAME": group.name,
            "TASK_NAME": task.name,
        }
        for secret in task.secrets or ():
            source = secret.path
            for name, value in names.items():
                source = source.replace(f"${{NOMAD_{name}}}", value)
            if namespace := secret.provider == "nomad" and (secret.config or {}).get("namespace"):
                source += f"@{namespace}"
            if _variable(secret.provider, source, job) == path:
                modes.add(secret.change_mode or "noop")
        for template in task.templates or ():
            for function, source in _READ.findall(template.embedded_tmpl or ""):
                if _variable("vault" if function == "secret" else "nomad", source, job) == path:
                    modes.add("noop" if template.once else template.change_mode or "restart")
    return sorted(modes)


def _variable(provider: str, source: str, job: Job) -> str | None:
    if provider == "vault":
        return builtin_path(source.strip("/"), {}).variable
    return source.removesuffix(f"@{job.namespace}").strip("/") if provider == "nomad" else None
