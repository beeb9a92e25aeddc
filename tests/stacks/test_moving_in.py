"""Which of a host's Docker Compose data a deployment copies, and when it stops instead."""

import contextlib
import hashlib

import pytest

from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.importers.compose_host import ComposeHost
from nomadpy.importers.registry import convert
from nomadpy.importers.stack_storage import INCOMPLETE, Deployed, StackStorage
from nomadpy.models.nodes.compose_project import ComposeContainer, ComposeData, ComposeProject
from nomadpy.models.nodes.host_volume import HostVolumeStub
from nomadpy.stacks.building import moving_in
from nomadpy.stacks.building.data_images import DataImages
from nomadpy.stacks.building.sources import Sources
from nomadpy.stacks.deployed import StackState
from nomadpy.stacks.record import Record
from nomadpy.stacks.seeding import renew_replicas
from tests.support.cli.faking import fake_agent

ROWS = ComposeData(source="shop_rows", key="rows", change_time=5)
UPLOADS = ComposeData(kind="directory", source="/srv/shop/uploads")


def host(*data, **container):
    containers = [ComposeContainer(name="shop-my_db-1", service="my_db", **container)]
    return ComposeHost("n1", "h1", "shop", ComposeProject(containers=containers, data=list(data)))


@pytest.fixture
def converted(tmp_path):
    def run(source_host, *mounts, **options):
        file = tmp_path / "compose.yaml"
        file.write_text(
            f"services: {{my_db: {{image: a, volumes: {list(mounts)}}}}}\nvolumes: {{rows: , other: }}"
        )
        uploader = DataImages(None, "default")
        uploader.dry_run = True
        storage = StackStorage(source_host=source_host, uploader=uploader, **options)
        inputs = Sources(paths=[str(file)], name="shop").inputs()
        inputs.compose_semantics, inputs.storage = True, lambda _: storage
        return convert("compose", inputs)[0], storage

    return run


def copies(storage):
    return {name: [d.source for d in seed.hosted] for name, seed in storage.seeds.items()}


def deployed(origin):
    return Deployed(volumes=frozenset({"shop-rows"}), origins={"shop-rows": origin})


@pytest.mark.parametrize(
    ("mount", "volume"), [("./uploads", "shop-dir-uploads"), ("/srv/up", "shop-path-srv-up")]
)
def test_a_hosts_directory_wins_over_the_local_one(converted, tmp_path, mount, volume):
    (tmp_path / "uploads").mkdir()
    (tmp_path / "uploads/test-photo").write_text("from development")
    source = host(ROWS, UPLOADS, mounts={"/uploads": UPLOADS.source})
    _, storage = converted(source, "rows:/rows", f"{mount}:/uploads")
    assert copies(storage) == {"shop-rows": ["shop_rows"], volume: [UPLOADS.source]}


@pytest.mark.parametrize(("local", "is_copied"), [("same", False), ("other", True), (None, True)])
def test_a_file_is_copied_unless_the_checkout_has_the_same(converted, tmp_path, local, is_copied):
    if local:
        (tmp_path / "app.conf").write_text(local)
    file = ComposeData(kind="file", source="/a/f", digest=hashlib.sha256(b"same").hexdigest())
    source = host(file, mounts={"/app.conf": "/a/f"})
    _, storage = converted(source, "./app.conf:/app.conf")
    assert [seed.file_name for seed in storage.seeds.values()] == ["app.conf"] * is_copied
    assert not any("Not copied" in text for text in moving_in.copy_warnings(source, storage))


@pytest.mark.parametrize(
    ("origin", "expected"),
    [("", ["shop-rows--2"]), (INCOMPLETE, ["shop-rows--2"]), ("host:5", []), ("docker", [])],
)
def test_data_is_copied_once_and_never_into_an_existing_volume(converted, origin, expected):
    _, storage = converted(host(ROWS), "rows:/rows", deployed=deployed(origin))
    moving_in.check_copies(host(ROWS), storage)
    assert list(storage.seeds) == expected


