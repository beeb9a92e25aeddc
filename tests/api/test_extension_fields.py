"""An update from a client that does not know our extension fields keeps them, and our own clients can remove them."""

import asyncio
from types import SimpleNamespace

import msgspec
import pytest

from nomadpy.api_client.client import Client, Settings
from nomadpy.migration import kinds
from nomadpy.models import calls
from nomadpy.models.access.namespace import ClaimRules, Namespace
from nomadpy.models.nodes.volume_backup import RESTIC_ATTRIBUTE, BackupPolicy
from nomadpy.models.quotas.quota import QuotaSpec
from nomadpy.rpc.methods import host_volumes, jobs, namespaces, quotas
from tests.server.storage.host_volumes.test_host_volumes import (
    MKDIR,
    create,
    volume_node,
    volume_request,
)
from tests.support.api.serving import FakeCaller, json_answer, serving
from tests.support.server.server_world import job, running

GO = {"User-Agent": "Go-http-client/1.1"}
NAMESPACE = ("port_configuration", "host_name_configuration", "shared_with")
QUOTA = ("allocations", "external_services", "host_names", "csi_volumes_mb")
LIMITS = {"Allocations": 2, "ExternalServices": 3, "HostNames": 4, "Storage": {"CSIVolumesMB": 5}}


def quota(limits):
    return {"Name": "q", "Limits": [{"Region": "global", "RegionLimit": limits}]}


def caller():
    names = ("Namespace.Upsert", quotas.UPSERT.name, host_volumes.CREATE.name)
    return FakeCaller(**dict.fromkeys(names, json_answer({}, index=1)))


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("path", "document", "kept"),
    [
        ("/v1/namespace", {"Name": "a", "Meta": {"SharedWith": ""}}, NAMESPACE),
        (
            "/v1/namespace",
            {"Name": "a", "sharedwith": [], "PortConfiguration": None},
            NAMESPACE[1:2],
        ),
        ("/v1/quota", quota({"CPU": 1, "Storage": None}), QUOTA),
        ("/v1/quota", quota({"Allocations": 0, "Storage": {"CSIVolumesMB": 0}}), QUOTA[1:3]),
        ("/v1/volume/host/create", {"Volume": {"Name": "v"}}, ("backup",)),
        ("/v1/volume/host/create", {"Volume": {"Name": "v", "Backup": None}}, ()),
    ],
)
async def test_only_go_clients_keep_the_fields_that_they_omit(path, document, kept):
    async with serving(caller()) as api:
        assert (await api.request("PUT", path, json=document, headers=GO))[0] == 200
        assert api.caller.last.keep == kept
        await api.request("PUT", path, json=document, headers={"User-Agent": "curl/8.14.1"})
        assert api.caller.last.keep == ()
        client = Client(Settings(address=f"http://{api.server.addresses[0]}"))
        await asyncio.to_thread(client.put, path, document)
        client.close()
        assert api.caller.last.keep == ()


@pytest.mark.real_time
async def test_a_migration_keeps_what_the_source_cannot_have():
    async with serving(caller()) as api:
        target = Client(Settings(address=f"http://{api.server.addresses[0]}"))
        setting = SimpleNamespace(target=target)
        for kind, wanted, kept in (
            (kinds.Namespaces, {"Name": "q"}, NAMESPACE),
            (kinds.Quotas, quota({"CPU": 1}), QUOTA),
            (kinds.HostVolumes, {"PluginID": "mkdir"}, ("backup",)),
        ):
            await asyncio.to_thread(kind(setting).write, kinds.Item("", "q", {}, wanted))
            assert api.caller.last.keep == kept
        target.close()


async def test_a_namespace_keeps_its_rules_until_they_are_removed():
    rules = ClaimRules(allowed=["443"])
    fields = dict(zip(NAMESPACE, (rules, rules, ["b"]), strict=True))
    async with running() as world:
        for sent, keep, expected in (
            (fields, (), [rules, rules, ["b"]]),
            ({}, NAMESPACE, [rules, rules, ["b"]]),
            ({}, NAMESPACE[:1], [rules, None, None]),
            ({}, (), [None, None, None]),
        ):
            write = calls.NamespaceWrite(namespace=Namespace(name="a", **sent), keep=keep)
            await world.call(namespaces.UPSERT, write)
            assert [getattr(world.state.namespace("a"), name) for name in NAMESPACE] == expected


async def test_a_quota_keeps_its_extension_limits_until_they_are_removed():
    async with running() as world:

        async def apply(limits, keep=()):
            spec = msgspec.convert(quota(limits), QuotaSpec)
            await world.call(quotas.UPSERT, calls.QuotaWrite(quota=spec, keep=keep))
            return world.state.quota("q").limits[0].region_limit

        before = await apply(LIMITS)
        assert await apply({"CPU": 9}, QUOTA) == msgspec.structs.replace(before, cpu=9)
        after = await apply({"CPU": 9})
        assert (after.allocations, after.host_names, after.storage) == (None, 0, None)


async def test_a_volume_keeps_its_backup_schedule_until_it_is_removed():
    policy = BackupPolicy(schedule="@daily", keep=3)
    attributes = {**MKDIR, RESTIC_ATTRIBUTE: "1"}
    async with running() as world, volume_node(world, attributes=attributes):
        volume = await create(world, volume_request(backup=policy))
        for keep, expected in ((("backup",), policy), ((), None)):
            write = calls.HostVolumeWrite(volume=volume_request(id=volume.id), keep=keep)
            await world.call(host_volumes.CREATE, write)
            assert world.state.host_volume("default", volume.id).backup == expected


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("method", "path"), [(jobs.REGISTER, "/v1/jobs"), (jobs.PLAN, "/v1/job/web/plan")]
)
async def test_only_a_go_clients_job_keeps_its_extensions(method, path):
    async with serving(FakeCaller(**{method.name: json_answer({}, index=1)})) as api:
        for headers, is_kept in ((GO, True), ({"User-Agent": "curl/8.14.1"}, False)):
            await api.request("PUT", path, json={"Job": job()}, headers=headers)
            assert api.caller.last.keep_extensions == is_kept


@pytest.mark.parametrize(
    ("is_copy", "is_go", "is_kept"),
    [(True, True, True), (True, False, False), (False, True, False)],
)
async def test_a_job_that_a_go_client_writes_back_keeps_its_extensions(is_copy, is_go, is_kept):
    def spec(**service):
        plain = job()
        plain["TaskGroups"][0] |= {
            "Networks": [{"DynamicPorts": [{"Label": "http"}]}],
            "Services": [{"Name": "web", "Provider": "nomad", "PortLabel": "http", **service}],
        }
        return plain

    async with running() as world:
        extended = spec(Ingress={"HostNames": ["web.example"]}) | {"DependsOn": [{"Job": "db"}]}
        await world.call(jobs.REGISTER, calls.JobWrite(job=extended))
        index = world.state.job("default", "web").job_modify_index
        written = spec() | {"JobModifyIndex": index * is_copy, "Priority": 60}
        request = calls.JobWrite(job=written, keep_extensions=is_go, diff=True)
        plan = await world.call(jobs.PLAN, request)
        assert (b"web.example" in bytes(plan.body)) != is_kept
        await world.call(jobs.REGISTER, request)
        stored = world.state.job("default", "web")
    assert stored.priority == 60
    assert bool(stored.depends_on) == is_kept
    assert bool(stored.task_groups[0].services[0].ingress) == is_kept
