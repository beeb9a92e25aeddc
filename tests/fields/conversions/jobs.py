"""Job and volume fields."""

import asyncio
import itertools
from unittest import mock

import msgspec

from nomadpy.agent.alloc_dir import name_files as names
from nomadpy.agent.artifact import fetch, hook
from nomadpy.agent.consul.definitions import service_definition
from nomadpy.agent.csi.hooks import CSIPluginHook
from nomadpy.agent.hooks.identity import IdentityHook
from nomadpy.agent.ingress.configuration import Host, Site, configuration
from nomadpy.agent.ingress.settings import IngressSettings
from nomadpy.agent.network.hook import NetworkHook, NetworkSettings
from nomadpy.agent.runner.task_runner import TaskRunner
from nomadpy.agent.services.addresses import Place
from nomadpy.agent.services.check_rules import spec_of
from nomadpy.agent.services.mirror import MirroredService
from nomadpy.agent.services.registrations import registration_of
from nomadpy.agent.task_env import TaskEnvironment
from nomadpy.agent.template.definitions import definitions
from nomadpy.agent.template.settings import TemplateSettings
from nomadpy.feature_state.network.proxied_services import _proxied
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.jobspec.dependencies import target_of
from nomadpy.jobspec.multiregion import regional_copy
from nomadpy.jobspec.schedules.periodic import launch_after
from nomadpy.models.allocations.allocation import Allocation, AllocNetworkStatus
from nomadpy.models.allocations.lease import stop_after_s
from nomadpy.models.csi.volume import Credentials, CSIVolume, StoredVolume
from nomadpy.models.jobs.constraint import Spread
from nomadpy.models.jobs.job import (
    CSIMountOptions,
    Dependency,
    Job,
    MultiregionRegion,
    PeriodicConfig,
    ReschedulePolicy,
    TaskGroup,
    UpdateStrategy,
)
from nomadpy.models.jobs.resources import CNIConfig, DNSConfig, NetworkResource
from nomadpy.models.jobs.service import Service, ServiceCheck, ServiceProxy, ServiceWeights
from nomadpy.models.jobs.task import Task
from nomadpy.models.jobs.task_blocks import (
    Action,
    TaskArtifact,
    TaskCSIPluginConfig,
    Template,
    WorkloadIdentity,
)
from nomadpy.models.network import middleware as blocks
from nomadpy.models.network.ingress import Ingress
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.node import Node
from nomadpy.models.nodes.proxy import ProxiedInstance
from nomadpy.models.nodes.volume_backup import BackupPolicy
from nomadpy.runtime.units import SECOND
from nomadpy.scheduler.placement.distinct import _SpreadRule
from nomadpy.scheduler.reconcile.alloc_sets import disconnect_rules
from nomadpy.scheduler.reconcile.reschedule import _delay
from nomadpy.scheduler.system_scheduler import _NodePass
from nomadpy.server.networking.ingress.job_routes import _from_block
from nomadpy.server.storage.csi import volumes
from nomadpy.server.storage.csi.controller import fs_type_of
from nomadpy.server.storage.volume_operations.progress import next_backup_ns
from nomadpy.server.storage.volume_operations.runner import VolumeOperations
from nomadpy.state.engine.store import StateStore
from tests.fields.conversions import converts, first_call
from tests.fields.conversions.drivers import PATHS

ENVIRONMENT = TaskEnvironment(variables={}, names={}, host_names={})
PLACE = Place(host_ip="10.0.0.1", network=AllocNetworkStatus(address="10.1.0.1"), inside="/netns")
SERVICE = Service(name="web", port_label="80", weights=ServiceWeights(passing=1, warning=1))
INSTANCES = tuple(
    ProxiedInstance(id=name, alloc_id=name, address="10.0.0.1", port=port, canary=name == "new")
    for name, port in (("old", 80), ("new", 81))
)
MIDDLEWARE = {
    "basic_auth": blocks.BasicAuth(users=["a:$6$salt$" + "a" * 86]),
    "cors": blocks.Cors(origins=["https://a.example"]),
    "error_page": [blocks.ErrorPage(status=[500], body="oops")],
    "forward_auth": blocks.ForwardAuth(service="auth"),
    "hsts": blocks.Hsts(),
    "maintenance": blocks.Maintenance(),
    "rate_limit": blocks.RateLimit(requests=1),
    "redirect": blocks.Redirect(regex="^/a", replacement="/b"),
    "rewrite": blocks.Rewrite(regex="^/a", replacement="/b"),
}
INGRESS_VALUES = {
    **dict.fromkeys(("timeout", "idle_timeout", "max_age", "period"), 7 * SECOND),
    **dict.fromkeys(("path", "add_prefix", "replacement"), "/other"),
    "allow": ["10.0.0.0/8"],
    "burst": 50,
    "exact_paths": ["/other"],
    "methods": ["PATCH"],
    "origins": ["https://b.example"],
    "protocol": "grpc",
    "status": [503],
    "strip_prefixes": ["/other"],
}


