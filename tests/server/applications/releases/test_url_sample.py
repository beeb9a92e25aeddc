"""A release checks only some of a large stack's URLs, and that sample must not hide a broken service."""

import contextlib

import pytest

from nomadpy.server.applications.releases.node_queries import NodeQueries
from tests.support.server.release_world import OVERLAPS, service, stack
from tests.support.server.routed_jobs import register_instances


def site(name, version, hosts=1):
    spec = service(name, version, volume="a" if name == "shop" else "", **OVERLAPS)
    host_names = [f"{name}-{number}.example.test" for number in range(hosts)]
    spec["TaskGroups"][0] |= {
        "Networks": [{"DynamicPorts": [{"Label": "main"}]}],
        "Services": [
            {
                "Name": name,
                "Provider": "nomad",
                "PortLabel": "main",
                "Ingress": {"HostNames": host_names},
            }
        ],
    }
    spec["TaskGroups"][0]["Tasks"][0]["Resources"] = {"CPU": 10, "MemoryMB": 16}
    return spec


@contextlib.asynccontextmanager
async def deployed(monkeypatch, *others):
    """A stack with version 1 of the service "shop". Its version 2 returns errors, and everything else works."""
    async with stack() as app:

        async def statuses(_, urls, *_retired):
            is_broken = ("shop", 2) in app.running()
            return {url: [500 if is_broken and "//shop" in url else 200] * 3 for url in urls}

        monkeypatch.setattr(NodeQueries, "statuses", statuses)
        await app.up(*others, site("shop", 1))
        await register_instances(app.world, app.node, service="")
        yield app


@pytest.mark.parametrize(("before", "after"), [(1, 1), (25, 25), (1, 25), (200, 200)])
async def test_one_services_host_names_do_not_hide_another_service(monkeypatch, before, after):
    async with deployed(monkeypatch, site("blog", 1, hosts=before)) as app:
        release = await app.up(site("blog", 1, hosts=after), site("shop", 2))
        assert release.status == "failed"
        assert "shop-0.example.test" in release.failure.reason
        assert len(release.checked_urls) == min(before + 1, 20)


@pytest.mark.parametrize(("others", "checked"), [(30, 31), (105, 100)])
async def test_a_changed_service_is_checked_among_many(monkeypatch, others, checked):
    blogs = [site(f"blog{number}", 1) for number in range(others)]
    async with deployed(monkeypatch, *blogs) as app:
        release = await app.up(*blogs, site("shop", 2))
        assert (release.status, len(release.checked_urls)) == ("failed", checked)
