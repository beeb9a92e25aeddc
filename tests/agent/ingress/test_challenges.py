"""A node answers ACME challenges before it has a certificate, and reports when it does."""

import asyncio
import contextlib
import socket
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from nomadpy.models.network.certificates import Bundles, ChallengeRequest
from nomadpy.models.network.ingress import EXCLUDED_ATTRIBUTE
from nomadpy.models.nodes.proxy import ProxiedService
from nomadpy.stacks.reporting.probes import probe_url
from tests.support.agent.ingress_world import HOST, ingress_node, route
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


async def test_a_node_is_ready_once_it_has_its_port_and_answers_over_http_and_tls(tmp_path):
    async with ingress_node(tmp_path) as node:

        async def status(field):
            request = ChallengeRequest(node_id="n", host_name=HOST, thumbprint="print")
            return getattr(await node.controller.challenge_status(None, request), field)

        with socket.create_server(("127.0.0.1", node.http)):
            await node.serve(route("web", await node.instance("one"), redirect=True))
            assert "already in use" in await until(lambda: status("problem"))
        await until(lambda: "unique.ingress.problems" not in node.attributes)
        assert not await status("is_ready")

        node.bundles.put_nowait(Bundles(mark="1", challenge_hosts=[HOST], thumbprint="print"))
        await until(lambda: status("is_ready"))

        async def answers(scheme):
            url = f"{scheme}://{HOST}/.well-known/acme-challenge/a"
            return (await node.get(url, "--insecure")).text == "a.print"

        await until(lambda: answers("http"))
        await until(lambda: answers("https"))
        assert not await node.responds(f"https://{HOST}/")
        url = urlsplit(f"https://{HOST}:{node.https}/")
        assert "no certificate" in (await asyncio.to_thread(probe_url, url, "127.0.0.1")).error
        await node.certify(HOST, challenge_hosts=[HOST], thumbprint="print")


async def test_an_excluded_node_deletes_its_keys_and_is_no_longer_listed(tmp_path):
    def files_with_keys():
        files = filter(Path.is_file, (tmp_path / "ingress").rglob("*"))
        with contextlib.suppress(FileNotFoundError):
            return [file.name for file in files if b"PRIVATE KEY" in file.read_bytes()]

    async with ingress_node(tmp_path) as node:
        # A service with host names keeps HAProxy running.
        named = ProxiedService(namespace="default", name="db", host_names=["db.example.org"])
        await node.serve(route("web", await node.instance("one")), services=[named])
        await node.certify(HOST)
        assert len(files_with_keys()) == 2
        node.controller.set_role([], is_drained=False, is_excluded=True)
        await node.serve(services=[named])
        await until(lambda: files_with_keys() == [])
        await until(lambda: node.attributes == {EXCLUDED_ATTRIBUTE: "true"})
        assert node.haproxy.is_configured
