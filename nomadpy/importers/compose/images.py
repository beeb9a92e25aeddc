"""Choose a Compose service's image: one from a registry, or one from the user's machine."""

import os.path
import re
from collections.abc import Callable

import msgspec

from nomadpy.importers.compose.project import Project
from nomadpy.importers.model import Container, slug
from nomadpy.importers.source import Field
from nomadpy.importers.target import ImageSource
from nomadpy.models.image_pins import PIN_KEY
from nomadpy.models.jobs.preview import is_preview

_MAX_DEPTH = 20
_COPY_IMAGES = "x-nomadpy-copy-images"
_UNITS_S = {"s": 1, "m": 60, "h": 3600, "d": 86400, "w": 7 * 86400}
_INTERVALS = {"always": "every_0s", "daily": "every_1d", "weekly": "every_1w"}
_PAIRS = {"args": "--build-arg", "labels": "--label", "additional_contexts": "--build-context"}
_VALUES = {"target": "--target", "network": "--network", "shm_size": "--shm-size"}
_SWITCHES = {"no_cache": "--no-cache", "pull": "--pull"}


def image_of(project: Project, name: str) -> str:
    """Return what a service's task has as its `image`."""
    name = project.image_owner(name)
    service = project.services[name]
    provide, build = project.inputs.provide_image, service["build"]
    if service["provider"]:
        raise service["provider"].error(
            "needs a plugin of Docker Compose; create the resource yourself, remove this service, "
            "and give the others its address"
        )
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
    sources: dict[str, ImageSource] = {}
    _add_source(project, (name,), service, sources)
    *bases, source = sources.values()
    return provide(source._replace(bases=tuple(bases)))


def add_pin(project: Project, name: str, container: Container) -> None:
    """Pin a container's image if the deployment has resolved it, and note when its tag is due for another lookup."""
    service = project.services[name]
    storage, policy = project.storage, str(service["pull_policy"].value)
    interval = _INTERVALS.get(policy, policy)
    if policy == "refresh":
        interval = f"every_{service['pull_refresh_after'].text('0s')}"
    if re.fullmatch(r"every_([0-9]{1,9}[wdhms]){1,5}", interval):
        service.accept(pull_policy=policy)
        parts = re.findall(r"([0-9]+)(.)", interval)
        storage.pin_max_ages_s[container.name] = sum(int(n) * _UNITS_S[unit] for n, unit in parts)
    has_copy = project.root[_COPY_IMAGES].flag(True) and not is_preview(project.inputs.name)
    # A migration must be that of the code which the service runs, even if the tag has moved.
    pin = storage.pins.get(slug(project.image_owner(name))) or storage.pins.get(container.name)
    if pin and pin.tag == container.image:
        container.meta[PIN_KEY] = msgspec.structs.replace(pin, no_copy=not has_copy).encode()
        container.image = pin.upload or container.image


def _add_source(
    project: Project, chain: tuple[str, ...], service: Field, sources: dict[str, ImageSource]
) -> None:
    """Add the build of the last service in `chain`, after those that it uses as contexts."""

    def base_tag(name: str, entry: Field) -> str:
        base = project.root["services"].entries().get(name)
        if base is None or not base["build"]:
            raise entry.error(f'names "{name}", which is not a service with a build section')
        if name in chain or len(chain) > _MAX_DEPTH:
            raise entry.error(f"forms a cycle, or a chain of more than {_MAX_DEPTH} builds")
        if name not in sources:
            _add_source(project, (*chain, name), base, sources)
        return sources[name].tag

    build, cluster_name = service["build"], project.scoped(chain[-1])
    inline = "" if build.is_text else build["dockerfile_inline"].text()
    platform = service["platform"].text()
    flags, secrets = _secrets(project, build)
    words = [
        *([f"--platform={platform}"] if platform else []),
        *flags,
        *_arguments(project, build, base_tag),
    ]
    tag = service["image"].text(cluster_name)
    sources[chain[-1]] = ImageSource(
        cluster_name, tag, tuple(words), inline, secrets=tuple(secrets.items())
    )


def _secrets(project: Project, build: Field) -> tuple[list[str], dict[str, str]]:
    """Return flags and environment variables. Values stay out of the arguments, which other users can list."""
    flags, environment = list[str](), {}
    for entry in () if build.is_text else build["secrets"]:
        name = (entry if entry.is_text else entry["source"]).required()
        declared = project.declared("secrets", name, entry)
        declared.ignore("name")
        file, variable = declared["file"], declared["environment"].text()
        if file and project.inputs.is_file(path := project.path(file.text(), file)):
            source = f"src={path}"
        elif variable in project.variables:
            carrier = f"NOMADPY_BUILD_SECRET_{len(flags)}"
            environment[carrier], source = project.variables[variable], f"env={carrier}"
        else:
            entry.skip(
                f'the build does not get the secret "{name}", because its file or variable is missing'
            )
            continue
        fields = f"id={name if entry.is_text else entry['target'].text(name)}", source
        # Docker parses the flag as CSV.
        flags.append(
            "--secret=" + ",".join('"' + field.replace('"', '""') + '"' for field in fields)
        )
    return flags, environment


def _arguments(project: Project, build: Field, base_tag: Callable[[str, Field], str]) -> list[str]:
    context = (build if build.is_text else build["context"]).text(".")
    remote = "://" in context or context.startswith("git@")
    context = context if remote else project.path(context, build)
    if build.is_text:
        return ["--", context]
    words = [f"{flag}={build[key].text()}" for key, flag in _VALUES.items() if build[key]]
    words += [flag for key, flag in _SWITCHES.items() if build[key].flag()]
    words += [f"--no-cache-filter={stage}" for stage in build["no_cache_filter"].texts()]
    words += [f"--add-host={host}" for host in build["extra_hosts"].texts()]
    build.ignore("ssh")
    for name, entry in build["ssh"].entries().items():
        words.append(
            f"--ssh={name}={project.path(entry.text(), entry)}" if entry else f"--ssh={name}"
        )
    for key, flag in _PAIRS.items():
        for name, entry in build[key].entries().items():
            value = entry.text(project.variables.get(name, ""))
            if key == "additional_contexts" and ":" not in value:
                value = project.path(value, build)
            elif key == "additional_contexts" and value.startswith("service:"):
                value = f"docker-image://{base_tag(value.removeprefix('service:'), entry)}"
            if entry or name in project.variables:
                words.append(f"{flag}={name}={value}")
    if build["dockerfile_inline"]:
        words.append("--file=-")
    elif file := build["dockerfile"].text():
        words.append(f"--file={file if remote else os.path.join(context, file)}")
    return [*words, "--", context]
