"""Register the client's part of the cluster backup policy."""

from pathlib import Path

from nomadpy.agent.backups.tasks import PolicyTasks
from nomadpy.agent.core_agent import CoreAgent
from nomadpy.agent.volumes.backups.tasks import BackupTasks


def register(agent: CoreAgent, backups: BackupTasks) -> PolicyTasks:
    """Add the feature to a client, and return it."""
    tasks = PolicyTasks(
        agent.caller,
        agent.credentials,
        Path(agent.config.data_dir) / "restore-test",
        backups.open_repository,
        lambda alloc_id: agent.sync.runners.get(alloc_id),
        backups.await_settings,
    )
    points = agent.extension_points
    points.tasks_after_registration["backup-policy"] = tasks.run
    points.endpoints.append(lambda registry: tasks.serve(agent.while_running(registry)))
    return tasks
