"""Change the owner of a task's secrets directory to the container's user.

The user may come from the image, and names are resolved with the image's /etc/passwd, not the host's.
"""

import asyncio
import io
import os
import re
import tarfile

from nomadpy.agent.drivers.docker.engine import DockerEngine, EngineError

_MAX_PASSWD_BYTES = 1 << 20
_ID = re.compile(r"[0-9]{1,10}")
_MAX_ID = (1 << 31) - 1


async def give_secrets(engine: DockerEngine, container: str, secrets: str) -> None:
    """Call this between create and start. Docker rejects an unknown user later. Raises DriverError, OSError."""
    if os.geteuid() == 0 and (uid := await user_id(engine, container)):
        await asyncio.to_thread(os.chown, secrets, uid, -1, follow_symlinks=False)


async def user_id(engine: DockerEngine, container: str) -> int:
    """Return the ID of a container's user, or 0 if it is unknown. Raises DriverError."""
    facts = await engine.inspect(container)
    user = str(facts["Config"].get("User") or "0").partition(":")[0]
    uid = user if _ID.fullmatch(user) else await _id_in_image(engine, container, user)
    return int(uid) if _ID.fullmatch(uid) and int(uid) <= _MAX_ID else 0


async def _id_in_image(engine: DockerEngine, container: str, name: str) -> str:
    try:
        packed = await engine.archive(container, "/etc/passwd", _MAX_PASSWD_BYTES)
        with tarfile.open(fileobj=io.BytesIO(packed), mode="r:") as archive:
            file = archive.extractfile("passwd")
            text = file.read().decode(errors="replace") if file else ""
    except EngineError, tarfile.TarError, KeyError:
        return ""
    entries = (line.split(":") for line in text.splitlines())
    return next((entry[2] for entry in entries if entry[0] == name and len(entry) > 2), "")
