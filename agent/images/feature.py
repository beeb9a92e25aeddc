"""Register this node's share of the cluster's images."""

from functools import partial
from pathlib import Path

from nomadpy.agent.core_agent import CoreAgent
from nomadpy.agent.images.node import NodeImages
from nomadpy.agent.images.releases import ReleaseImages
from nomadpy.agent.volumes.backups.tasks import BackupTasks


def register(agent: CoreAgent, backups: BackupTasks) -> NodeImages:
    """Add the feature to a client, and return its store."""
    directory = Path(agent.config.data_dir) / "images"
    images = NodeImages(agent.caller, directory, agent.clock, agent.credentials)
    images.backups = partial(backups.for_images, images.blobs)
    points = agent.extension_points
    points.image_archive = images.archive
    points.registry_login = images.login
    points.tasks_after_registration["images"] = images.run
    points.endpoints.append(images.serve)
    points.endpoints.append(ReleaseImages(images, agent.drivers.get("docker")).serve)
    return images
