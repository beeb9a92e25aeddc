"""What each tool runs on the cluster."""

import os
import time


def work(case):
    print("running in", os.environ["NOMAD_ALLOC_ID"])
    if case == "failure":
        raise RuntimeError("this run fails")
    if case == "cancellation":
        time.sleep(3600)
