"""Decide whether nodes can pull an image that a service names, or whether it has to be uploaded."""

import contextlib
from collections.abc import Collection

from nomadpy.api_client.errors import CliError
from nomadpy.local import registries
from nomadpy.local.docker_cli import Docker, LocalImage
from nomadpy.local.docker_logins import has_docker_login
from nomadpy.local.layer_receiver import REPOSITORY
from nomadpy.models.registries import DOCKER_HUB, ImageName, is_loopback, parse_image
from nomadpy.runtime.printable import one_line


def is_only_local(
    docker: Docker, tag: str, image: LocalImage, *, was_pulled: bool, if_unknown: bool
) -> bool:
    """Whether the image was neither pulled from a registry nor pushed to one. was_pulled: nodes have pulled this tag."""
    if not image.in_containerd:
        return all(f"/{REPOSITORY}@" in name for name in image.repo_digests or ())
    if was_pulled:
        return False
    # This store gives every image a digest, so only the registry can tell.
    name = parse_image(tag)._replace(version=image.id)
    status = registries.anonymous_status(name)
    if status not in registries.DENIED:
        return status == 404 if status in (200, 404) else if_unknown
    is_official = name.registry == DOCKER_HUB and name.repository.startswith("library/")
    if is_official or not has_docker_login(name.registry):
        return True
    flags = ["--insecure"] if is_loopback(name.registry) else []
    with contextlib.suppress(CliError):
        docker.run(
            "manifest", "inspect", *flags, "--", f"{name.registry}/{name.repository}@{image.id}"
        )
        return False
    return True


def expects_access(name: ImageName) -> bool:
    """Whether the user has a login for an image's registry. Docker Hub does not count, because every short name points there."""
    return name.registry != DOCKER_HUB and has_docker_login(name.registry)


def is_published(tag: str) -> bool:
    """Whether the user can see a tag in its registry. Raises CliError if their login should tell, but does not."""
    name = parse_image(tag)
    manifest = registries.own_manifest(name)
    if expects_access(name) and manifest.status not in (200, 404):
        raise CliError(
            one_line(
                f"No jobs were changed: cannot check {tag} for a new image: {manifest.problem}."
            )
            + "\nTo deploy your copy, omit -pull or set `pull_policy: never`."
        )
    return manifest.status == 200


def needs_own_login(tag: str, logins: Collection[str], pulled: Collection[str]) -> bool:
    """Whether only the user can pull an image. logins: the namespace's registries. pulled: images that nodes have pulled."""
    name = parse_image(tag)
    if name.registry in logins or any(parse_image(other)[:2] == name[:2] for other in pulled):
        return False
    return (
        has_docker_login(name.registry) and registries.anonymous_status(name) in registries.DENIED
    )


def pull(
    docker: Docker, tag: str, architecture: str, present: LocalImage | None
) -> LocalImage | None:
    """Pull an image for the nodes, without replacing the one that the user runs. Raises CliError."""
    flags = [f"--platform=linux/{architecture}"] if architecture else []
    docker.run("pull", "--quiet", *flags, "--", tag, timeout_s=None)
    image = docker.image(tag, architecture)
    if image and present and not present.in_containerd and "@" not in tag:
        docker.run("tag", "--", present.id, tag)
        return docker.image(image.id)
    return image
