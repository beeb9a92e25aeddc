"""Log receivers on loopback. The OTLP one decodes with the official protobuf definitions."""

import asyncio
import contextlib

from aiohttp import web
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import (
    ExportLogsServiceRequest,
    ExportLogsServiceResponse,
)


def _attributes(pairs):
    return {pair.key: pair.value.string_value for pair in pairs}


class OtlpCollector:
    """Responds with `status`, and keeps (resource attributes, record) for the requests it accepts."""

    def __init__(self):
        self.endpoint = ""
        self.status = 200
        self.response = ExportLogsServiceResponse()
        self.responding = asyncio.Event()
        self.responding.set()
        self.headers = []
        self.records = []

    @property
    def bodies(self):
        return [record.body.string_value for _, record in self.records]

    def attributes(self, index):
        resource, record = self.records[index]
        return resource | _attributes(record.attributes)

    async def export(self, request):
        decoded = ExportLogsServiceRequest.FromString(await request.read())
        size = decoded.ByteSize()
        decoded.DiscardUnknownFields()
        assert decoded.ByteSize() == size, "a field number or wire type is wrong"
        self.headers.append(request.headers)
        await self.responding.wait()
        if self.status != 200:
            return web.Response(status=self.status, headers={"Location": "/v1/logs"})
        self.records += [
            (_attributes(resource.resource.attributes), record)
            for resource in decoded.resource_logs
            for scope in resource.scope_logs
            for record in scope.log_records
        ]
        body = self.response.SerializeToString()
        return web.Response(body=body, content_type="application/x-protobuf")


@contextlib.asynccontextmanager
async def otlp_collector(tls=None):
    collector = OtlpCollector()
    app = web.Application(client_max_size=4 << 20)
    app.router.add_post("/v1/logs", collector.export)
    runner = web.AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=tls).start()
        collector.endpoint = f"http{'s' if tls else ''}://127.0.0.1:{runner.addresses[0][1]}"
        yield collector
    finally:
        await runner.cleanup()


class SyslogCollector(asyncio.DatagramProtocol):
    """Keeps the messages of UDP datagrams, or of a stream with octet counting (RFC 6587, section 3.4.1)."""

    def __init__(self):
        self.address = ""
        self.messages = []
        self.writers = []

    def datagram_received(self, data, addr):
        self.messages.append(data.decode())

    async def serve(self, reader, writer):
        self.writers.append(writer)
        with contextlib.suppress(asyncio.IncompleteReadError, OSError), contextlib.closing(writer):
            while True:
                length = int(await reader.readuntil(b" "))
                self.messages.append((await reader.readexactly(length)).decode())

    @property
    def texts(self):
        return [message.rpartition('"] ')[2] for message in self.messages]


@contextlib.asynccontextmanager
async def syslog_collector(scheme, tls=None):
    collector = SyslogCollector()
    if scheme == "udp":
        loop = asyncio.get_running_loop()
        server, _ = await loop.create_datagram_endpoint(lambda: collector, ("127.0.0.1", 0))
        port = server.get_extra_info("sockname")[1]
    else:
        server = await asyncio.start_server(collector.serve, "127.0.0.1", 0, ssl=tls)
        port = server.sockets[0].getsockname()[1]
    collector.address = f"{scheme}://127.0.0.1:{port}"
    with contextlib.closing(server):
        yield collector
