"""`image_mount` shows a cluster image's files read-only, and nothing outside them."""

import io
import json
import os
import tarfile

import pytest

from nomadpy.agent.drivers.base import DriverError
from nomadpy.stacks.building.data_images import write_layer, write_sealed_layer
from tests.agent.drivers.docker.test_cluster_images import digest_of, tar_of
from tests.support.agent.container_tasks import log_text, make_driver, make_task

pytestmark = pytest.mark.real_time


class Store:
    """See Preparing."""

    def __init__(self, directory, key):
        layer = io.BytesIO()
        if key:
            write_sealed_layer(str(directory), key, layer)
        else:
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
    store, driver = Store(source, ""), make_driver(docker_host)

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


async def test_an_encrypted_image_needs_its_key_and_keeps_owners_and_modes(docker_host, tmp_path):
    source, key = tmp_path / "source", "ab" * 32
    source.mkdir()
    source.chmod(0o751)
    secret = os.urandom(2000).hex()
    (source / "tls.key").write_text(f"{secret}\n")
    (source / "tls.key").chmod(0o640)
    (source / "link").symlink_to("tls.key")
    owner = 7 if os.geteuid() == 0 else os.geteuid()
    os.chown(source / "tls.key", owner, -1)
    store, driver = Store(source, key), make_driver(docker_host)
    with tarfile.open(fileobj=io.BytesIO(store.files["layer"])) as layer:
        assert layer.getnames() == ["sealed"]
        assert not tarfile.is_tarfile(io.BytesIO(layer.extractfile("sealed").read()[16:]))

    async def run(key):
        mounts = [{"image": store.reference, "target": "/all", "key": key}]
        script = "cat /all/link; stat -c %a /all; stat -c '%a %u' /all/tls.key; ls /all"
        task = make_task(tmp_path, script, more={"image_mount": mounts})
        await driver.start(await driver.make_ready(task, store))
        await driver.wait(task.id)
        await driver.destroy(task.id)

    with pytest.raises(DriverError, match="does not decrypt"):
        await run("cd" * 32)
    await run(key)
    assert log_text(tmp_path, "stdout") == f"{secret}\n751\n640 {owner}\nlink\ntls.key\n"
    await driver._engine.remove_image(store.tag)
    await driver.close()
