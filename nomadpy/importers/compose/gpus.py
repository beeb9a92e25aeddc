"""Convert a Compose service's GPU requests."""

from nomadpy.importers.compose.project import Project
from nomadpy.importers.model import Container, Workload, slug
from nomadpy.importers.source import Field

_EXCLUSIVE = "x-nomadpy-exclusive-gpus"
_NVIDIA_CAPABILITIES = ("compute", "compat32", "graphics", "utility", "video", "display")


def add_gpus(service: Field, container: Container) -> None:
    """Count the GPUs that a service requests."""
    reserved = service["deploy"]["resources"]["reservations"]
    gpus = service["gpus"]
    if gpus.is_text:
        gpus.approximate("the task gets one GPU")
        container.gpus += 1
    requests = gpus.children()
    for device in (*reserved["devices"], *requests):
        device.accept(driver="nvidia")
        if not device["driver"].read:
            device["driver"].skip("GPUs are requested from Docker's `nvidia` driver")
        capabilities = device["capabilities"].texts()
        if libraries := [name for name in capabilities if name in _NVIDIA_CAPABILITIES]:
            container.env.setdefault("NVIDIA_DRIVER_CAPABILITIES", ",".join(libraries))
        if "gpu" not in capabilities and device not in requests:
            device.skip("GPUs are the only supported devices")
        elif ids := device["device_ids"].texts():
            device["device_ids"].differs("the task gets as many GPUs, which the scheduler chooses")
            container.gpus += len(ids)
        elif device["count"].text("all") in ("all", "-1"):
            device.differs("the task gets one GPU")
            container.gpus += 1
        else:
            container.gpus += device["count"].integer()


def share_gpus(project: Project, workloads: dict[str, Workload]) -> None:
    """Let services use the same GPU, as in Compose. Call this once their update strategies are chosen."""
    services = {slug(name): service for name, service in project.services.items()}
    for workload in workloads.values():
        group = workload.groups[0]
        users = [container for container in group.containers if container.gpus]
        for container in users:
            container.shares_gpus = _can_share(project, services[container.name], container)
        if users and group.update and not workload.origin["deploy"]["update_config"]:
            # Two copies of a model may not fit in the GPU's memory, which nothing accounts for.
            group.update = group.update._replace(extra=0)


def _can_share(project: Project, service: Field, container: Container) -> bool:
    if service[_EXCLUSIVE].flag():
        return False
    if not service[_EXCLUSIVE] and container.name in project.storage.whole_gpu_tasks:
        service.differs(
            f"it keeps a GPU to itself, as it was deployed; to share it, set `{_EXCLUSIVE}: false`"
        )
        return False
    return True
