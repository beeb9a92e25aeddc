"""A node answers ACME challenges before it has a certificate, and reports when it does."""

import asyncio
import socket
from urllib.parse import urlsplit

import pytest

from nomadpy.models.network.certificates import Bundles, ChallengeRequest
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
