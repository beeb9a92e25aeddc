"""Find the host's Java runtime, and describe it from its `release` file without starting a JVM. Everything here blocks."""

import os
import re
import shutil
from pathlib import Path

from nomadpy.agent.drivers.base import DriverError
from nomadpy.runtime.files.presence import exists

_MAX_RELEASE_BYTES = 65536
_ENTRY = re.compile(r'^(\w+)="(.*)"\r?$', re.MULTILINE)


def find_java() -> str:
    """Return the real path of `java` on the agent's PATH. Raises DriverError."""
    path = shutil.which("java")
    if path is None:
        raise DriverError("java is not on the agent's PATH")
    return os.path.realpath(path)


def attributes() -> dict[str, str]:
    """Return the node attributes, worded as in the output of `java -version`. Raises DriverError."""
    java = Path(find_java())
    home = java.parent.parent
    # Java 8 has its launcher in jre/bin.
    release = _release(home) or _release(home.parent)
    version = release.get("JAVA_VERSION")
    if not version:
        raise DriverError(
            f"{java} is not in a Java installation with a `release` file: put the bin directory of"
            " a JDK or JRE first on the agent's PATH"
        )
    build = release.get("JAVA_RUNTIME_VERSION", version)
    vendor = release.get("IMPLEMENTOR_VERSION", "")
    suffix = f"{vendor} (build {build}".lstrip()
    if release.get("BUILD_TYPE") == "commercial":
        runtime, vm = "Java(TM) SE Runtime Environment", "Java HotSpot(TM) 64-Bit Server VM"
    elif release.get("JVM_VARIANT", "").lower() == "openj9":
        runtime, vm = "OpenJDK Runtime Environment", "Eclipse OpenJ9 VM"
    else:
        runtime, vm = "OpenJDK Runtime Environment", "OpenJDK 64-Bit Server VM"
    sharing = ", sharing" if exists(home / "lib/server/classes.jsa") else ""
    return {
        "driver.java.version": version,
        "driver.java.runtime": f"{runtime} {suffix})",
        "driver.java.vm": f"{vm} {suffix}, mixed mode{sharing})",
    }


def _release(home: Path) -> dict[str, str]:
    try:
        with open(home / "release", encoding="utf-8-sig", errors="replace") as file:
            return dict(_ENTRY.findall(file.read(_MAX_RELEASE_BYTES)))
    except OSError:
        return {}
