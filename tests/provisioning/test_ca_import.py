"""`cluster import-ca` reads files as people save them."""

from unittest import mock

import pytest

from nomadpy.api_client.client import Settings
from nomadpy.pki.certificate_authority import create_ca
from nomadpy.provisioning import ca_import

NOW_NS = 1_800_000_000 * 10**9


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_combined_file_keeps_its_key_private_and_only_the_imported_ca_is_trusted(
    tmp_path, encoding
):
    certificate, key = create_ca(now_ns=NOW_NS)
    other, _ = create_ca(now_ns=NOW_NS)
    path = tmp_path / "ca.pem"
    path.write_text((certificate + key + other).decode(), encoding, newline="\r\n")
    with mock.patch.object(ca_import, "Client") as client:
        ca_import.import_ca(Settings("https://127.0.0.1:4646", "", "", "", ""), path, path)
    (settings,) = client.call_args.args
    assert (settings.ca_cert, settings.ca_pem) == ("", certificate.decode())
    assert client().put.call_args.args[1]["Certificate"] == (certificate + other).decode()
