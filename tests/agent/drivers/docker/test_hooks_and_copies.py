"""`post_start`, `pre_stop`, `writable_copies`, and the search for data in a container's layer."""

from pathlib import Path

import pytest

from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.docker.writable_copies import written_files
from nomadpy.agent.node.unsaved_data import data_directories
from tests.support.agent.container_tasks import log_text, make_driver, make_task

pytestmark = pytest.mark.real_time


def hook(script, **options):
    return {"command": ["sh", "-c", script], **options}


async def test_hooks_run_as_their_user_and_a_stuck_one_does_not_prevent_the_stop(
    docker_host, tmp_path
):
    script = "echo $(id -u) $PWD $A >> /local/out"
    config = {
        "init": True,
        "post_start": [hook(script, user="7", work_dir="/bin", env=["A=up"])],
        "pre_stop": [hook(script, user="8", work_dir="/etc", env=["A=down"]), hook("sleep 600")],
    }
    driver, task = make_driver(docker_host), make_task(tmp_path, "sleep 600", more=config)
    (out := Path(task.paths.local, "out")).touch()
    out.chmod(0o666)
    await driver.start(task)
    await driver.stop(task.id, signal="", timeout_s=8)
    assert (await driver.wait(task.id)).error == "pre_stop command 2 timed out after 4s"
    assert out.read_text() == "7 /bin up\n8 /etc down\n"
    await driver.destroy(task.id)
    task = make_task(tmp_path, "sleep 600", more={"init": True, "post_start": [hook("exit 3")]})
    with pytest.raises(DriverError, match="post_start command 1 exited with code 3"):
        await driver.start(task)
    assert driver.task_ids() == []
    await driver.close()


async def test_a_copy_keeps_its_writes_across_restarts(docker_host, tmp_path):
    config = {"volumes": ["local/f:/a:ro", "local/f:/b:ro"], "writable_copies": ["/a", "/b"]}
    task = make_task(tmp_path, "printf + >> /a; echo $(cat /a /b)", user="7", more=config)
    driver = make_driver(docker_host)
    for content in "12":
        Path(task.paths.local, "f").write_text(content)
        await driver.start(task)
        await driver.wait(task.id)
        await driver.destroy(task.id)
    assert log_text(tmp_path, "stdout") == "1+1\n1++2\n"
    [file] = written_files(str(Path(task.paths.alloc).parent))
    assert (file.path, file.content, file.user) == ("/a", b"1++", 7)
    await driver.close()


async def test_only_databases_and_uploads_outside_mounts_count_as_data(docker_host, tmp_path):
    paths = (
        '/app/a.sqlite /www/uploads/1/\\"}.png /tmp/a.db /root/.cache/a.db /data/a.pid /local/a.db'
    )
    script = f"for path in {paths}; do mkdir -p ${{path%/*}}; touch $path; done"
    task = make_task(tmp_path, script, more={"volumes": ["local/f:/srv/mounted.db"]})
    driver = make_driver(docker_host)
    await driver.start(task)
    await driver.wait(task.id)
    assert data_directories(await driver.changed_paths(task.id)) == ["/app", "/www/uploads"]
    await driver.destroy(task.id)
    await driver.close()
