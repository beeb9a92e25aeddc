"""`volume_subpath` shows one part of a volume."""

import pytest

from nomadpy.agent.drivers.base import DriverError, TaskVolume
from tests.support.agent.container_tasks import log_text, make_driver, make_task

pytestmark = pytest.mark.real_time


async def test_only_the_subpath_is_mounted_and_symlinks_are_not_followed(docker_host, tmp_path):
    volume, driver = tmp_path / "volume", make_driver(docker_host)
    (volume / "public").mkdir(parents=True)
    (volume / "public/page").write_text("hello\n")
    (volume / "link").symlink_to(tmp_path)
    volume.chmod(0o777)

    async def run(read_only=False, **paths):
        volumes = [
            TaskVolume(name="v", path=str(volume), target=f"/{name}", read_only=read_only)
            for name in paths
        ]
        config = {
            "volume_subpath": [
                {"target": f"/{name}", "path": path} for name, path in paths.items()
            ],
            "seed_volumes": [volume.target for volume in volumes],
        }
        task = make_task(
            tmp_path, "ls /www; cat /file; stat -c %a /new", volumes=volumes, more=config
        )
        await driver.start(task)
        await driver.wait(task.id)
        await driver.destroy(task.id)

    await run(www="public", file="public/page", new="a/b")
    assert log_text(tmp_path, "stdout") == "page\nhello\n777\n"
    for path, error in (("link", "symlink"), ("link/x", "symlink"), ("../x", "inside the volume")):
        with pytest.raises(DriverError, match=error):
            await run(www=path)
    with pytest.raises(DriverError, match="No such file"):
        await run(read_only=True, www="x")
    assert not list(tmp_path.glob("x")) + list(volume.glob("x"))
    await driver.close()
