"""The current Docker, HAProxy and Podman, from Debian unstable."""

import os
import re
import subprocess
import sys

import pytest

from tests.support.debian_sid import current_docker, current_programs
from tests.support.partners import debian_program, partner
from tests.support.selection import TESTS

__all__ = ["current_docker", "current_programs"]

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

# A private copy of /dev, and shared mounts as on a systemd host.
PRIVATE_DEVICES = """
mount -t tmpfs tmpfs /run
mkdir /run/dev
mount -t tmpfs tmpfs /run/dev
cp -ax /dev/. /run/dev
mount --rbind /dev/pts /run/dev/pts
mount --rbind /run/dev /dev
mount --make-rshared /
exec "$@"
"""


def check_version(program, oldest):
    output = subprocess.check_output([program, "-v"], text=True)
    assert tuple(map(int, re.search(r"(\d+)\.(\d+)", output).groups())) >= oldest, output


def run_tests(*arguments, wrapper=(), **env):
    command = [
        *wrapper,
        sys.executable,
        "-m",
        "pytest",
        "--tb=short",
        "-m",
        "real_time",
        *arguments,
    ]
    inherited = {k: v for k, v in os.environ.items() if not k.startswith("PYTEST_")}
    env = inherited | {"NOMADPY_LONG": "1"} | env
    assert subprocess.run(command, cwd=TESTS.parent, env=env).returncode == 0


def test_the_docker_driver_passes_its_tests_on_docker_28(current_docker):
    check_version("dockerd", (28, 0))
    run_tests("tests/agent/drivers/docker", DOCKER_HOST=current_docker.endpoint)


def test_stdout_is_exact_on_docker_28(current_docker):
    run_tests("tests/e2e/test_run_files.py", "-k", "stdout", DOCKER_HOST=current_docker.endpoint)


def test_stack_data_is_uploaded_and_seeded_on_docker_28(current_programs):
    run_tests("tests/e2e/test_stack_data.py", "-k", "an_update_and_its_rollback or registry")


@pytest.mark.parametrize("containerd", ["true", "false"])
def test_images_are_built_with_buildx_and_uploaded_from_either_image_store(
    current_programs, containerd
):
    # The nested run cannot leave this network namespace to download it.
    debian_program("openssh-server", "sshd", "usr/sbin")
    flags = f"--feature=containerd-snapshotter={containerd}"
    run_tests(
        "tests/e2e/test_stack_images.py",
        "tests/e2e/test_image_pins.py",
        "tests/e2e/test_private_images.py",
        "tests/e2e/buildx_checks.py",
        NOMADPY_TEST_DOCKERD_FLAGS=flags,
    )


def test_csi_plugins_work_in_privileged_containers(current_programs):
    wrapper = ["unshare", "--mount", "sh", "-ec", PRIVATE_DEVICES, "sh"]
    run_tests("tests/e2e/csi_container_checks.py", wrapper=wrapper)


def test_the_ingress_passes_its_tests_on_haproxy_3_2(current_programs):
    check_version("haproxy", (3, 2))
    partner("traefik", "traefik=3")  # The nested run cannot download it.
    run_tests("tests/agent/ingress")


def test_the_podman_driver_passes_its_tests_on_podman_5(current_programs):
    check_version("podman", (5, 0))
    run_tests("tests/agent/drivers/runtimes", "-k", "podman or rootless")
