import os

import pytest

from nomadpy.backups.encryption import generate_key
from tests.support.s3_servers import free_port, s3_server


@pytest.fixture(scope="session", params=["moto", pytest.param("minio", marks=pytest.mark.long)])
def s3(request):
    with s3_server(request.param) as server:
        yield server


@pytest.fixture(autouse=True)
def _no_ambient_aws_settings(monkeypatch, tmp_path):
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", f"http://127.0.0.1:{free_port()}")


@pytest.fixture
def key_file(tmp_path):
    path = tmp_path / "backup.key"
    path.touch(0o600)
    path.write_text(generate_key())
    return path
