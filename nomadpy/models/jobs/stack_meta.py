"""The job metadata that marks the members of a stack."""

import re

STACK_KEY = "nomadpy_stack"
"""The job meta key that holds the stack name."""
OTHER_COMMAND_KEY = "nomadpy_other_command"
"""Marks a one-off job that does not run its service's own command."""
JOB_FILE_KEY = "nomadpy_job_file"
"""The job meta key that marks a job as not imported, so its variables belong to the user."""
RECREATED_KEY = "nomadpy_recreated"
"""The task meta key that holds the job version of the last `up -force-recreate`."""
FRESH_CONTAINERS_KEY = "nomadpy_fresh_containers"
"""The job meta key that marks an import from a platform that restarts a task in a new container, such as Kubernetes."""
SUPPLIED_SECRET = "supplied"  # noqa: S105
"""The name of an imported task's `secret` block that reads the values which its user stores."""
MAX_GRACE_PERIOD_S = 24 * 3600
"""The limit on an imported job's `kill_timeout`, unless the operator sets `client.max_kill_timeout`."""
UNSAVED_DATA_EVENT = "Unsaved Data"
"""The type of the task event about data outside a container's volumes."""
UNSAVED_DATA_TEXT = "It seems to keep data in {}, which a deployment discards"
"""Starts each sentence of that event, with a directory."""
UPDATE_GROUP_KEY = "nomadpy_update_group"
"""The group meta key that names the services that update one at a time."""


def unsaved_directories(message: str) -> list[str]:
    """Return the directories that an event of the type UNSAVED_DATA_EVENT names."""
    return re.findall(UNSAVED_DATA_TEXT.format("(.+?)"), message)


def is_converted(meta: dict[str, str] | None) -> bool:
    """Return whether a job's metadata says that it came from another format, such as Compose."""
    return meta is not None and STACK_KEY in meta and JOB_FILE_KEY not in meta


def keeps_container_files(meta: dict[str, str] | None) -> bool:
    """Return whether a job's containers keep the files outside their mounts through restarts, as in Docker Compose."""
    return is_converted(meta) and FRESH_CONTAINERS_KEY not in (meta or {})


SEED_JOB_PREFIX = "seed-volume-"
"""Starts the ID of a job that fills a stack's new volume. That job is not a member."""
