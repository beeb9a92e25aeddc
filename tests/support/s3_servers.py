"""Local S3 servers: moto, and MinIO, which also checks signatures and digests."""

import contextlib
import os
import socket
import subprocess
import sys
import tempfile
import uuid
from pathlib import Path

import botocore.exceptions
import botocore.session

from nomadpy.agent.backups.storage_check import send_checks
from nomadpy.backups.signed_requests import sign
from nomadpy.config.addresses import join_host_port
from nomadpy.demo.client import until
from nomadpy.models.cluster.backup_calls import StorageCheck
from tests.support.partners import partner

ACCESS_KEY = "AKIATESTBACKUPSEXAMP"
SECRET_KEY = "test-secret-that-must-never-be-shown"


class S3Server:
    def __init__(self, port, host="127.0.0.1", ca_file=None, region=""):
        self.endpoint = f"http{'s' if ca_file else ''}://{join_host_port(host, port)}"
        self.environment = {
            "AWS_ENDPOINT_URL": self.endpoint,
            "AWS_ACCESS_KEY_ID": ACCESS_KEY,
            "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
        } | ({"AWS_CA_BUNDLE": ca_file} if ca_file else {})
        self.client = botocore.session.Session().create_client(
            "s3",
            region_name=region or "us-east-1",
            verify=ca_file,
            endpoint_url=self.endpoint,
            aws_access_key_id=ACCESS_KEY,
            aws_secret_access_key=SECRET_KEY,
        )

    def is_initialized(self):
        """MinIO accepts connections before it serves requests."""
        try:
            self.client.list_buckets()
        except botocore.exceptions.ClientError as error:
            if error.response["Error"]["Code"] != "XMinioServerNotInitialized":
                raise
            return False
        return True

    def new_bucket(self, **options):
        name = f"test-{uuid.uuid4().hex[:12]}"
        self.client.create_bucket(Bucket=name, **options)
        return name

    def volume_backups_command(self):
        """Create a bucket, and return the CLI arguments that send a cluster's volume backups there."""
        settings = [
            f"repository=s3:{self.endpoint}/{self.new_bucket()}",
            "password=example-password",
        ]
        credentials = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
        settings += [f"environment.{name}={self.environment[name]}" for name in credentials]
        return "cluster set " + " ".join(f"volume_backups.{pair}" for pair in settings)

    def access_key(self, action, name):
        """Have MinIO "add" or "rm" an access key, and return its variables. Run `minio_client` while there is a network."""
        alias = self.endpoint.replace("//", f"//{ACCESS_KEY}:{SECRET_KEY}@")
        secret = f"secret-of-{name}"
        words = (
            [ACCESS_KEY, f"--access-key={name}", f"--secret-key={secret}"]
            if action == "add"
            else [name]
        )
        with tempfile.TemporaryDirectory() as home:
            variables = {"HOME": home, "MC_HOST_s3": alias, "MC_UPDATE": "off"}
            if ca_file := self.environment.get("AWS_CA_BUNDLE"):
                variables["SSL_CERT_FILE"] = ca_file
            command = [minio_client(), "admin", "user", "svcacct", action, "s3", *words]
            subprocess.run(command, env=os.environ | variables, check=True, capture_output=True)
        return {"AWS_ACCESS_KEY_ID": name, "AWS_SECRET_ACCESS_KEY": secret}

    def keys(self, bucket):
        pages = self.client.get_paginator("list_objects_v2").paginate(Bucket=bucket)
        return sorted(entry["Key"] for page in pages for entry in page.get("Contents", []))

    def get(self, bucket, key):
        return self.client.get_object(Bucket=bucket, Key=key)["Body"].read()

    def put(self, bucket, key, data=b""):
        self.client.put_object(Bucket=bucket, Key=key, Body=data)


async def check_upstream(storage):
    """Send a signed request as a node does. Raises StorageError."""
    signed = [sign(storage, "DELETE", "checks/a")]
    await send_checks(StorageCheck(id="a", storage=storage, signed=signed))


def volume_password(password, path):
    """Derive the password of a volume's repository with the command in the backup reference."""
    command = ["openssl", "sha256", "-r", "-hmac", password]
    return subprocess.check_output(command, input=path, text=True).split()[0]


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def minio_client():
    return partner("mc", "minio-client", from_path=False)


def _minio():
    return partner("minio", "minio-server")


@contextlib.contextmanager
def s3_server(kind="moto", host="127.0.0.1", *, tls=False, port=0, region=""):
    """tls and region: for MinIO only."""
    port = port or free_port()
    with tempfile.TemporaryDirectory(prefix="nomadpy-s3-") as home:
        command = [sys.executable, "-m", "moto.server", "-H", host, "-p", str(port)]
        if kind == "minio":
            command = [_minio(), "server", "--address", join_host_port(host, port), f"{home}/data"]
        ca_file = f"{home}/public.crt" if tls else None
        if tls:
            request = f"req -x509 -newkey rsa:2048 -nodes -subj /CN={host} -addext subjectAltName=IP:{host}"
            files = ["-keyout", f"{home}/private.key", "-out", ca_file]
            subprocess.run(["openssl", *request.split(), *files], check=True, capture_output=True)
            command += ["--certs-dir", home]
        environment = os.environ | {
            "HOME": home,
            "AWS_EC2_METADATA_DISABLED": "true",
            "MINIO_ROOT_USER": ACCESS_KEY,
            "MINIO_ROOT_PASSWORD": SECRET_KEY,
            "MINIO_UPDATE": "off",
            "MINIO_BROWSER": "off",
            "MINIO_SITE_REGION": region,
        }
        log = Path(home, "log")
        with log.open("wb") as output:
            process = subprocess.Popen(command, env=environment, stdout=output, stderr=output)

        def is_listening():
            assert process.poll() is None, log.read_text()
            with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
                return probe.connect_ex((host, port)) == 0

        try:
            until(is_listening, seconds=120, what=f"{kind} to listen")
            server = S3Server(port, host, ca_file, region)
            server.process = process
            until(server.is_initialized, seconds=120, what=f"{kind} to initialize")
            yield server
        finally:
            process.kill()
            process.wait()
