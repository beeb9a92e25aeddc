"""Pending reboots, ineligible nodes, and the settings that hosts share."""

import pytest

from nomadpy.config.cluster_defaults import inherited_settings, render
from nomadpy.config.load import load
from nomadpy.doctor.cluster import check_nodes
from nomadpy.doctor.reboots import reboot_reason
from nomadpy.doctor.shared_settings import shared_settings
from nomadpy.models.cluster.alerts import HostReport
from nomadpy.server.alerts.host_endpoints import differences
from nomadpy.server.kernel.problems import HostState

FIRST = """
client { options { "ingress.floating_ip" = "10.0.0.100" } }
server {
  ingress_tags = ["traefik"]
  health_webhook { url = "https://hooks.example/hunter2" }
}
"""


@pytest.mark.parametrize(
    ("running", "file", "expected"),
    [
        ("6.1.0-9-amd64", "boot/vmlinuz-6.1.0-10-amd64", True),
        ("6.12.38+deb13-amd64", "boot/vmlinuz-6.12.41+deb13-amd64", True),
        ("6.12.115+deb13-cloud-amd64", "boot/vmlinuz-6.12.115+deb13.1-cloud-amd64", True),
        ("6.12.115+deb13.1-cloud-amd64", "boot/vmlinuz-6.12.115+deb13-cloud-amd64", False),
        ("6.12.74+deb13-arm64", "boot/vmlinuz-6.12.74+deb13+1-arm64", True),
        ("6.1.0-40-amd64", "boot/vmlinuz-6.12.41+deb13-amd64", True),
        ("6.8.0-45-generic", "run/reboot-required", True),
        ("6.1.0-10-amd64", "boot/vmlinuz-6.1.0-9-amd64", False),
        ("6.1.0-9-cloud-amd64", "boot/vmlinuz-6.1.0-10-amd64", False),
    ],
)
def test_a_newer_kernel_of_the_same_flavor_or_the_marker_needs_a_reboot(
    tmp_path, running, file, expected
):
    (tmp_path / file).parent.mkdir()
    (tmp_path / file).touch()
    assert bool(reboot_reason(tmp_path, running)) == expected


@pytest.mark.parametrize(("is_draining", "status"), [(False, "warn"), (True, "ok")])
def test_a_node_that_was_left_ineligible_is_reported(is_draining, status):
    node = {"ID": "a" * 36, "Name": "h1", "Status": "ready", "SchedulingEligibility": "ineligible"}
    assert [finding.status for finding in check_nodes([node | {"Drain": is_draining}])] == [status]


def test_a_shared_setting_is_inherited_or_its_difference_is_reported(tmp_path):
    def configure(name, text, *, server=True):
        (file := tmp_path / f"{name}.hcl").write_text(text)
        return load(
            [str(file)], {"server": server, "client": True, "data_dir": str(tmp_path / name)}
        )

    first = configure("first", FIRST)
    configs = {
        "first": first,
        "joined": configure("joined", render(inherited_settings(first))),
        "manual": configure("manual", "", server=False),
        "remote": configure("remote", 'datacenter = "dc2"', server=False),
    }
    hosts = {
        name: HostState(HostReport(time=0, settings=shared_settings(c)), 0)
        for name, c in configs.items()
    }
    assert {difference.setting: difference.groups for difference in differences(hosts)} == {
        "client.options.ingress.floating_ip": [["first", "joined"], ["manual"]],
        "server.health_webhook.url": [["first"], ["joined"]],
    }
    assert "hunter2" not in repr(hosts)
