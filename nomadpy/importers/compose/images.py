"""Choose a Compose service's image: one from a registry, or one from the user's machine."""

from __future__ import annotations

import os.path

from nomadpy.importers.compose.project import Project
from nomadpy.importers.source import Field
from nomadpy.importers.target import ImageSource

_PAIRS = {"args": "--build-arg", "labels": "--label", "additional_contexts": "--build-context"}
_VALUES = {"target": "--target", "network": "--network", "shm_size": "--shm-size"}
_SWITCHES = {"no_cache": "--no-cache", "pull": "--pull"}


def image_of(project: Project, name: str, service: Field) -> str:
    """Return what the task's `image` is set to."""
    provide, build = project.inputs.provide_image, service["build"]
    if provide is None:
        if build and not service["image"]:
            raise service.error(
                "has no image; run `nomadpy up` to build it, or push one to a registry and set `image`"
            )
        return service["image"].required()
    cluster_name = project.scoped(name)
    if not build:
        tag, policy = service["image"].required(), service["pull_policy"].value
        service.accept(pull_policy="never")
        if policy == "always":
            return tag
        return provide(ImageSource(cluster_name, tag, local_only=policy == "never"))
    service.accept(pull_policy="build")
    service.accept(pull_policy="never")
    inline = "" if build.is_text else build["dockerfile_inline"].text()
    platform = service["platform"].text()
    words = [*([f"--platform={platform}"] if platform else []), *_arguments(project, build)]
    return provide(
        ImageSource(cluster_name, service["image"].text(cluster_name), tuple(words), inline)
    )


def _arguments(project: Project, build: Field) -> list[str]:
    context = (build if build.is_text else build["context"]).text(".")
    remote = "://" in context or context.startswith("git@")
    context = context if remote else project.path(context, build)
    if build.is_text:
        return ["--", context]
    words = [f"{flag}={build[key].text()}" for key, flag in _VALUES.items() if build[key]]
    words += [flag for key, flag in _SWITCHES.items() if build[key].flag()]
    for key, flag in _PAIRS.items():
        for name, entry in build[key].entries().items():
            value = entry.text(project.variables.get(name, ""))
            if key == "additional_contexts" and ":" not in value:
                value = project.path(value, build)
            if entry or name in project.variables:
                words.append(f"{flag}={name}={value}")
    if build["dockerfile_inline"]:
        words.append("--file=-")
    elif file := build["dockerfile"].text():
        words.append(f"--file={file if remote else os.path.join(context, file)}")
    return [*words, "--", context]
