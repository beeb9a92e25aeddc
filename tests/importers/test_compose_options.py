"""Writable files, shared volumes, port ranges, GPUs and hooks in a Compose file."""

import pytest

from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.docker.container_config.request import container_spec
from nomadpy.agent.drivers.docker.policy import DockerPolicy
from nomadpy.importers.target import NEWER_OPTIONS, Cluster
from nomadpy.jobspec.docker_needs import needs_of, nfs_volume
from nomadpy.stacks.deployed import mounts_of
from tests.support.agent.container_tasks import make_task
from tests.support.compose_requests import converted
from tests.support.import_samples import imported


def compose(fields, rest="", **options):
    text = f"services:\n  a: {{image: i, {fields}}}\n{rest}"
    return imported("compose", text, options={"compose_semantics": True, **options})


@pytest.mark.parametrize(
    ("name", "content", "kind"),
    [
        ("app.conf", "x", "files"),
        ("custom.css", "", "files"),
        pytest.param("logo.png", "\0" * 50_000, "files", id="binary"),
        ("state.json", "", "volume"),
        ("app.db", "x", "volume"),
        ("store", "SQLite format 3\0", "volume"),
    ],
)
def test_a_mounted_file_is_writable_and_only_data_starts_in_a_volume(tmp_path, name, content, kind):
    (tmp_path / name).write_text(content)
    (tmp_path / "compose.yaml").write_text(
        f"services: {{a: {{image: i, volumes: ['./{name}:/f']}}}}"
    )
    result = converted(tmp_path)
    backing = mounts_of(result.job())["a"]["/f"]
    assert (backing.kind, backing.read_only) == (kind, False)
    assert bool(result.group().volumes) == (kind == "volume")


def test_volumes_from_is_transitive_and_a_services_own_mount_wins():
    rest = """  b: {image: i, volumes_from: [c]}
  c: {image: i, volumes: ['v:/v', 'v:/w']}
volumes: {v: {driver_opts: {type: '', o: ''}}, w: }"""
    result = compose("volumes_from: ['b:ro', 'container:x'], volumes: ['w:/w/']", rest)
    [job] = (job.job for job in result.stack.jobs if job.id == "s-a")
    assert mounts_of(job)["a"] == {"/v": ("volume", "s-v", True), "/w": ("volume", "s-w", False)}
    assert result.missing == ["services.a.volumes_from[1]"]


def test_a_large_port_range_does_not_multiply_the_health_check():
    services = compose("ports: ['100-200:100-200/udp'], healthcheck: {test: x}").group().services
    assert [service.proxy.port for service in services if service.proxy] == list(range(100, 201))
    assert sum(len(service.checks or ()) for service in services) == 1


@pytest.mark.parametrize(("gpus", "count"), [("all", 1), ("[{driver: nvidia, count: 2}]", 2)])
def test_gpus_become_a_device_request(gpus, count):
    result = compose(f"gpus: {gpus}")
    assert (result.group().tasks[0].resources.devices[0].count, result.missing) == (count, [])


def test_a_reservation_without_a_count_or_device_ids_gets_a_gpu():
    """https://github.com/docker/docs/issues/21026"""
    devices = "[{driver: nvidia, capabilities: [gpu]}]"
    result = compose("deploy: {resources: {reservations: {devices: " + devices + "}}}")
    assert result.group().tasks[0].resources.devices[0].count == 1


def test_another_gpu_driver_is_reported():
    result = compose("gpus: [{driver: cdi, count: 1}]")
    [finding] = [row for row in result.report if row.path == "services.a.gpus[0].driver"]
    assert "`nvidia` driver" in str(finding)


def test_a_gpus_capabilities_reach_the_nvidia_runtime():
    [task] = compose("gpus: [{capabilities: [gpu, video, compute]}]").group().tasks
    assert task.env["NVIDIA_DRIVER_CAPABILITIES"] == "video,compute"


def test_hooks_are_converted_unless_a_node_is_too_old():
    fields = "pre_stop: [{command: 'a \"b c\"', user: u, environment: [A=1], privileged: true}]"
    result = compose(fields)
    [task] = result.group().tasks
    hook = {"command": ["a", "b c"], "user": "u", "work_dir": "", "env": ["A=1"]}
    assert (task.config["pre_stop"], task.kill_timeout) == ([hook], 20 * 10**9)
    assert result.missing == ["services.a.pre_stop[0].privileged"]
    older = Cluster(missing_options=frozenset(NEWER_OPTIONS))
    assert compose(fields, cluster=older).missing == ["services.a.pre_stop"]


def test_an_nfs_grant_allows_only_its_share(tmp_path):
    options = {"type": "nfs", "o": "addr=nas.test,nfsvers=4.1,soft", "device": ":/media"}
    result = compose("volumes: ['v:/v']", f"volumes: {{v: {{driver_opts: {options}}}}}")
    config, grants = result.group().tasks[0].config, ["nfs=nas.test:/media"]
    assert [need.access for need in needs_of(config)] == grants
    assert (result.missing, result.stack.volumes) == ([], [])

    def request(grants):
        task = make_task(tmp_path, "", more={"mounts": config["mounts"]}, grants=grants)
        return container_spec(task, DockerPolicy(), image="i").body["HostConfig"]["Mounts"][0]

    assert request(grants)["VolumeOptions"]["DriverConfig"] == {"Name": "local", "Options": options}
    [mount] = config["mounts"]
    for change in (
        {},
        {"device": ":/"},
        {"type": "none"},
        {"o": "addr=nas.test,bind"},
        {"o": "addr=nas.test,addr=b.test"},
    ):
        mount["volume_options"]["driver_config"]["options"] = options | change
        mount["source"] = nfs_volume(options | change) if change else "another-volume"
        with pytest.raises(DriverError, match="volumes are not enabled"):
            request(grants)
