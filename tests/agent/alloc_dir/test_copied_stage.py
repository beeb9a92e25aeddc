"""A data directory that was copied under running containers has ordinary files where their mounts were staged."""

import os

from nomadpy.agent.alloc_dir.mount_stage import MountStage, release_stages


def test_a_copied_stage_is_released_and_its_files_are_kept(tmp_path):
    stage = MountStage(str(tmp_path / "db"))
    os.makedirs(f"{stage.path}/1")
    with open(f"{stage.path}/1/PG_VERSION", "w") as file:
        file.write("17")
    stage.release()
    release_stages(tmp_path)
    assert not os.path.exists(stage.path)
    assert [path.read_text() for path in tmp_path.rglob("PG_VERSION")] == ["17"]
