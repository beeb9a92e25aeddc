"""A third-party driver keeps its own options after a driver with the same name becomes built in."""

import os
import subprocess
import sys

JOB = """
job "vm" {
  task "vm" {
    driver = "qemu"
    config {
      disk = "local/disk.img"
    }
  }
}
"""


def test_the_cli_accepts_the_options_of_a_package_that_replaces_a_driver(tmp_path):
    def parse():
        return subprocess.run(
            [sys.executable, "-m", "nomadpy", "job", "run", "-output", "-"],
            input=JOB,
            env=os.environ | {"PYTHONPATH": str(tmp_path)},
            capture_output=True,
            text=True,
        )

    assert "unknown key 'disk' for driver qemu" in parse().stderr

    package = tmp_path / "own_qemu-1.0.dist-info"
    package.mkdir()
    (package / "METADATA").write_text("Metadata-Version: 2.1\nName: own-qemu\nVersion: 1.0\n")
    (package / "entry_points.txt").write_text("[nomadpy.drivers]\nqemu = own_qemu:Driver\n")
    done = parse()
    assert done.returncode == 0, done.stderr
    assert "local/disk.img" in done.stdout