def test_after_moving_in_the_hosts_data_replaces_nothing_that_the_stack_has(converted, tmp_path):
    (tmp_path / "app.conf").write_text("edited since")
    file, other = ComposeData(kind="file", source="/a/f"), ComposeData(source="o", key="other")
    source = host(ROWS, file, other, mounts={"/app.conf": "/a/f"})
    moved = Deployed(frozenset({"shop-rows", "shop-other"}), origins={"shop-rows": "host:5"})
    mounts = "rows:/rows", "other:/other", "./app.conf:/app.conf"
    _, storage = converted(source, *mounts, deployed=moved)
    assert not storage.seeds
    assert next(moving_in.copy_warnings(source, storage)).endswith(": /a/f, o.")


def test_an_original_that_changed_after_its_copy_needs_a_decision(converted):
    _, storage = converted(host(ROWS), "rows:/rows", deployed=deployed("host:4"))
    with pytest.raises(CliError, match=r"(?s)shop_rows changed on h1.*-reseed shop-rows"):
        moving_in.check_copies(host(ROWS), storage)


def test_of_two_volumes_with_one_key_only_the_mounted_one_is_copied(converted):
    renamed = ComposeData(source="renamed", key="rows")
    _, storage = converted(host(ROWS, renamed, mounts={"/rows": "renamed"}), "rows:/rows")
    assert copies(storage) == {"shop-rows": ["renamed"]}
    _, storage = converted(source := host(ROWS, renamed), "rows:/rows")
    with pytest.raises(CliError, match="shop_rows, renamed were all created"):
        moving_in.check_copies(source, storage)


def test_data_without_a_mount_is_named(converted):
    _, storage = converted(source := host(ROWS, UPLOADS), "rows:/rows")
    (warning,) = moving_in.copy_warnings(source, storage)
    assert warning.endswith("corresponds to it: /srv/shop/uploads.")


def test_a_plain_deployment_names_the_hosts_data_and_ports(converted):
    source = host(ROWS, UPLOADS, mounts={"/uploads": UPLOADS.source}, running=True, ports=["443"])
    _, storage = converted(None, "rows:/rows", "./uploads:/uploads")
    data, ports = moving_in.notices(source, storage.empty_volumes, "-copy-volumes")
    assert "has data on h1: /srv/shop/uploads, shop_rows." in data
    assert "shop-my_db-1 (443)" in ports


def test_only_data_that_the_stack_would_lack_needs_a_choice(converted, tmp_path, monkeypatch):
    (tmp_path / "app.conf").write_text("same")
    file = ComposeData(kind="file", source="/a/f", digest=hashlib.sha256(b"same").hexdigest())
    source = host(ROWS, UPLOADS, file, mounts={"/uploads": UPLOADS.source, "/app.conf": "/a/f"})
    monkeypatch.setattr(moving_in.MovingIn, "_hosts", [source])
    monkeypatch.setattr(moving_in.MovingIn, "local_volumes", {})

    def check(*mounts, **options):
        moving = moving_in.MovingIn(None, Sources(paths=[], **options), "shop")
        moving.check(converted(None, *mounts)[1])

    check("./app.conf:/app.conf", f"{UPLOADS.source}:/uploads", "other:/other")
    check("rows:/rows", start_empty=True)
    with pytest.raises(CliError, match=r"(?s)On h1: shop_rows.*-copy-volumes.*-start-empty"):
        check("rows:/rows")


@pytest.mark.parametrize("holders", [[159], [0, 159]])
def test_a_copy_searches_every_host_of_a_large_cluster(monkeypatch, holders):
    def project_on(_client, node_id, *_, **__):
        return ComposeProject(data=[ROWS] if int(node_id) in holders else [])

    docker = {"docker": {"Healthy": True}}
    nodes = [
        {"ID": str(n), "Name": f"h{n}", "Status": "ready", "CreateIndex": n, "Drivers": docker}
        for n in range(160)
    ]
    monkeypatch.setattr(moving_in, "compose_project", project_on)
    monkeypatch.setattr(moving_in.local_docker, "compose_volumes", lambda _: {})
    with (
        fake_agent({"GET /v1/nodes": nodes}, monkeypatch) as agent,
        contextlib.closing(Client(Settings(agent.address))) as client,
    ):
        moving = moving_in.MovingIn(client, Sources(paths=[], copy_volumes=True), "shop")
        if len(holders) == 1:
            assert moving.source.name == "h159"
        else:
            with pytest.raises(CliError, match="has data on h0 and h159"):
                _ = moving.source


