"""Every resource of the API is on a page of the web UI, or is omitted for a stated reason."""

import re
from pathlib import Path

from nomadpy.ui_worker.operations import OPERATIONS
from tests.support.wire.route_table import read_routes

SOURCE = Path(__file__).parents[2] / "nomadpy/ui/src"
GROUPS = "acl agent alert client cluster ingress kv network operator volume".split()
"""The first path segments that have several resources below them."""

OMITTED = {
    "It is a protocol for programs, not a task for people": "acl/identity acl/login agent/health client/identity cluster/join executor kv/session openapi.json",
    "It is used before anyone can sign in": "acl/bootstrap agent/admin-token",
    "It is part of setting up or repairing a host, which needs a shell there": "agent/force-leave agent/join agent/reload agent/server client/metadata cluster/host cluster/join-history cluster/join-token",
    "It changes the cluster's keys or trust, which follows a runbook and can lock out the browser": "agent/keyring cluster/authority cluster/ca-rotation cluster/revocation cluster/revoke operator/keyring",
    "It is a step of an upgrade, whose state is on the Servers page": "cluster/finalize operator/upgrade-check",
    "It is set once for the whole cluster, with `cluster set` or `network`": "cluster/setting network/configuration network/release",
    "It compares the cluster with a directory of files, for `cluster plan` and `cluster apply`": "cluster/directory cluster/plan",
    "It is for debugging nomadpy itself": "agent/host agent/pprof agent/scheduler agent/self",
    "Garbage collection and reconciliation run automatically": "client/gc system",
    "Pages get the same facts from usage history, capacity or a job's plan": "operator/utilization validate",
    "It opens a host to a stack, so it is one reviewed command that `up` prints": "grant",
    "An application's page gets its releases from the stack routes": "release stack",
    "Only `up` needs it, before it creates a volume": "client/compose-project",
    "`stack export` streams the archives to a directory, and verifies them there": "client/volume",
    "It sends packets on request, and the UI shows the alert for a broken tunnel": "network/tunnel",
    "There is no license to manage": "operator/license",
    "Frameworks manage themselves, and their tasks are in the job list": "framework framework-role",
    "Rebalancing is occasional, and its command takes many options": "rebalance",
    "It can need the storage provider's secrets, which the CLI passes": "volume/external volume/snapshot",
    "The scheduler manages sticky claims, and deleting one is a rare repair": "volume/claim",
}


def resource_of(path):
    """/v1/acl/tokens and /v1/acl/token/{id} are both acl/token."""
    names = [re.sub(r"(?<!u)s$", "", re.sub("ies$", "y", name)) for name in path.split("/")[2:4]]
    return "/".join(names if names[0] in GROUPS else names[:1])


def reachable_code():
    """Return the code, without comments, that the app imports directly or through its pages."""
    texts, queue = {}, [(SOURCE / "main.tsx").resolve()]
    for path in queue:
        if path not in texts:
            texts[path] = re.sub(r"(?ms)^\s*(/\*.*?\*/|//.*?$)", "", path.read_text("utf-8"))
            imports = re.findall(r'(?:from |import\()"(\.[^"]*\.tsx?)"', texts[path])
            queue += [(path.parent / name).resolve() for name in imports]
    return "\n".join(texts.values())


def test_every_resource_has_a_page_or_a_reason():
    served = {resource_of(route.path) for route in read_routes() if route.path.startswith("/v1/")}
    shown = set(map(resource_of, re.findall(r"/v1(?:/[a-z-]+)+", reachable_code())))
    assert shown <= served
    assert served - shown == set(" ".join(OMITTED.values()).split())


def test_the_pages_use_exactly_the_operations_that_agents_offer():
    used = re.findall(r'\boperation\("([a-z-]+)"', reachable_code())
    assert set(used) == {name for _, name in OPERATIONS}
