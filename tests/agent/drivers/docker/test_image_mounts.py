"""`image_mount` shows a cluster image's files read-only, and nothing outside them."""

import io
import json

import pytest

from nomadpy.agent.drivers.base import DriverError
from nomadpy.stacks.building.data_images import write_layer
from tests.agent.drivers.docker.test_cluster_images import digest_of, tar_of
from tests.support.agent.container_tasks import log_text, make_driver, make_task

pytestmark = pytest.mark.real_time


class Store:
    """See Preparing."""

    def __init__(self, directory):
        layer = io.BytesIO()
        write_layer(str(directory), layer)
        rootfs = {"type": "layers", "diff_ids": [digest_of(layer.getvalue())]}
        config = json.dumps({"os": "linux", "config": {}, "rootfs": rootfs}).encode()
        self.files = {"config": config, "layer": layer.getvalue()}
        self.reference = f"nomadpy.internal/files@{digest_of(config)}"

    def tell(self, message):
        pass

    async def image_archive(self, reference, tag):
        self.tag = tag
        manifest = json.dumps([{"Config": "config", "RepoTags": [tag], "Layers": ["layer"]}])

        async def chunks():
            yield tar_of({"manifest.json": manifest.encode(), **self.files})

        return chunks()


async def test_files_are_read_only_and_a_symlink_is_not_followed_on_the_host(docker_host, tmp_path):
    source = tmp_path / "source"
    source.mkdir()
    (source / "page").write_text("hello\n")
    (source / "link").symlink_to(source / "page")
    store, driver = Store(source), make_driver(docker_host)

    async def run(file):
        mounts = [
            {"image": store.reference, "target": "/all"},
            {"image": store.reference, "target": "/one", "file": file},
        ]
        task = make_task(
            tmp_path,
            "cat /all/page /one; touch /all/new || echo read-only",
            more={"image_mount": mounts},
        )
        await driver.start(await driver.make_ready(task, store))
        await driver.wait(task.id)
        await driver.destroy(task.id)

    await run("page")
    assert log_text(tmp_path, "stdout") == "hello\nhello\nread-only\n"
    for file, error in (("link", "no regular file"), ("../page", "without a slash")):
        with pytest.raises(DriverError, match=error):
            await run(file)
    await driver._engine.remove_image(store.tag)
    await driver.close()