@converts(
    "job.group.service.ingress", Ingress(host_names=["a.example"], paths=["/a"]), **INGRESS_VALUES
)
def haproxy_configuration(block):
    route = msgspec.structs.replace(
        _from_block(Service(name="web"), block),
        namespace="default",
        instances=INSTANCES,
        auth_instances=(("auth", INSTANCES),),
    )
    site = Site(routes=[route], http=[("127.0.0.1", 80)], https=[("127.0.0.1", 443)])
    return configuration(site, IngressSettings(), Host(None, 100))


@converts("job.group.service.ingress.middleware", blocks.Middleware(), **INGRESS_VALUES)
def middleware_configuration(block):
    return haproxy_configuration(
        Ingress(host_names=["a.example", "www.a.example"], middleware=[block])
    )


for _name, _block in MIDDLEWARE.items():
    converts(
        "job.group.service.ingress.middleware",
        blocks.Middleware(**{_name: _block}),
        f"{_name}.",
        **INGRESS_VALUES,
    )(middleware_configuration)


@converts("job.group.service", SERVICE)
def registration(service):
    check = spec_of(Allocation(), "", service, ServiceCheck(), ENVIRONMENT, PLACE)
    return registration_of(Allocation(), "t", service, ENVIRONMENT, PLACE), check.task


@converts("job.group.service.check", ServiceCheck(type="grpc"), "grpc")
@converts(
    "job.group.service.check",
    ServiceCheck(type="http", path="/"),
    port="81",
    address_mode="host",
    protocol="https",
)
def consul_check(block):
    spec = spec_of(Allocation(), "", SERVICE, block, ENVIRONMENT, PLACE)
    check = mock.Mock(spec=["spec"])
    check.spec = msgspec.structs.replace(spec, id="")
    return service_definition(
        MirroredService(registration(SERVICE)[0], SERVICE, "t", [check], []), "node"
    )


@converts("job.group.service.proxy", ServiceProxy())
def proxied_service(block):
    return _proxied(StateStore(SCHEMA).snapshot(), "default", Service(proxy=block))


@converts("job.group.task.template", Template(dest_path="local/a"), perms="600")
def template_definition(block):
    subject = mock.Mock(task=Task(name="t", templates=[block]), paths=PATHS)
    return asyncio.run(definitions(subject, ENVIRONMENT, None, TemplateSettings()))


@converts("job.group", TaskGroup(), "stop_after max_client prevent_")
def disconnect_behavior(group):
    return disconnect_rules(group), stop_after_s(group)


@converts("job.depends_on", Dependency())
def dependency_target(block):
    return target_of(Job(), block)


@converts("job.multiregion.region", MultiregionRegion(name="east", count=1))
def job_in_region(region):
    raw = {"Multiregion": {"Regions": [msgspec.to_builtins(region)]}, "TaskGroups": [{"Count": 0}]}
    return regional_copy(raw, region.name) | {"Multiregion": None}


@converts(
    "host_volume",
    HostVolume(backup=BackupPolicy(schedule="0 3 * * *")),
    "backup",
    time_zone="Asia/Tokyo",
)
def next_backup(volume):
    return next_backup_ns(volume)


converts("csi_volume", CSIVolume(mount_options=CSIMountOptions()), "mount_options")(fs_type_of)


@converts("csi_volume", StoredVolume(), "clone_id context")
def controller_requests(volume):
    server = mock.Mock()
    server._core.snapshot().csi_volume_by_external_id = lambda _, name: StoredVolume(
        external_id=name
    )
    source = asyncio.run(volumes.CSIVolumes._content_source(server, volume, Credentials()))
    with mock.patch.object(volumes, "views"):
        return source, first_call(
            server._controllers,
            "call",
            lambda: volumes.CSIVolumes._validate(server, volume, Credentials()),
        )


