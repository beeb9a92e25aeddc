"""Operator files saved by Windows editors and spreadsheets."""

import base64
import json
from collections.abc import Callable
from pathlib import Path

import pytest

from nomadpy.agent.artifact import checksum
from nomadpy.agent.drivers.docker.image.auth import registry_header
from nomadpy.agent.drivers.docker.policy import AuthPolicy
from nomadpy.agent.network import chains
from nomadpy.agent.template import environment_file
from nomadpy.faults.schedule import parse_schedule
from nomadpy.pki.keyring import load_key_file
from nomadpy.raft.recovery import _parse
from nomadpy.runtime.errors import ConfigError
from nomadpy.server.access.access_control.tokens import RESET_FILE, _reset_index
from nomadpy.simulator.nodes import shapes

Save = Callable[[str, str], Path]
HEADER = "cpu_milli,memory_mib,gpu,model\n"


@pytest.fixture(params=["utf-8-sig", "utf-16"])
def save(request: pytest.FixtureRequest, tmp_path: Path) -> Save:
    def write(name: str, text: str) -> Path:
        file = tmp_path / name
        file.parent.mkdir(exist_ok=True)
        file.write_text(text + "\n", encoding=request.param, newline="\r\n")
        file.chmod(0o600)
        return file

    return write


def test_a_server_reads_its_key_its_peers_and_the_reset_index(save: Save, tmp_path: Path) -> None:
    assert load_key_file(save("root.key", base64.b64encode(b"k" * 32).decode())) == b"k" * 32
    peers = save("peers.json", '[{"id": "a", "address": "host:1"}]')
    assert _parse("peers.json", peers.read_bytes())[0].address == "host:1"
    save(RESET_FILE, "12")
    assert _reset_index(str(tmp_path)) == 12


def test_a_client_reads_networks_checksums_and_registry_credentials(save: Save) -> None:
    network = save("lab.conf", '{"name": "lab", "type": "bridge"}')
    assert list(chains.load(str(network.parent))) == ["lab"]
    sums = checksum.list_text(save("sums", f"{'a' * 64}  site.zip").read_bytes())
    assert checksum.from_list(sums, "site.zip") == checksum.parse("a" * 64)
    config = save("config.json", '{"auths": {"registry.test": {"auth": "YW5uOnB3"}}}')
    header = registry_header("registry.test/web", None, AuthPolicy(config=str(config)))
    assert json.loads(base64.urlsafe_b64decode(header))["username"] == "ann"


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_variables_and_schedules_accept_a_bom_and_any_line_endings(end: str) -> None:
    assert environment_file.parse(f"\ufeffA=1{end}B=2{end}") == {"A": "1", "B": "2"}
    assert parse_schedule(f"\ufeffa@1s{end}b@2s{end}", "ab") == parse_schedule("a@1s, b@2s", "ab")


@pytest.mark.parametrize(
    "text",
    [
        "sep=;\nCPU Milli;Memory MiB;GPU;Model\n64000,0;512;2;P100\n;;;",
        "Our nodes\n\nmodel\tgpu\tcpu_milli\tmemory_mib\nP100\t2\t64000.00\t512\n  ",
        'cpu_milli, memory_mib, gpu, model\n64000, 512, \uff12, "P100",',
    ],
)
def test_a_trace_from_a_spreadsheet_is_read_like_a_clean_one(text: str, save: Save) -> None:
    clean = shapes(f"openb:{save('clean.csv', HEADER + '64000,512,2,P100')}", None)
    assert shapes(f"openb:{save('nodes.csv', text)}", None) == clean
    assert [(row.gpus, row.gpu_model) for row in clean] == [(2, "P100")]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (HEADER + "64.000,512,2,P100", "line 2: cpu_milli is '64.000'"),
        (HEADER + "64,000,512,2,P100", "line 2 has more cells"),
        (HEADER + "\n64000", "line 3: memory_mib is ''"),
        (HEADER, "no rows"),
        ("cpu,memory", "no header with the columns cpu_milli"),
    ],
)
def test_an_unclear_trace_is_rejected_with_the_cause(text: str, message: str, save: Save) -> None:
    with pytest.raises(ConfigError, match=message):
        shapes(f"openb:{save('nodes.csv', text)}", None)
