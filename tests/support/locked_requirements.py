"""Export uv.lock to nomadpy/requirements.txt, which hosts install. `./run apidocs` runs this."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
FILE = ROOT / "nomadpy/requirements.txt"
_HEADER = (
    "# The dependencies that hosts install. `./run apidocs` generates this file from uv.lock.\n"
)


def exported():
    uv = shutil.which("uv", path=f"{Path(sys.executable).parent}:{os.environ['PATH']}")
    flags = "--frozen --offline --no-dev --extra tracing --group installer --no-emit-project --no-annotate --no-header"
    return _HEADER + subprocess.check_output(
        [uv, "export", "-q", *flags.split()], cwd=ROOT, text=True
    )


if __name__ == "__main__":
    FILE.write_text(exported())
