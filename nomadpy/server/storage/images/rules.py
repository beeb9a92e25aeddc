"""Validate image manifests and the image references of jobs. Pure."""

from nomadpy.feature_state.images import IMAGES
from nomadpy.models import images
from nomadpy.models.images import ImageManifest
from nomadpy.models.jobs.job import Job
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.state.reads import Reads


def check_manifest(manifest: ImageManifest) -> None:
    """Raise InvalidRequestError if a manifest is malformed or exceeds a limit."""
    if not images.is_name(manifest.name):
        raise InvalidRequestError(
            f"invalid image name {manifest.name[:200]!r}: use up to {images.MAX_NAME_LENGTH} lowercase "
            "letters and digits, separated by dots, hyphens or underscores"
        )
    if len(manifest.layers) > images.MAX_LAYERS:
        raise InvalidRequestError(
            f"the image has {len(manifest.layers)} layers, but the limit is {images.MAX_LAYERS}"
        )
    sizes: dict[str, int] = {}
    for blob in (manifest.config, *manifest.layers):
        if not images.DIGEST.fullmatch(blob.digest):
            raise InvalidRequestError(
                f"invalid digest {blob.digest[:80]!r}: use sha256: and 64 lowercase hex digits"
            )
        if blob.size <= 0 or sizes.setdefault(blob.digest, blob.size) != blob.size:
            raise InvalidRequestError(f"invalid size {blob.size} for blob {blob.digest}")
    if manifest.config.size > images.MAX_CONFIG_BYTES:
        raise InvalidRequestError(
            f"the image's configuration exceeds the limit of {images.MAX_CONFIG_BYTES >> 20} MiB"
        )
    if sum(blob.size for blob in manifest.layers) > images.MAX_IMAGE_BYTES:
        raise InvalidRequestError(
            f"the image exceeds the limit of {images.MAX_IMAGE_BYTES >> 30} GiB; use a registry"
        )


def image_errors(reads: Reads, job: Job) -> list[str]:
    """Return an error for each cluster image of a job that its namespace does not have."""
    errors = []
    for text in dict.fromkeys(images.images_of(job)):
        reference = images.parse_reference(text)
        if reference is None:
            errors.append(
                f"invalid image {text[:250]!r}: use the reference that `nomadpy image push` prints, "
                f"{images.PREFIX}NAME@sha256:DIGEST"
            )
            continue
        image = reads.rows(IMAGES).get((job.namespace, *reference))
        if image is None or not image.complete:
            errors.append(not_pushed(text, job.namespace))
    return errors


def not_pushed(reference: str, namespace: str) -> str:
    """Return the error for a missing image, which is the same whether or not another namespace has it."""
    return f'image {reference[:250]} not found in namespace "{namespace}"; upload it with `nomadpy image push`'
