"""Find the jobs whose secret blocks or templates name a variable."""

from __future__ import annotations

import re

from nomadpy.api_client.client import Client, escaped
from nomadpy.jobspec.vault_paths import builtin_path
from nomadpy.stacks.requests import Row, readable, tasks_of

MAX_JOBS = 500
_READ = re.compile(r'\b(nomadVar|secret)\s+["`]([^"`]{1,512})["`]')


def variable_users(client: Client, path: str) -> Row:
    """Return the live jobs in the client's namespace that read a variable, and how many were not searched."""
    stubs = [
        stub for stub in client.get("/v1/jobs") if stub["Status"] != "dead" and not stub["ParentID"]
    ]
    users = []
    for stub in stubs[:MAX_JOBS]:
        job = readable(client, f"/v1/job/{escaped(stub['ID'])}")
        if job and (modes := change_modes(job, path)):
            users.append(
                {key: job[key] for key in ("ID", "Name", "Namespace", "Type")}
                | {"ChangeModes": modes}
            )
    return {"Jobs": users, "NotSearched": len(stubs[MAX_JOBS:])}


def change_modes(job: Row, path: str) -> list[str]:
    """Return how a job's tasks react when a variable changes. Paths that a template computes are not found."""
    modes = set()
    for group, task in tasks_of(job):
        names = {
            "JOB_ID": job["ID"],
            "JOB_NAME": job["Name"],
            "GROUP_NAME": group["Name"],
            "TASK_NAME": task["Name"],
        }
        for secret in task.get("Secrets") or ():
            source = secret["Path"]
            for name, value in names.items():
                source = source.replace(f"${{NOMAD_{name}}}", value)
            if namespace := secret["Provider"] == "nomad" and (secret.get("Config") or {}).get(
                "namespace"
            ):
                source += f"@{namespace}"
            if _variable(secret["Provider"], source, job) == path:
                modes.add(secret.get("ChangeMode") or "noop")
        for template in task.get("Templates") or ():
            for function, source in _READ.findall(template["EmbeddedTmpl"]):
                if _variable("vault" if function == "secret" else "nomad", source, job) == path:
                    modes.add("noop" if template.get("Once") else template["ChangeMode"])
    return sorted(modes)


def _variable(provider: str, source: str, job: Row) -> str | None:
    if provider == "vault":
        return builtin_path(source.strip("/"), {}).variable
    return source.removesuffix(f"@{job['Namespace']}").strip("/") if provider == "nomad" else None
