"""Make a user's job file part of a stack."""

import os.path
from collections.abc import Callable
from typing import Any

from nomadpy.importers.jobs.stack import JOB_FILE_KEY, STACK_KEY, JobText
from nomadpy.importers.model import slug
from nomadpy.importers.target import ImageSource


def stack_job(
    job: dict[str, Any],
    submission: dict[str, Any],
    *,
    stack: str,
    namespace: str,
    folder: str,
    provide: Callable[[ImageSource], str],
) -> JobText:
    """Mark a parsed job as the stack's, and replace its local images. folder: the job file's directory.

    An image that starts with a dot is a directory to build. No image name does.
    """
    job["Namespace"] = namespace or job.get("Namespace") or "default"
    job["Meta"] = {**(job.get("Meta") or {}), STACK_KEY: stack, JOB_FILE_KEY: "true"}
    for task in (
        task for group in job.get("TaskGroups") or () for task in group.get("Tasks") or ()
    ):
        config = task.get("Config") or {}
        image = str(config.get("image", ""))
        if task.get("Driver") != "docker" or not image or "${" in image:
            continue
        if image.startswith("."):
            context = os.path.normpath(os.path.join(folder, image))
            name = slug(stack, os.path.normpath(image))
            config["image"] = provide(ImageSource(name, name, ("--", context)))
        elif not config.get("force_pull") and not config.get("load"):
            config["image"] = provide(
                ImageSource(slug(stack, task["Name"]), image, has_login=bool(config.get("auth")))
            )
    return JobText(job["ID"], job["Namespace"], submission["Source"], job, submission)
