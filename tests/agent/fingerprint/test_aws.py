"""EC2 attributes, from a local stand-in that follows the IMDSv2 documentation."""

import http.server
import threading

import pytest

from nomadpy.agent.fingerprint import aws
from nomadpy.agent.fingerprint.parts import FingerprintConfig

ITEMS = {"instance-id": "i-1", "placement/availability-zone": "eu-west-1a"}


class Metadata(http.server.BaseHTTPRequestHandler):
    def respond(self, status, text=""):
        self.server.requests += 1
        self.send_response(self.server.failure or status)
        self.end_headers()
        self.wfile.write(text.encode())

    def do_PUT(self):
        self.respond(200 if self.headers["X-aws-ec2-metadata-token-ttl-seconds"] else 400, "token")

    def do_GET(self):
        value = ITEMS.get(self.path.removeprefix("/latest/meta-data/"))
        if self.headers["X-aws-ec2-metadata-token"] != "token":
            self.respond(401)
        else:
            self.respond(200 if value else 404, value or "not found")


@pytest.fixture
def service(monkeypatch, tmp_path):
    with http.server.HTTPServer(("127.0.0.1", 0), Metadata) as server:
        server.requests, server.failure, server.vendor = 0, 0, tmp_path / "vendor"
        server.vendor.write_text("Amazon EC2\n")
        monkeypatch.setattr(aws, "METADATA_ADDRESS", f"127.0.0.1:{server.server_port}")
        monkeypatch.setattr(aws, "_IDENTITY_FILES", {server.vendor: "amazon ec2"})
        monkeypatch.delenv("AWS_EC2_METADATA_DISABLED", raising=False)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


def test_an_instance_has_its_attributes_and_keeps_them_when_the_service_fails(service):
    fingerprinter = aws.LastKnown()
    for service.failure in (0, 503):
        assert fingerprinter(FingerprintConfig(query_aws=True)).attributes == {
            "unique.platform.aws.instance-id": "i-1",
            "platform.aws.placement.availability-zone": "eu-west-1a",
        }
    with pytest.raises(OSError, match="503"):
        aws.LastKnown()(FingerprintConfig(query_aws=True))


def test_no_request_is_sent_from_other_hosts_or_when_turned_off(service):
    aws.fingerprint(FingerprintConfig(query_aws=False))
    service.vendor.write_text("QEMU\n")
    aws.fingerprint(FingerprintConfig(query_aws=True))
    assert service.requests == 0
