"""The Docker driver loads cluster images into a real daemon, separately for each namespace."""

import hashlib
import io
import json
import tarfile

import msgspec
import pytest

from nomadpy.agent.drivers.base import DriverError
from nomadpy.models.images import LoadPlan
from nomadpy.runtime.errors import NotFoundError
from tests.support.agent.container_tasks import make_driver, make_task

pytestmark = pytest.mark.real_time


def tar_of(files: dict[str, bytes]) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, data in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(data)
            archive.addfile(member, io.BytesIO(data))
    return packed.getvalue()


def digest_of(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


LAYER = tar_of({"secret": b"text"})
CONFIG = json.dumps(
    {"os": "linux", "config": {}, "rootfs": {"type": "layers", "diff_ids": [digest_of(LAYER)]}}
).encode()
REFERENCE = f"nomadpy.internal/web@{digest_of(CONFIG)}"


class Namespace:
    """See Preparing."""

    def __init__(self, *, has_image: bool) -> None:
        self.has_image = has_image
        self.tags: list[str] = []

    def tell(self, message: str) -> None:
        pass

    async def image_archive(self, reference: str, tag: str):
        if not self.has_image:
            raise NotFoundError("not in this namespace")
        self.tags.append(tag)
        manifest = json.dumps([{"Config": "config", "RepoTags": [tag], "Layers": ["layer"]}])

        async def chunks():
            yield tar_of({"manifest.json": manifest.encode(), "config": CONFIG, "layer": LAYER})

        return chunks()


async def test_a_loaded_image_is_reused_only_by_its_own_namespace(docker_host, tmp_path):
    driver = make_driver(docker_host)
    owner, other = Namespace(has_image=True), Namespace(has_image=False)

    async def prepare(image: str, preparing: Namespace):
        task = make_task(tmp_path, "true", more={"image": image})
        namespace = "owner" if preparing is owner else "other"
        return await driver.make_ready(
            msgspec.structs.replace(task, namespace=namespace), preparing
        )

    async def no_registry(name, *_, **__):
        raise DriverError(f"would pull {name}")

    driver._images._pull = no_registry
    image = (await prepare(REFERENCE, owner)).fetched["image"]
    assert (await prepare(REFERENCE, owner)).fetched["image"] == image
    (tag,) = owner.tags
    for name, error in [(REFERENCE, "not in this"), (tag, "invalid image"), (image, "would pull")]:
        with pytest.raises(DriverError, match=error):
            await prepare(name, other)

    await driver._engine.remove_image(tag)
    assert (await prepare(REFERENCE, owner)).fetched["image"] == image
    assert owner.tags == [tag, tag]
    await driver._engine.remove_image(tag)
    await driver.close()


class LayeredNamespace(Namespace):
    """See ProvidesImages."""

    plan = LoadPlan()

    async def partial_archive(self, reference: str, tag: str, plan: LoadPlan):
        self.plan = plan
        return await self.image_archive(reference, tag)

    async def registry_login(self, image: str):
        raise NotImplementedError


async def test_an_image_that_the_nodes_docker_built_needs_no_layers(docker_host, tmp_path):
    driver, owner = make_driver(docker_host), LayeredNamespace(has_image=True)
    task = make_task(tmp_path, "true", more={"image": REFERENCE})
    await driver._engine.load_archive(await owner.image_archive(REFERENCE, "built:1"))
    try:
        with pytest.raises(DriverError, match="not in this"):
            await driver.make_ready(task, LayeredNamespace(has_image=False))
        await driver.make_ready(task, owner)
        assert owner.plan.for_containerd or [digest_of(LAYER)] in owner.plan.present
    finally:
        for tag in owner.tags:
            await driver._engine.remove_image(tag)
        await driver.close()
