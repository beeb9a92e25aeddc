"""Build a harmless probe job from an untrusted job, copying only an allowlist of its fields.

Copied: names, `env`, `meta`, template text, port labels, and the names, tags and ports of services. Everything else is
ours, including the command and where templates are written. There are no checks. The agents deny `plugin` and
`writeToFile`.
"""

import hashlib
import re
from collections.abc import Iterator

from tests.compare import jobs

ENVIRONMENT_FILE = "local/probe-environment"
SEED_PORT = 19999
UNCOMPARED = "needs-consul-or-vault-"
"""Prefix of the groups that only nomadpy runs, because Nomad would wait for Consul or Vault."""
_SCRIPT = f"/bin/busybox cat /proc/self/environ > {ENVIRONMENT_FILE}; exec /bin/busybox sleep 600"
# From consul-template's documentation, not from nomadpy's list of functions.
VAULT = {"pkiCert", "secret", "secrets"}
CONSUL_OR_VAULT = set(
    "caLeaf caRoots connect datacenters exportedServices importedServices key keyExists keyOrDefault ls safeLs node "
    "nodes partitions peerings pkiCert secret secrets service services tree safeTree".split()
)
_STRING = re.compile(r'"(?:[^"\\\n]|\\.)*"|`[^`]*`|/\*.*?\*/', re.DOTALL)
_VOLATILE = re.compile(r"nomadServices|timestamp|sprig_(now|rand|uuid|gen|bcrypt|htpasswd)")


def tasks_of(job: dict) -> Iterator[dict]:
    return (task for group in job["TaskGroups"] for task in group["Tasks"] or ())


def actions_of(template: dict) -> list[str]:
    """The text between each pair of delimiters."""
    left, right = template.get("LeftDelim") or "{{", template.get("RightDelim") or "}}"
    pattern = f"{re.escape(left)}(.*?){re.escape(right)}"
    return re.findall(pattern, template.get("EmbeddedTmpl") or "", re.DOTALL)


def functions_of(template: dict) -> set[str]:
    code = " ".join(_STRING.sub(" ", action) for action in actions_of(template))
    return set(re.findall(r"(?<![\w.$])[A-Za-z]\w*", code))


def is_volatile(template: dict) -> bool:
    """Whether its output depends on time, randomness or the other probes."""
    return any(_VOLATILE.match(name) for name in functions_of(template))


def probe_of(job: dict, job_id: str) -> dict:
    """job: as Nomad parsed it."""
    groups = []
    for group in job["TaskGroups"]:
        # Nomad adds the task of a Connect gateway.
        tasks = group["Tasks"] or [{"Name": "gateway"}]
        shared = {"Meta": group.get("Meta"), "Networks": _networks(group.get("Networks"))}
        services = _services(group.get("Services"))
        groups.append(
            jobs.group(*map(_task, tasks), name=group["Name"], Services=services, **shared)
        )
        external = [
            template
            for task in tasks
            for template in task.get("Templates") or ()
            if _is_external(template)
        ]
        # These would wait for a Vault. tests/vault compares them.
        external = [template for template in external if not functions_of(template) & VAULT]
        if external:
            # Not as `env`: without real values, the lines may be incomplete.
            templates = [
                _template(template, n) | {"Envvars": False} for n, template in enumerate(external)
            ]
            task = _task(tasks[0]) | {"Templates": templates, "Services": None}
            groups.append(jobs.group(task, name=UNCOMPARED + group["Name"], **shared))
    return {
        "ID": job_id,
        "Name": job["Name"] or job["ID"],
        "Type": "batch",
        "Meta": job.get("Meta"),
        "TaskGroups": groups,
    }


def _is_external(template: dict) -> bool:
    return bool(functions_of(template) & CONSUL_OR_VAULT)


