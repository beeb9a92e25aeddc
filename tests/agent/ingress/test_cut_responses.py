"""A client sees an error when an instance closes its connection in the middle of a response."""

import grpc
import pytest
from aiohttp import web

from tests.support.agent.ingress_world import HOST, ingress_node, instance_at, output, route

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.needs_root]


async def export(request):
    response = web.StreamResponse()
    await response.prepare(request)
    await response.write(b"row\n")
    if request.path == "/cut":
        request.transport.close()
    return response


async def test_a_cut_response_fails_while_grpc_works_on_the_same_host(tmp_path):
    async def echo(message, _context):
        return message

    server = grpc.aio.server()
    methods = {"Echo": grpc.unary_unary_rpc_method_handler(echo)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("test.Shop", methods)])
    rpc = instance_at("rpc", server.add_insecure_port("127.0.0.1:0"))
    await server.start()
    async with ingress_node(tmp_path) as node:
        await node.serve(
            route("web", await node.server("one", export)),
            route("rpc", rpc, prefixes=(f"{HOST}/test.Shop/",), http2=True),
        )
        await node.certify(HOST)
        address = f"127.0.0.1:{node.https}"
        curl = ("curl", "-sk", "--http2", "--noproxy", "*", "--connect-to", f"::{address}")
        for path, is_complete in (("whole", True), ("cut", False)):
            url = f"https://{HOST}/{path}"
            _, exit_code = await output(*curl, "-w", "%{stderr}%{exitcode}", url)
            assert (exit_code == "0") == is_complete
        credentials = grpc.ssl_channel_credentials(node.ca_file.read_bytes())
        options = [("grpc.ssl_target_name_override", HOST), ("grpc.enable_http_proxy", 0)]
        async with grpc.aio.secure_channel(f"ipv4:{address}", credentials, options) as channel:
            assert await channel.unary_unary("/test.Shop/Echo")(b"order", timeout=30) == b"order"
    await server.stop(None)
