"""Time `nomadpy stack plan` for a stack of unchanged services, as a pull request's pipeline runs it.

    ./run bench plan [--services N] [--rounds N]

The token has the planner role. Every service has a health check and two environment variables, one of which is a stored
secret. The agent stores the jobs, but does not run them. The time includes the CLI's start.
"""

import argparse
import contextlib
import json
import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from nomadpy.api_client.client import Client
from nomadpy.api_client.roles import ensure_policy
from nomadpy.sdk.testing import dev_agent

_CONFIG = 'acl { enabled = true }\nclient { options = { "driver.allowlist" = "raw_exec" } }'
_SERVICE = {
    "image": "app:1",
    "restart": "always",
    "environment": {"MODE": "live", "PASSWORD": "${PASSWORD}"},
    "healthcheck": {"test": "true"},
}


def _cli_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def main() -> None:
    """Deploy the stack, and print the median time of its plans."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--services", type=int, default=50)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    with (
        dev_agent(_CONFIG) as agent,
        contextlib.closing(Client(agent.settings)) as api,
        tempfile.TemporaryDirectory(prefix="nomadpy-bench-") as directory,
    ):
        services = {f"service{number}": _SERVICE for number in range(options.services)}
        Path(directory, "compose.yaml").write_text(
            json.dumps({"name": "shop", "services": services})
        )

        def cli(token: str, *words: str) -> None:
            variables = {
                "NOMAD_ADDR": agent.settings.address,
                "NOMAD_TOKEN": token,
                "DOCKER_HOST": f"unix://{directory}/none",
            }
            command = [sys.executable, "-m", "nomadpy", *words]
            done = subprocess.run(
                command,
                cwd=directory,
                env=os.environ | variables,
                capture_output=True,
                text=True,
                check=False,
            )
            if done.returncode:
                sys.exit(done.stdout + done.stderr)

        cli(agent.settings.token, "stack", "env", "set", "shop", "PASSWORD=secret")
        cli(agent.settings.token, "up", "-detach")
        body = {"Type": "client", "Policies": [ensure_policy(api, "planner", "default")]}
        planner = api.put("/v1/acl/token", body)["SecretID"]
        elapsed_s, cpu_s = [], []
        for _ in range(options.rounds):
            began_s = time.monotonic()
            began_cpu_s = _cli_cpu_s()
            cli(planner, "stack", "plan")
            elapsed_s.append(time.monotonic() - began_s)
            cpu_s.append(_cli_cpu_s() - began_cpu_s)
    print(
        f"{options.services} unchanged services: {statistics.median(elapsed_s):.2f} s, of which the CLI's CPU time is "
        f"{statistics.median(cpu_s):.2f} s (medians of {options.rounds} rounds, at a load of {os.getloadavg()[0]:.1f})"
    )


if __name__ == "__main__":
    main()
