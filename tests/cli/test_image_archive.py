"""Reading both layouts of `docker save`."""

import contextlib
import gzip
import hashlib
import io
import json
import random
import tarfile

import pytest

from nomadpy.agent.images import saved as image_archive
from nomadpy.api_client.errors import CliError
from nomadpy.local.image_archive import read_archive

LAYER = b"layer" * 100
DIGEST = f"sha256:{hashlib.sha256(LAYER).hexdigest()}"


def saved(path, layers: dict[str, bytes | str], *, config="abc.json", images=1, settings=b"{}"):
    """Write an archive. A string stands for a symbolic link."""
    manifest = [{"Config": config, "RepoTags": ["web:1"], "Layers": list(layers)}] * images
    files = {config: settings, **layers, "manifest.json": json.dumps(manifest).encode()}
    with tarfile.open(path, "w") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            if isinstance(content, str):
                member.type, member.linkname = tarfile.SYMTYPE, content
                archive.addfile(member)
            else:
                member.size = len(content)
                archive.addfile(member, io.BytesIO(content))
    return path


@pytest.mark.needs_root
@pytest.mark.parametrize(
    "layers",
    [
        {"a/layer.tar": LAYER, "b/layer.tar": "../a/layer.tar"},
        {"blobs/sha256/a": LAYER, "blobs/sha256/b": gzip.compress(LAYER)},
        {"a": LAYER, "b": bytes.fromhex("28b52ffd0458650000286c617965720100ec508b16c09c14b1")},
    ],
    ids=[
        "legacy with a repeated layer",
        "OCI with a compressed layer",
        "output of the zstd command",
    ],
)
def test_layers_are_identified_by_their_uncompressed_content(tmp_path, layers):
    with read_archive(saved(tmp_path / "image.tar", layers)) as archive:
        assert [(layer.digest, layer.size) for layer in archive.layers] == [
            (DIGEST, len(LAYER))
        ] * 2
        file = archive.open(DIGEST)
        file.seek(5)
        assert file.read() == LAYER[5:]


@pytest.mark.parametrize(
    ("layers", "images", "error"),
    [
        ({"a": LAYER}, 2, "2 images"),
        ({"a": "../outside"}, 1, "not found"),
        ({"a": "b", "b": "a"}, 1, "Cannot read"),
        ({"a": b"\x28\xb5\x2f\xfd..."}, 1, "Compressed file ended"),
        ({"a": gzip.compress(bytes(2000), mtime=0)}, 1, "the limits are"),
    ],
)
def test_an_unusable_archive_is_rejected(tmp_path, monkeypatch, layers, images, error):
    monkeypatch.setattr(image_archive, "MAX_IMAGE_BYTES", 1000)
    (tmp_path / "outside").write_bytes(LAYER)
    (tmp_path / "in").mkdir()
    path = saved(tmp_path / "in/image.tar", layers, images=images)
    with pytest.raises(CliError, match=error), read_archive(path):
        pass


def test_a_damaged_archive_causes_no_other_exception(tmp_path):
    path = saved(tmp_path / "image.tar", {"a": gzip.compress(LAYER, mtime=0), "b": "a"})
    intact, rng = path.read_bytes(), random.Random(1)
    offsets = [offset for offset, byte in enumerate(intact) if byte]
    for _ in range(300):
        data = bytearray(intact)
        data[rng.choice(offsets)] = rng.randrange(256)
        path.write_bytes(data[: rng.randrange(8000)])
        with contextlib.suppress(CliError), read_archive(path):
            pass


@pytest.mark.parametrize(
    ("plain", "packed"),
    [(f"blobs/sha256/{DIGEST[7:]}", "blobs/sha256/packed"), ("a/layer.tar", "b/layer.tar")],
    ids=["OCI", "legacy"],
)
def test_dockers_own_export_is_hashed_only_where_it_is_compressed(
    tmp_path, monkeypatch, plain, packed
):
    other, hashed, measure = b"other", [], image_archive.measure
    digests = [DIGEST, f"sha256:{hashlib.sha256(other).hexdigest()}"]
    layers = {plain: LAYER, packed: gzip.compress(other)}
    settings = json.dumps({"rootfs": {"diff_ids": digests}}).encode()
    monkeypatch.setattr(
        image_archive, "measure", lambda *words: hashed.append(measure(*words)) or hashed[-1]
    )
    with read_archive(saved(tmp_path / "image.tar", layers, settings=settings), {}) as archive:
        assert [layer.digest for layer in archive.layers] == digests
        assert [layer.size for layer in archive.layers] == [len(LAYER), len(other)]
        assert archive.open(DIGEST).read() == LAYER
        assert hashed == [archive.config, archive.layers[1]]
