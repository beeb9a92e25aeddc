"""A mount's backing is chosen once, and changes only at the user's request."""

import os

import pytest

from nomadpy.importers.model import slug
from nomadpy.importers.report import BLOCKER
from nomadpy.importers.stack_storage import INCOMPLETE, Backing, Deployed, StackStorage, Tree
from nomadpy.importers.target import ENCRYPTED_MOUNTS, Cluster
from nomadpy.jobspec.host_paths import why_not_data
from nomadpy.pki import mounted_files
from nomadpy.stacks.building.data_images import scan
from nomadpy.stacks.deployed import mounts_of
from tests.support.import_samples import imported

OLD_NODES = Cluster(missing_options=frozenset([ENCRYPTED_MOUNTS]))
VOLUME = Backing("volume", "s-dir-d")


class Uploads:
    """Every directory is large, and has the digest "new"."""

    def scan(self, path):
        return Tree("new", 1 << 30)

    def upload(self, path, *, encrypt=False):
        return f"{mounted_files.name_for('new') if encrypt else 'image'}-of-{path}"


def convert(volumes, deployed=None, extra="", cluster=OLD_NODES, **options):
    storage = StackStorage(deployed or Deployed(), uploader=Uploads(), **options)
    text = f"services:\n  a: {{image: i, ports: [80], volumes: {volumes}}}\n  {extra}"
    result = imported(
        "compose",
        text,
        options={"compose_semantics": True, "storage": lambda _: storage, "cluster": cluster},
        D=os.getcwd(),
    )
    return mounts_of(result.stack.jobs[0].job)["a"], storage, result


def with_volume(origin, running=VOLUME):
    return Deployed(
        frozenset([VOLUME.source]), origins={VOLUME.source: origin}, mounts={"a": {"/d": running}}
    )


def test_a_large_read_only_directory_is_uploaded_and_reserves_its_disk_space():
    mounts, _, result = convert(["./d:/d:ro"])
    assert (mounts["/d"].source, result.missing) == ("image-of-d", [])
    assert result.group().ephemeral_disk.size_mb > 1024
    assert result.group().update.canary == 1


def test_a_reader_shares_the_volume_of_a_writer_even_if_that_is_inactive():
    mounts, storage, _ = convert(
        ["./d:/d:ro"], extra="b: {image: i, profiles: [x], volumes: ['./d/:/e']}"
    )
    assert (mounts["/d"], list(storage.seeds)) == (VOLUME._replace(read_only=True), ["s-dir-d"])


@pytest.mark.parametrize(
    ("mount", "origin", "was_read_only", "kind"),
    [
        ("./d:/d", "old", False, "volume"),
        ("./d:/d:ro", "new", False, "volume"),
        ("./d:/d:ro", "old", True, "volume"),
        ("./d:/d:ro", "old", False, "files"),
    ],
)
def test_a_volume_gives_way_only_when_ro_is_added_to_a_changed_directory(
    mount, origin, was_read_only, kind
):
    mounts, storage, _ = convert(
        [mount], with_volume(origin, VOLUME._replace(read_only=was_read_only))
    )
    assert (mounts["/d"].kind, storage.seeds) == (kind, {})


@pytest.mark.parametrize(("origin", "reseed"), [("new", "d"), (INCOMPLETE, "other")])
def test_a_seed_never_goes_into_an_existing_volume(origin, reseed):
    mounts, storage, _ = convert(
        ["./d:/d"], with_volume(origin), reseed=frozenset([os.path.abspath(reseed)])
    )
    assert [mounts["/d"].source] == list(storage.seeds) == ["s-dir-d--2"]


def test_a_host_path_stays_when_the_project_moves_or_the_flag_is_added():
    running = {"/d": Backing("host", "/old/place/d"), "/e": Backing("host", "/srv/e")}
    mounts, _, _ = convert(
        ["./d:/d", "/srv/e:/e"], Deployed(mounts={"a": running}), map_host_dirs=True
    )
    assert mounts == running


def test_directories_with_similar_names_keep_their_own_volumes_in_any_order():
    volumes = ["./d:/d", "../d:/e"]
    first, storage, _ = convert(volumes)
    assert first["/d"] != first["/e"]
    assert convert(volumes[::-1], Deployed(paths=storage.paths))[0] == first