def _task(task: dict) -> dict:
    templates = [
        template
        for template in task.get("Templates") or ()
        if template.get("EmbeddedTmpl") and not _is_external(template)
    ]
    networks = _networks((task.get("Resources") or {}).get("Networks"))
    return {
        "Name": task["Name"],
        "Driver": "raw_exec",
        "Config": {"command": "/bin/busybox", "args": ["sh", "-c", _SCRIPT]},
        "Resources": {"CPU": 20, "MemoryMB": 64, "Networks": networks},
        "LogConfig": {"MaxFiles": 1, "MaxFileSizeMB": 1, "Disabled": True},
        "Env": task.get("Env"),
        "Meta": task.get("Meta"),
        "Templates": [_template(template, number) for number, template in enumerate(templates)],
        "Services": _services(task.get("Services")),
    }


def _template(template: dict, number: int) -> dict:
    kept = {
        name: template.get(name) for name in ("LeftDelim", "RightDelim", "Envvars", "ErrMissingKey")
    }
    return jobs.template(
        template["EmbeddedTmpl"], f"local/template-{number}", ChangeMode="noop", **kept
    )


def _networks(networks: list[dict] | None) -> list[dict] | None:
    """Static ports become dynamic, so that probes can share a node."""
    ports = [
        {"Label": port["Label"], "To": port.get("To") or 0}
        for network in networks or ()
        for port in [*(network.get("ReservedPorts") or ()), *(network.get("DynamicPorts") or ())]
    ]
    return [{"DynamicPorts": ports}] if ports else None


def _services(services: list[dict] | None) -> list[dict]:
    """Renamed, so that no template finds the services of another probe. Numeric ports need a real network."""
    return [
        jobs.service(
            f"p{number}-{service.get('Name') or 'unnamed'}"[
                : None if "$" in (service.get("Name") or "") else 63
            ],
            Tags=service.get("Tags"),
            PortLabel=""
            if (service.get("PortLabel") or "").isdecimal()
            else service.get("PortLabel"),
        )
        for number, service in enumerate(services or ())
    ]


def inputs_of(probes: list[dict]) -> tuple[dict[str, dict[str, str]], list[str]]:
    """The variables, with invented items, and the service names that the probes' templates read."""
    variables: dict[str, dict[str, str]] = {}
    services: set[str] = set()
    for probe in probes:
        for task in tasks_of(probe):
            for template in task["Templates"]:
                code = "\n".join(actions_of(template))
                services.update(
                    re.findall(
                        r'\b(?:nomadService|service)\b[^\n|]*?"(?:[\w-]+\.)?([a-z\d][a-z\d-]*)["|@]',
                        code,
                    )
                )
                paths = re.findall(r'nomadVar(?:Exists)?\s+"/?([\w~/-]+)"', code)
                if "nomadVar" in code:
                    paths.append(f"nomad/jobs/{probe['ID']}")
                keys = re.findall(r"\.([A-Za-z_]\w*)", _STRING.sub("", code)) or ["key"]
                for path in paths:
                    variables.setdefault(path, {}).update({key: f"value-of-{key}" for key in keys})
    return variables, sorted(services)


def keys_of(probes: list[dict]) -> list[str]:
    """The Consul keys that the probes' templates wait for."""
    templates = (
        template for probe in probes for task in tasks_of(probe) for template in task["Templates"]
    )
    code = "\n".join(action for template in templates for action in actions_of(template))
    keys = re.findall(r'(?<![\w.$])key\s+"/?([^"@?]+)', code)
    prefixes = re.findall(r'\b(?:ls|safeLs|tree|safeTree)\s+"/?([^"@?]+)', code)
    return sorted({*keys, *(f"{prefix.rstrip('/')}/seed" for prefix in prefixes)})


def seed_job(services: list[str]) -> dict:
    """A job that registers one instance of each service."""
    network = [{"ReservedPorts": [{"Label": "seed", "Value": SEED_PORT}]}]
    registered = [jobs.service(name, PortLabel="seed", Tags=["seed"]) for name in services]
    group = jobs.group(_task({"Name": "t"}), Networks=network, Services=registered)
    return {"ID": "seed", "Name": "seed", "Type": "batch", "TaskGroups": [group]}


def job_id(file_name: str) -> str:
    """Unique among the probes, and the same in every run."""
    return f"probe-{hashlib.sha256(file_name.encode()).hexdigest()[:12]}"