@converts("host_volume", HostVolume(backup=BackupPolicy()), "backup.keep")
def backups_kept(volume):
    duty = mock.Mock()
    call = first_call(
        duty._router,
        "call",
        lambda: VolumeOperations._run_task(duty, volume, mock.Mock(), volume, ""),
    )
    return call.args[1].keep


@converts("job.spread", Spread())
def spread_rule(block):
    return vars(_SpreadRule(block, 1))


@converts("job.reschedule", ReschedulePolicy(delay=SECOND), delay_function="exponential")
def second_reschedule_delay(policy):
    return _delay(policy, [mock.Mock(reschedule_time=0)], 0)


@converts("job.update", UpdateStrategy(max_parallel=1), "stagger")
def next_batch_time(update):
    scheduler = mock.Mock(_now_ns=0)
    _NodePass._roll(scheduler, Job(update=update), [Allocation()] * 2)
    return scheduler._follow_up.call_args.args[-1]


@converts("job.group.network", NetworkResource(mode="cni/a", dns=DNSConfig(), cni=CNIConfig()))
@mock.patch("nomadpy.agent.network.hook.chains.load", mock.Mock(return_value={"a": {}}))
def network_setup(block):
    alloc = Allocation(id="a", job=Job(task_groups=[TaskGroup()]))
    network = NetworkHook(NetworkSettings(), mock.MagicMock(), Node, region="global")
    return (
        network._hostname(alloc, block),
        names.resolv_conf(block.dns, "", "", ""),
        network._record(alloc, block, None),
    )


@converts("job.group.task.action", Action(name="a"))
def action_command(block):
    setup = mock.Mock(
        task=Task(actions=[block]), environment=mock.AsyncMock(return_value=ENVIRONMENT)
    )
    return asyncio.run(TaskRunner.action(mock.Mock(_setup=setup), "a"))


@converts("job.group.task.identity", WorkloadIdentity(change_mode="signal"), "change_signal")
def signals_at_renewal(block):
    subject, credentials = mock.Mock(task=Task()), mock.AsyncMock()
    asyncio.run(
        IdentityHook.run(mock.Mock(_credentials=credentials), subject, mock.Mock(saved=b""))
    )
    credentials.keep.call_args.args[2]([block])
    return subject.signal.call_args_list


@converts("job.group.task.artifact", TaskArtifact(), "insecure")
def download_options(block):
    origin = mock.Mock(kind="http", options={})
    return first_call(
        fetch.http_download,
        "download",
        lambda: fetch.Fetcher._load(mock.Mock(), origin, block, mock.Mock(), None),
    ).kwargs


@converts("job.group.task.artifact", TaskArtifact(), "chown")
def artifact_owner(block):
    fetcher, subject = (
        mock.Mock(),
        mock.Mock(task=Task(artifacts=[block]), paths=PATHS, alloc_network=None),
    )
    subject.environment = mock.AsyncMock(return_value=ENVIRONMENT)
    with mock.patch.multiple(hook, owner_of=lambda _: (5, 5), _create_staging_dir=mock.DEFAULT):
        return first_call(
            fetcher, "fetch", lambda: hook.ArtifactHook(fetcher).prepare(subject, None)
        ).args[-1]


@converts("job.group.task.csi_plugin", TaskCSIPluginConfig(type="node"), health_timeout=SECOND)
def plugin_mounts_and_probes(block):
    subject = mock.Mock(task=Task(csi_plugin_config=block), alloc=Allocation())
    csi = mock.Mock(root_of=lambda _: "/root", socket_directory=lambda *_: "/socket")
    csi.plugins.probe = mock.AsyncMock()
    plugin_hook = mock.Mock(_csi=csi, _clock=mock.Mock(monotonic=itertools.count().__next__))
    plugin_hook._plugin = lambda *args: CSIPluginHook._plugin(plugin_hook, *args)
    with mock.patch("asyncio.sleep"):
        asyncio.run(CSIPluginHook.run(plugin_hook, subject, mock.Mock()))
    return asyncio.run(
        CSIPluginHook.restore(plugin_hook, subject, mock.Mock())
    ), csi.plugins.probe.call_count


@converts("job.periodic", PeriodicConfig(enabled=True, spec="0 3 * * *"), time_zone="Asia/Tokyo")
def first_launch(block):
    return launch_after(Job(periodic=block), 0)
