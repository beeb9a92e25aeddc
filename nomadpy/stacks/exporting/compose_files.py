"""The script that loads an export into Docker, and the override file that mounts it in a Compose project."""

from importlib import resources
from typing import Any

import yaml

from nomadpy.jobspec.data_mounts import DataMount
from nomadpy.stacks.exporting.plan import ExportPlan, Part

SCRIPT = "load.sh"
OVERRIDE = "compose.override.yaml"
CHECKSUMS = "SHA256SUMS"
_HEADER = "# Mounts the data that `nomadpy stack export` saved. Without this file, the services do not see it.\n"


def load_script(plan: ExportPlan, suffix: str) -> str:
    """suffix: tells this export's volumes from all others. No name in the script needs quoting; see `Part`."""
    mounted = [part for part in plan.parts if part.mounts]
    values = {
        "@VOLUMES@": " ".join(part.name for part in mounted if not part.file_name),
        "@FILES@": " ".join(part.name for part in mounted if part.file_name),
        "@SUFFIX@": suffix,
        "@DIRECTORY@": _directory(suffix),
    }
    script = resources.files(__package__).joinpath(SCRIPT).read_text()
    for placeholder, value in values.items():
        script = script.replace(placeholder, value)
    return script


def override_file(plan: ExportPlan, suffix: str) -> str:
    """Compose merges mounts by their container path, so this replaces each, however the project defines it."""
    services: dict[str, dict[str, Any]] = {task: {} for task in plan.services}
    volumes = {}
    for task, service in services.items():
        if task in plan.images:
            service["image"] = _literal(plan.images[task])
        if task in plan.single_tasks:
            service |= {"scale": 1, "deploy": {"replicas": 1}}
    for part in plan.parts:
        for mount in part.mounts:
            services[mount.task].setdefault("volumes", []).append(_mount(part, mount, suffix))
            if not part.file_name:
                volumes[f"{part.name}-{suffix}"] = {"external": True}
    named = {plan.services[task]: service for task, service in services.items()}
    return _HEADER + yaml.safe_dump({"services": named, "volumes": volumes}, sort_keys=False)


def _mount(part: Part, mount: DataMount, suffix: str) -> dict[str, Any]:
    entry: dict[str, Any] = {"type": "volume", "source": f"{part.name}-{suffix}"}
    if part.file_name:
        path = f"./{_directory(suffix)}/{part.name}/{_literal(part.file_name)}"
        entry = {"type": "bind", "source": path}
    entry |= {"target": _literal(mount.target), "read_only": mount.read_only}
    if not part.file_name:
        # A volume that was empty in the cluster must stay so.
        entry["volume"] = {"nocopy": True}
        entry["volume"] |= {"subpath": _literal(mount.subpath)} if mount.subpath else {}
    return entry


def _directory(suffix: str) -> str:
    return f"files-{suffix}"


def _literal(text: str) -> str:
    return text.replace("$", "$$")