def test_the_flag_maps_data_directories_and_uploads_only_the_projects():
    mounts, storage, _ = convert(
        ["/srv/e:/e", "~/f:/f", "${D}/d:/d", "/dev/dri:/g"], map_host_dirs=True
    )
    assert [mounts[path].source for path in ("/d", "/e", "/f", "/g")] == [
        "s-dir-d",
        "s-path-srv-e",
        "s-path-f",
        "/dev/dri",
    ]
    assert list(storage.seeds) == ["s-dir-d"]


@pytest.mark.parametrize(
    "path",
    "/ ~ //etc /srv/../proc /dev/dri /var/run/docker.sock /srv/app.sock /var/lib/docker/volumes /var/log "
    "/home/ann ~/.ssh /srv/Caddyfile /opt/app/config.yml /tmp/.X11-unix /lib/modules".split(),
)
def test_system_paths_and_files_are_not_data(path):
    assert why_not_data(path, "/x")


@pytest.mark.parametrize(
    "path", "/data /library /var/lib/mysql /srv/example.com /opt/app/conf.d ~/media".split()
)
def test_data_directories_are_recognized(path):
    assert not why_not_data(path, "/home/app/.config")


def test_an_images_volumes_are_kept_per_instance_even_when_it_cannot_be_inspected_later():
    declared = ["/db/", "/d", "/tmp"]
    volumes = ["./d:/d:ro", {"type": "tmpfs", "target": "/tmp"}]
    mounts, _, result = convert(volumes, image_volumes=lambda _: declared)
    [request] = result.group().volumes.values()
    assert (request.source, request.per_alloc) == (mounts["/db"].source, True)
    assert (result.group().update.canary, result.group().update.auto_revert) == (0, True)
    assert convert(volumes, Deployed(mounts={"a": mounts}))[0] == mounts


def test_env_files_replace_dotenv_in_order_and_the_shell_wins():
    files = {".env": "A=0\nD=0", "one": "\ufeffA=1\r\nB=1\r\n", "two": "B=2$A\nC=2"}
    text = "services: {a: {image: i, environment: [A, B, C, D]}}"
    result = imported("compose", text, files=files, options={"env_files": ["one", "two"]}, C="3")
    assert result.env() == {"A": "1", "B": "21", "C": "3"}


def test_the_digest_in_a_shortened_volume_name_is_not_a_generation():
    names = (
        slug("x" * length, "y" * 60, number) for length in range(30, 60) for number in range(100)
    )
    name = next(name for name in names if name.rpartition("--")[2].isdecimal())
    assert StackStorage(Deployed(frozenset([name]))).volume(name) == name
    assert Deployed(frozenset([name, f"{name}--2"])).generation(name) == f"{name}--2"


@pytest.mark.parametrize(
    ("name", "is_secret"),
    [
        ("privkey.pem", True),
        ("tls.key", True),
        (".env", True),
        ("pubkey.pem", False),
        ("key.js", False),
    ],
)
def test_a_likely_secret_is_not_uploaded_until_every_node_can_decrypt_it(
    tmp_path, monkeypatch, name, is_secret
):
    (tmp_path / "site").mkdir()
    (tmp_path / "site" / name).write_text("x")
    monkeypatch.setattr(Uploads, "scan", lambda *_: scan(str(tmp_path / "site")))
    _, _, result = convert(["./d:/d:ro"], cluster=OLD_NODES)
    rows = [row for row in result.report if f'"{name}" looks like a secret' in row.reason]
    assert [row.kind for row in rows] == ([BLOCKER] if is_secret else [])


@pytest.mark.parametrize(
    ("deployed", "secret", "cluster", "is_encrypted"),
    [
        ("", "", Cluster(), True),
        ("files-old", "", Cluster(), True),
        ("files-new", "", Cluster(), False),
        ("files-new", "tls.key", Cluster(), True),
        ("", "", OLD_NODES, False),
    ],
)
def test_an_upload_is_encrypted_unless_that_needs_a_needless_restart_or_newer_nodes(
    monkeypatch, deployed, secret, cluster, is_encrypted
):
    monkeypatch.setattr(Uploads, "scan", lambda *_: Tree("new", 1 << 30, secret=secret))
    running = {"a": {"/d": Backing("files", f"nomadpy.internal/{deployed}@sha256:0", True)}}
    _, _, result = convert(
        ["./d:/d:ro"], Deployed(mounts=running if deployed else {}), cluster=cluster
    )
    [group] = result.stack.jobs[0].job["TaskGroups"]
    [mount] = group["Tasks"][0]["Config"]["image_mount"]
    assert mount.get("key") == (mounted_files.key_for("new") if is_encrypted else None)
    assert (ENCRYPTED_MOUNTS in str(group.get("Constraints"))) == is_encrypted
