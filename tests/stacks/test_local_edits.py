"""A local edit replaces a mounted directory's volume only if the node finds that nothing has written to it."""

import shutil
import time

import pytest

from nomadpy.agent.volumes.moving.digests import digest_directory
from nomadpy.importers.compose.local_edits import judge
from nomadpy.importers.stack_storage import FROM_DOCKER, KEPT
from nomadpy.models.nodes.volume_contents import DigestRequest, VolumeDigest
from nomadpy.stacks.building.data_images import DataImages


class Mount:
    """A local directory, and the volume that was seeded from it."""

    def __init__(self, directory):
        self.local, self.volume = directory / "local", directory / "volume"
        (self.local / "deep").mkdir(parents=True)
        (self.local / "deep/page").write_text("one")
        (self.local / "link").symlink_to("deep/page")
        shutil.copytree(self.local, self.volume, symlinks=True)
        tree, self.baseline = self.scan()
        self.origin = tree.digest

    def scan(self):
        images = DataImages(None, "default")
        return images.scan(str(self.local)), images.contents(str(self.local))

    def read(self, max_bytes):
        request = DigestRequest(max_bytes=max_bytes, mount_points=("mounted",))
        return digest_directory(str(self.volume), request, time.monotonic)

    def outcome(self):
        verdict = judge(*self.scan(), self.origin, self.baseline, self.read)
        return "conflict" if verdict.conflict else "deploy" if verdict.replaces else "keep"


def empty(directory):
    shutil.rmtree(directory)
    directory.mkdir()


CHANGES = {
    "edit": lambda root: (root / "deep/page").write_text(root.name[:3]),
    "new file": lambda root: (root / root.name).touch(),
    "deletion": lambda root: (root / ("link" if root.name == "local" else "deep/page")).unlink(),
    "large file": lambda root: (root / "large").write_text(root.name * 1000),
}


@pytest.fixture
def mount(tmp_path):
    return Mount(tmp_path)


@pytest.mark.parametrize("has_baseline", [True, False])
@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
@pytest.mark.parametrize(
    ("sides", "outcome"),
    [("", "keep"), ("volume", "keep"), ("local", "deploy"), ("local volume", "conflict")],
)
def test_the_side_that_changed_decides(mount, has_baseline, change, sides, outcome):
    mount.baseline = mount.baseline if has_baseline else ""
    for side in sides.split():
        change(getattr(mount, side))
    assert mount.outcome() == outcome


def test_deleting_every_file_is_an_edit_but_a_checkout_without_the_directory_is_not(mount):
    empty(mount.local)
    assert mount.outcome() == "deploy"
    (mount.local / ".gitkeep").touch()
    assert mount.outcome() == "keep"
    shutil.rmtree(mount.local)
    assert mount.outcome() == "keep"


def test_another_checkouts_modes_are_deployed_but_never_conflict(mount):
    (mount.local / "deep/page").chmod(0o666)
    assert mount.outcome() == "deploy"
    (mount.volume / "upload").touch()
    assert mount.outcome() == "keep"


def test_mount_points_are_not_writes_unless_they_hold_data(mount):
    CHANGES["edit"](mount.local)
    (mount.volume / "node_modules").mkdir()
    (mount.volume / "mounted").touch()
    assert mount.outcome() == "deploy"
    (mount.volume / "mounted").write_text("x")
    assert mount.outcome() == "conflict"


def test_a_volume_that_started_empty_gets_files_only_while_it_is_empty(mount):
    mount.origin = mount.baseline = ""
    empty(mount.volume)
    assert mount.outcome() == "deploy"
    (mount.volume / "upload").touch()
    assert mount.outcome() == "conflict"


def test_a_copy_without_a_record_needs_one_choice_unless_it_equals_the_local_files(mount):
    mount.origin, mount.baseline = FROM_DOCKER, ""
    assert mount.outcome() == "keep"
    CHANGES["edit"](mount.local)
    assert mount.outcome() == "conflict"
    mount.baseline = KEPT
    assert mount.outcome() == "keep"


def test_a_volume_that_cannot_be_read_is_never_replaced(mount):
    CHANGES["edit"](mount.local)
    mount.read = lambda _: VolumeDigest(problem="its node is down")
    assert mount.outcome() == "conflict"


def test_the_node_does_not_follow_links(mount, tmp_path):
    (tmp_path / "outside").mkdir()
    (mount.volume / "escape").symlink_to(tmp_path / "outside")
    before = mount.read(None)
    (tmp_path / "outside/secret").write_text("x")
    assert mount.read(None) == before