@pytest.mark.parametrize("source", ["h1", "local"])
@pytest.mark.parametrize(
    ("status", "is_healthy", "reason"),
    [
        ("disconnected", True, "it is disconnected"),
        ("down", True, "it is down"),
        ("ready", False, "its Docker is not running"),
        ("ready", True, "needs `nomadpy cluster upgrade`"),
    ],
)
def test_nothing_is_copied_past_a_host_that_cannot_be_searched(
    monkeypatch, converted, source, status, is_healthy, reason
):
    def project_on(_client, node_id, *_, **__):
        if node_id == "2":
            raise ApiError(501, "unsupported", "searching")
        return ComposeProject(data=[ROWS] if source == "h1" else [])

    nodes = [
        {"ID": "1", "Name": "h1", "Status": "ready", "Drivers": {"docker": {"Healthy": True}}},
        {"ID": "2", "Name": "h2", "Status": status, "Drivers": {"docker": {"Healthy": is_healthy}}},
    ]
    local = {"rows": ["shop_rows"]} if source == "local" else {}
    monkeypatch.setattr(moving_in, "compose_project", project_on)
    monkeypatch.setattr(moving_in.local_docker, "compose_volumes", lambda _: local)
    monkeypatch.setattr(moving_in.local_docker, "creation_times", lambda _: set())
    with (
        fake_agent({"GET /v1/nodes": nodes}, monkeypatch) as agent,
        contextlib.closing(Client(Settings(agent.address))) as client,
    ):

        def check(copy_from="", **options):
            sources = Sources(paths=[], copy_volumes=True, copy_from=copy_from)
            moving = moving_in.MovingIn(client, sources, "shop")
            moving.check(
                converted(
                    moving.source,
                    "rows:/rows",
                    docker_volumes=local,
                    copy_docker_volumes=True,
                    **options,
                )[1]
            )

        with pytest.raises(CliError, match=rf"(?s)h2: .*{reason}.*`-copy-from {source}`"):
            check()
        check(copy_from=source)
        # A rerun has nothing left to copy.
        check(deployed=deployed("host:5" if source == "h1" else "docker"))


def test_volumes_that_share_a_service_are_placed_with_the_data(converted):
    stack, storage = converted(host(ROWS), "rows:/rows", "other:/other")
    state = StackState("shop", "default", {}, [], Record())
    (group,) = moving_in.place_volumes(stack, state, storage).volumes
    assert (group.node_id, group.names) == ("n1", {"shop-rows", "shop-other"})
    state.volumes.append({"Name": "shop-other", "NodeID": "n2"})
    with pytest.raises(CliError, match='"shop-other" must be on h1'):
        moving_in.place_volumes(stack, state, storage)


@pytest.mark.parametrize(
    ("replica_time", "policy", "renewals"),
    [(0, {"Enabled": True}, 0), (1, {"Enabled": True}, 1), (1, None, 0)],
)
def test_a_replica_from_before_the_data_arrived_is_replaced(
    monkeypatch, replica_time, policy, renewals
):
    path = "/v1/volume/host/v1/replication"
    status = {"State": "current", "Time": replica_time, "Policy": policy}
    with (
        fake_agent({f"GET {path}": status, f"PUT {path}": status}, monkeypatch) as agent,
        contextlib.closing(Client(Settings(agent.address))) as client,
    ):
        renew_replicas(client, [HostVolumeStub(id="v1")])
    assert len(agent.requests_to(f"PUT {path}")) == renewals
