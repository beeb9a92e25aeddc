"""A network fault starts one process for each allocation, and all of them must start within seconds."""

import subprocess
import sys

PROGRAM = "import sys, nomadpy.faults.injector.alloc_network; print(*sys.modules)"


def test_the_process_of_a_network_fault_can_reset_connections_without_loading_the_job_model():
    loaded = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True).split()
    assert "nomadpy.agent.resets.sockets" in loaded
    assert "nomadpy.models.jobs.job" not in loaded
