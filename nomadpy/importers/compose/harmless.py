"""Account for the Compose fields that can be left out without affecting data, access or whether the application works.

Every other field that the import does not read stops a deployment.
"""

from nomadpy.importers.compose.project import Project
from nomadpy.importers.source import Field

HARMLESS = {
    "attach annotations ports.name ports.app_protocol volume.labels "
    "volumes.*.labels networks.*.labels secrets.*.labels configs.*.labels": (
        "it is only a description, or a setting of Docker's own tools"
    ),
    "develop": "files are not watched; run `nomadpy up` again after a change",
    "blkio_config cgroup_parent cpu_count cpu_percent cpu_period cpu_quota cpuset": (
        "CPU and disk time are shared by weight, without hard limits"
    ),
    "mem_swappiness memswap_limit": "containers get no swap",
    "oom_score_adj": "the node ranks its tasks for the OOM killer",
    "services.*.build jobs.*.build": (
        "only `nomadpy up` builds images, so the nodes pull the image from its registry"
    ),
    "build.cache_from build.cache_to build.isolation build.platforms build.provenance build.sbom "
    "build.tags build.secrets.uid build.secrets.gid build.secrets.mode": (
        "the image is built for the cluster's nodes, and is uploaded only to them"
    ),
    "deploy.rollback_config": "rollbacks use the update_config settings",
    "update_config.max_failure_ratio": "an update fails when one new instance does",
    "volumes.consistency bind.selinux": "it applies only to Docker Desktop or SELinux hosts",
    "networks.*.priority networks.*.gw_priority": "a container has a single network interface",
}
"""Maps space-separated path patterns to the reason in the report; see `report.omit_harmless`."""
_SERVICE_DEFAULTS = {
    "cgroup": ("private",),
    "ipc": ("private", "shareable"),
    "isolation": ("default",),
    "oom_kill_disable": ("false",),
    "use_api_socket": ("false",),
}


def account_for_harmless(project: Project) -> None:
    """Mark what Compose does not act on either, and the values that describe our own behavior. Call this last."""
    for service in project.services.values():
        for key, values in _SERVICE_DEFAULTS.items():
            for value in values:
                service.accept(**{key: value})
        for network in service["networks"].entries().values():
            network.accept(use_service_name_alias="true")
    used = {
        name
        for service in project.services.values()
        for name in service["networks"].entries() or ["default"]
    }
    for name, network in project.root["networks"].entries().items():
        if name in used:
            _account_for_network(network)
        else:
            network.omit("no active service uses it")
    for section in ("volumes", "secrets", "configs"):
        for definition in project.root[section].children():
            if definition.value and not any(part.read or part.asked for part in definition.walk()):
                definition.omit("no active service uses it")
        # An empty definition, such as `data:`, is reported only through its section.
        definitions = list(project.root[section].children())
        if definitions and not any(part.value or part.read or part.asked for part in definitions):
            project.root[section].omit("no active service uses them")
    for document in project.inputs.reported:
        _ignore_extensions(document)


def _account_for_network(network: Field) -> None:
    network.ignore("name", "attachable")
    network.accept(driver="bridge", enable_ipv4="true", enable_ipv6="false")
    network.accept(driver="overlay", external="false", internal="false")
    network["ipam"].accept(driver="default")


def _ignore_extensions(field: Field) -> None:
    """Other programs' `x-` keys can appear at any depth. A service or volume may also have such a name."""
    for key, entry in field.value.items() if isinstance(field.value, dict) else ():
        is_foreign = key.startswith("x-") and not key.lower().startswith("x-nomad")
        if is_foreign and not any(part.asked for part in entry.walk()):
            entry.read = True
    for child in field.children():
        _ignore_extensions(child)
