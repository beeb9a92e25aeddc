"""The smallest programs for the `java` and `qemu` drivers. Both print `up`, and `bye` when asked to shut down."""

import subprocess
from pathlib import Path

from nomadpy.agent.drivers.base import TaskConfig
from nomadpy.models.jobs.resources import (
    AllocatedCpuResources,
    AllocatedMemoryResources,
    AllocatedTaskResources,
)
from tests.support.agent.exec_tasks import make_task, open_to_all

SMALL_JVM = ["-Xmx32m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
_JAVA = """
public class Guest {
    public static void main(String[] args) throws Exception {
        if (args.length > 0) {
            System.out.println(System.getProperty("greeting") + " " + String.join(" ", args));
            System.exit(7);
        }
        Runtime.getRuntime().addShutdownHook(new Thread(() -> System.out.println("bye")));
        System.out.println("up");
        Thread.sleep(600_000);
    }
}
"""
_BOOT_SECTOR = bytes.fromhex(
    "fb"  # sti
    "ba0206 b80001 ef"  # Enable the power button in the ACPI register PM1_EN, at port 0x602.
    "baf803 b075ee b070ee b00aee"  # Write "up\n" to the serial port.
    "f4"  # wait: hlt, until the next timer tick
    "ba0006 ed f6c401"  # Test the power button's bit in PM1_STS.
    "74f6"  # jz wait
    "baf803 b062ee b079ee b065ee b00aee"  # Write "bye\n".
    "ba0406 b80020 ef"  # Power off through PM1_CNT.
    "ebfe"
)


def build_jar(directory: Path) -> Path:
    """With arguments, it prints the property `greeting` and them, and exits with 7."""
    (directory / "Guest.java").write_text(_JAVA)
    for command in ("javac Guest.java", "jar cfe guest.jar Guest Guest.class"):
        subprocess.run(command.split(), cwd=directory, check=True)
    (directory / "guest.jar").chmod(0o644)
    return directory / "guest.jar"


def write_disk(path: Path, *, handles_shutdown: bool = True) -> Path:
    """handles_shutdown: whether the guest reacts to the power button."""
    code = _BOOT_SECTOR if handles_shutdown else _BOOT_SECTOR.replace(b"\x74\xf6", b"\xeb\xf6")
    path.write_bytes((code.ljust(510, b"\0") + b"\x55\xaa").ljust(1 << 20, b"\0"))
    path.chmod(0o666)
    return path


def vm_task(root: Path, config: dict, *, memory_mb: int = 128, **changes) -> TaskConfig:
    """A `qemu` task on one reserved core."""
    resources = AllocatedTaskResources(
        cpu=AllocatedCpuResources(cpu_shares=1000, reserved_cores=[0]),
        memory=AllocatedMemoryResources(memory_mb=memory_mb),
    )
    config = {"image_path": "local/disk.img", **config}
    task = make_task(open_to_all(root), "", config=config, resources=resources, **changes)
    for directory in (Path(task.paths.task), Path(task.paths.task, "tmp")):
        directory.mkdir(exist_ok=True)
        directory.chmod(0o777)
    return task
