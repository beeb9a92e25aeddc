"""Wrap an image's blobs in an archive for `docker load`, without the layers that the daemon already has."""

import hashlib
import json
import tarfile
from collections.abc import AsyncIterator, Sequence

from nomadpy.agent.images.blobs import BlobStore
from nomadpy.models.images import Blob, Image, LoadPlan

_DOCKER_TYPE = "application/vnd.docker."
_MANIFEST_TYPE = "distribution.manifest.v2+json"


async def load_archive(
    store: BlobStore, image: Image, tag: str, plan: LoadPlan
) -> AsyncIterator[bytes]:
    """Yield a new archive, so that the only tag in it is ours."""
    config, *layers = image.blobs
    directory = "blobs/sha256/" if plan.for_containerd else ""
    names = {blob: directory + blob.digest.removeprefix("sha256:") for blob in image.blobs}
    entry = {
        "Config": names[config],
        "RepoTags": [tag],
        "Layers": [names[layer] for layer in layers],
    }
    yield (
        _oci_layout(image, tag)
        if plan.for_containerd
        else _file("manifest.json", json.dumps([entry]))
    )
    shared = max((_shared_layers(layers, other) for other in plan.present), default=0)
    for blob in dict.fromkeys((config, *layers[shared:])):
        yield _header(names[blob], blob.size)
        async for data in store.read(image.namespace, blob):
            yield data
        if padding := _padding(blob.size):
            yield padding
    yield bytes(2 * tarfile.BLOCKSIZE)


def _shared_layers(layers: Sequence[Blob], other: Sequence[str]) -> int:
    """Docker reuses a layer only on top of the same layers."""
    matches = [layer.digest == digest for layer, digest in zip(layers, other, strict=False)]
    return [*matches, False].index(False)


def _oci_layout(image: Image, tag: str) -> bytes:
    """containerd accepts missing blobs only in this layout."""

    def descriptor(kind: str, blob: Blob) -> dict[str, object]:
        return {"mediaType": _DOCKER_TYPE + kind, "digest": blob.digest, "size": blob.size}

    manifest = json.dumps(
        {
            "schemaVersion": 2,
            "mediaType": _DOCKER_TYPE + _MANIFEST_TYPE,
            "config": descriptor("container.image.v1+json", image.blobs[0]),
            "layers": [descriptor("image.rootfs.diff.tar", layer) for layer in image.blobs[1:]],
        }
    )
    digest = hashlib.sha256(manifest.encode()).hexdigest()
    entry = descriptor(_MANIFEST_TYPE, Blob(digest=f"sha256:{digest}", size=len(manifest)))
    entry["annotations"] = {"io.containerd.image.name": tag}
    return (
        _file("oci-layout", json.dumps({"imageLayoutVersion": "1.0.0"}))
        + _file("index.json", json.dumps({"schemaVersion": 2, "manifests": [entry]}))
        + _file(f"blobs/sha256/{digest}", manifest)
    )


def _file(name: str, text: str) -> bytes:
    data = text.encode()
    return _header(name, len(data)) + data + _padding(len(data))


def _header(name: str, size: int) -> bytes:
    member = tarfile.TarInfo(name)
    member.size = size
    return member.tobuf()


def _padding(size: int) -> bytes:
    return bytes(-size % tarfile.BLOCKSIZE)
