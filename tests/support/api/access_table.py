"""The capabilities that each API route requires, and its status for an authorized caller.

Capabilities match Nomad's for the same routes. Comments explain routes that differ or are our own.
"""

from typing import Any, NamedTuple

OPEN = ""
"""Any caller, with any token."""
ANY = "any"
"""Any caller with no token or a valid one."""

READ_CAPABILITIES = frozenset(
    "list-jobs parse-job read-job csi-list-volume csi-read-volume read-job-scaling list-scaling-policies "
    "read-scaling-policy host-volume-read".split()
)
"""The capabilities of the `read` namespace policy."""
WRITE_CAPABILITIES = READ_CAPABILITIES | frozenset(
    "scale-job submit-job dispatch-job read-logs read-fs alloc-exec alloc-lifecycle csi-mount-volume csi-write-volume "
    "submit-recommendation host-volume-create".split()
)
"""The capabilities of the `write` namespace policy."""


class Row(NamedTuple):
    """One route, requested in the namespace `red`.

    needs: capabilities prefixed by their block, joined by `|` (any) or `&` (all).
    allowed: the status for an authorized caller.
    missing: that status for a nonexistent object, or None if the path has no object or it makes no difference.
    writes: only denied callers target the existing object, so that it remains for later requests.
    on_client: the status on a client-only agent, if different.
    endless: the response is a stream, so only its first line is read.
    """

    methods: str
    path: str
    needs: str
    allowed: int = 200
    missing: int | None = None
    body: Any = None
    writes: bool = False
    query: str = ""
    on_client: int | None = None
    endless: bool = False


_JOB = {"ID": "made", "Name": "made", "TaskGroups": []}
_NO_SESSION = "00000000-0000-0000-0000-000000000000"
_RECIPIENT = "age148cnekl5dyrrtgpc9eq32kw2e7xqn6s637y7k0kls3y9nf0k4pnqw0qsk4"
_SUBMIT = "namespace:submit-job"
_RECOMMEND = f"namespace:submit-recommendation|{_SUBMIT}"
_CSI_LIST = "namespace:csi-list-volume|namespace:csi-read-volume|namespace:csi-mount-volume|namespace:list-jobs"
_CSI_WRITE = "namespace:csi-write-volume&plugin:read"
_SCALING = "namespace:list-scaling-policies|namespace:read-scaling-policy"
_READ_SCALING = f"{_SCALING}|namespace:list-jobs&{_SCALING}|namespace:read-job"

ROWS = [
    # -- jobs
    Row("GET", "/v1/jobs", "namespace:list-jobs"),
    Row("PUT POST", "/v1/jobs", f"{_SUBMIT}|namespace:register-job", 500, body={"Job": _JOB}),
    Row("GET", "/v1/jobs/overview", "namespace:list-jobs"),
    Row("GET POST", "/v1/jobs/statuses", "namespace:read-job"),
    Row("PUT POST", "/v1/jobs/parse", f"namespace:parse-job|{_SUBMIT}", 400, body={"JobHCL": "x"}),
    Row("PUT POST", "/v1/validate/job", "namespace:read-job", body={"Job": _JOB}),
    Row("GET", "/v1/job/{job}", "namespace:read-job", missing=404),
    Row("PUT POST", "/v1/job/made", f"{_SUBMIT}|namespace:register-job", 500, body={"Job": _JOB}),
    Row("DELETE", "/v1/job/{job}", f"{_SUBMIT}|namespace:deregister-job", missing=200, writes=True),
    Row("GET", "/v1/job/{job}/allocations", "namespace:read-job", missing=200),
    Row("GET", "/v1/job/{job}/evaluations", "namespace:read-job", missing=200),
    Row("GET", "/v1/job/{job}/deployments", "namespace:read-job", missing=200),
    Row("GET", "/v1/job/{job}/deployment", "namespace:read-job", missing=200),
    Row("GET", "/v1/job/{job}/health", "namespace:read-job", missing=404),
    Row("GET", "/v1/job/{job}/summary", "namespace:read-job", missing=404),
    Row("GET", "/v1/job/{job}/versions", "namespace:read-job", missing=404),
    Row("GET", "/v1/job/{job}/services", "namespace:read-job", missing=200),
    Row("GET", "/v1/job/{job}/actions", "namespace:read-job", missing=200),
    Row("GET", "/v1/job/{job}/submission", "namespace:read-job", missing=404, query="version=0"),
    Row("GET", "/v1/job/{job}/scale", "namespace:read-job|namespace:read-job-scaling", missing=404),
    Row(
        "PUT POST",
        "/v1/job/{job}/scale",
        f"{_SUBMIT}|namespace:scale-job",
        missing=404,
        body={"Target": {"Group": "g"}},
        writes=True,
    ),
    Row(
        "PUT POST",
        "/v1/job/{job}/evaluate",
        f"{_SUBMIT}|namespace:evaluate-job",
        missing=404,
        body={},
        writes=True,
    ),
    # Rejected for all callers.
    Row("GET", "/v1/job/{job}/action", OPEN, 400, query="allocID={alloc}"),
    # Placement explanations are our own route. They reveal the same data as a plan.
    Row("GET", "/v1/job/{job}/explain", "namespace:read-job", missing=404),
    Row("GET", "/v1/jobs/graph", "namespace:read-job"),
    Row("GET", "/v1/jobs/graph", "namespace:read-job", query="job={job}"),
    Row(
        "GET",
        "/v1/jobs/logs",
        "namespace:read-logs|namespace:read-fs",
        query="job={job}",
        endless=True,
    ),
    Row(
        "PUT POST", "/v1/job/made/explain", f"{_SUBMIT}|namespace:plan-job", 500, body={"Job": _JOB}
    ),
    Row("PUT POST", "/v1/job/made/plan", f"{_SUBMIT}|namespace:plan-job", 500, body={"Job": _JOB}),
    Row(
        "PUT POST",
        "/v1/job/{job}/revert",
        f"{_SUBMIT}|namespace:revert-job",
        missing=404,
        body={"JobID": "{job}"},
        writes=True,
    ),
    Row("GET", "/v1/job/{job}/rollback", "namespace:read-job", missing=404),
    Row(
        "PUT POST",
        "/v1/job/{job}/rollback",
        f"{_SUBMIT}|namespace:revert-job",
        missing=404,
        body={},
        writes=True,
    ),
    Row(
        "PUT POST",
        "/v1/job/{job}/stable",
        f"{_SUBMIT}|namespace:stable-job",
        missing=404,
        body={"JobID": "{job}"},
        writes=True,
    ),
    Row(
        "PUT POST DELETE",
        "/v1/job/{job}/versions/v1/tag",
        f"{_SUBMIT}|namespace:tag-job-version",
        missing=404,
        body={},
        writes=True,
    ),
    # The job exists, but is neither periodic nor parameterized.
    Row(
        "PUT POST",
        "/v1/job/{job}/periodic/force",
        f"{_SUBMIT}|namespace:dispatch-job|namespace:force-periodic-job",
        500,
        500,
    ),
    Row("PUT POST", "/v1/job/{job}/dispatch", "namespace:dispatch-job", 500, 500, body={}),
    Row("PUT POST", "/v1/job/{job}/dispatch/payload", "namespace:dispatch-job", 500, 500, body="x"),
    # -- releases, which are our own
    Row("PUT POST", "/v1/releases", f"{_SUBMIT}|namespace:register-job", 400, body={"Stack": "a"}),
    Row(
        "PUT POST", "/v1/releases/scale", f"{_SUBMIT}|namespace:scale-job", 400, body={"Stack": "a"}
    ),
    Row(
        "PUT POST",
        "/v1/stacks/secrets/match",
        f"{_SUBMIT}|namespace:plan-job|namespace:revert-job",
        400,
        body={},
    ),
    Row("PUT POST", "/v1/stacks/secrets/store", _SUBMIT, 400, body={}),
    Row("PUT POST", "/v1/releases/rollback", f"{_SUBMIT}|namespace:revert-job", 400, body={}),
    Row("GET", "/v1/stack/none/versions", "namespace:read-job", 404),
    Row("PUT POST", "/v1/stack/none/promotions", _SUBMIT, 400, body={}),
    Row("GET", "/v1/releases", "namespace:read-job"),
    Row("GET", "/v1/stack/none", "namespace:read-job", 404),
    Row("DELETE", "/v1/stack/none", f"{_SUBMIT}|namespace:purge-job"),
    Row("GET", "/v1/release/none", "namespace:read-job", 404),
    Row("GET", "/v1/release/none/evidence", "namespace:read-logs", 404),
    # -- runs, which are our own
    Row("PUT POST", "/v1/job/{job}/runs", "namespace:dispatch-job", 400, 404, body={}),
    Row("GET", "/v1/job/{job}/runs", "namespace:read-job", missing=404),
    Row(
        "PUT POST",
        "/v1/job/{job}/runs/cancel",
        f"{_SUBMIT}|namespace:deregister-job",
        400,
        query="state=none",
    ),
    Row("PUT POST", "/v1/job/{job}/runs/delete", f"{_SUBMIT}|namespace:purge-job", 400),
    Row("GET", "/v1/run/none", "namespace:read-job", 404),
    Row("GET HEAD", "/v1/run/none/output", "namespace:read-fs", 404, query="name=none"),
    Row("GET HEAD", "/v1/run/none/stdout", "namespace:read-logs|namespace:read-fs", 404),
    Row("GET", "/v1/run/none/logs", "namespace:read-logs|namespace:read-fs", 404),
    Row("GET", "/v1/run/none/logs/next", "namespace:read-logs|namespace:read-fs", 404),
    Row("DELETE", "/v1/run/none", f"{_SUBMIT}|namespace:purge-job", 404),
    Row("PUT POST", "/v1/run/none/cancel", f"{_SUBMIT}|namespace:deregister-job", 404),
    Row("PUT POST", "/v1/run/none/retry", "namespace:dispatch-job", 404),
    # -- nodes
    Row("GET", "/v1/nodes", "node:read"),
    Row("GET", "/v1/node/{node}", "node:read", missing=404),
    Row("GET", "/v1/node/{node}/allocations", "node:read", missing=200),
    Row("GET", "/v1/node/{node}/drain", "node:read", missing=404),
    Row(
        "PUT POST",
        "/v1/node/{node}/drain",
        "node:write",
        missing=404,
        body={"DrainSpec": None},
        writes=True,
    ),
    Row(
        "PUT POST",
        "/v1/node/{node}/eligibility",
        "node:write",
        missing=404,
        body={"Eligibility": "eligible"},
        writes=True,
    ),
    Row("PUT POST", "/v1/node/{node}/evaluate", "node:write", missing=404, writes=True),
    Row("PUT POST", "/v1/node/{node}/lost", "node:write", missing=404, writes=True),
    Row("PUT POST", "/v1/node/{node}/purge", "node:write", missing=404, writes=True),
    Row("GET", "/v1/node/pools", ANY),
    Row("PUT POST", "/v1/node/pools", "node_pool:write", 400, body={"Name": "default"}),
    Row("GET", "/v1/node/pool/{pool}", "node_pool:read", missing=404),
    Row("PUT POST", "/v1/node/pool/default", "node_pool:write", 400, body={"Name": "default"}),
    Row("DELETE", "/v1/node/pool/{pool}", "node_pool:delete", missing=404, writes=True),
    Row("GET", "/v1/node/pool/{pool}/nodes", "node_pool:read&node:read", missing=200),
    Row("GET", "/v1/node/pool/{pool}/scaling", "node_pool:read&node:read", 404),
    Row("GET", "/v1/node/pool/{pool}/jobs", "node_pool:read&namespace:list-jobs", missing=200),
    # -- allocations
    Row("GET", "/v1/allocations", "namespace:read-job"),
    Row("GET", "/v1/allocation/{alloc}", "namespace:read-job", missing=404),
    Row(
        "PUT POST",
        "/v1/allocation/{alloc}/stop",
        "namespace:alloc-lifecycle",
        missing=404,
        writes=True,
    ),
    Row("GET", "/v1/allocation/{alloc}/services", "namespace:read-job", missing=404),
    Row("GET", "/v1/allocation/{alloc}/checks", "namespace:read-job", missing=404),
    Row("GET", "/v1/client/allocation/{alloc}/stats", "namespace:read-job", missing=404),
    Row("GET", "/v1/client/allocation/{alloc}/written-files", "namespace:submit-job", missing=404),
    Row("GET", "/v1/client/allocation/{alloc}/checks", "namespace:read-job", missing=404),
    Row(
        "PUT",
        "/v1/client/allocation/{alloc}/gc",
        f"{_SUBMIT}|namespace:gc-allocation",
        missing=404,
        writes=True,
    ),
    Row(
        "PUT",
        "/v1/client/allocation/{alloc}/restart",
        "namespace:alloc-lifecycle",
        missing=404,
        writes=True,
    ),
    Row(
        "PUT POST",
        "/v1/client/allocation/{alloc}/signal",
        "namespace:alloc-lifecycle",
        missing=404,
        body={"Signal": "SIGHUP"},
        writes=True,
    ),
    # Task schedules are an Enterprise feature.
    Row("GET", "/v1/client/allocation/{alloc}/pause", "namespace:read-job", 500, missing=404),
    Row(
        "PUT POST",
        "/v1/client/allocation/{alloc}/pause",
        f"{_SUBMIT}|namespace:pause-allocation",
        500,
        missing=404,
        body={"Task": "t", "ScheduleState": "pause"},
    ),
    # A WebSocket upgrades before authentication; test_access_matrix.py covers it.
    Row("GET", "/v1/client/allocation/{alloc}/exec", OPEN, 400, query="command=[]"),
    Row("GET", "/v1/client/allocation/{alloc}/port-forward", OPEN, 400),
    Row("GET", "/v1/client/allocation/{alloc}/relay", OPEN, 400),
    Row("GET", "/v1/client/fs/ls/{alloc}", "namespace:read-fs", missing=404),
    Row("GET", "/v1/client/fs/stat/{alloc}", "namespace:read-fs", missing=404, query="path=alloc"),
    Row(
        "GET", "/v1/client/fs/cat/{alloc}", "namespace:read-fs", 404, missing=404, query="path=none"
    ),
    Row(
        "GET",
        "/v1/client/fs/readat/{alloc}",
        "namespace:read-fs",
        404,
        missing=404,
        query="path=none&offset=0&limit=1",
    ),
    Row(
        "GET",
        "/v1/client/fs/stream/{alloc}",
        "namespace:read-fs",
        404,
        missing=404,
        query="path=none&follow=false",
    ),
    Row(
        "GET",
        "/v1/client/fs/logs/{alloc}",
        "namespace:read-logs|namespace:read-fs",
        missing=404,
        query="task=t&type=stdout",
    ),
    *(
        Row("GET", f"/v1/client/fs/{operation}/", OPEN, 400)
        for operation in ("ls", "stat", "cat", "readat", "stream", "logs")
    ),
    # -- agents
    Row("GET", "/v1/client/stats", "node:read", query="node_id={node}"),
    # A real node's response would depend on whether this machine runs Docker.
    Row(
        "GET",
        "/v1/client/compose-project",
        "management",
        404,
        query="node_id=00000000-0000-0000-0000-000000000000",
    ),
    Row("POST", "/v1/client/compose-project/copy", "management", 400, query="node_id={node}"),
    Row("GET", "/v1/client/volumes/digest", "namespace:read-fs", 404, query="node_id={node}"),
    Row("GET", "/v1/client/volumes/export", "management", 400, query="node_id={node}"),
    Row("GET", "/v1/client/metadata", "node:read", query="node_id={node}"),
    Row("GET", "/v1/client/identity", "node:read", query="node_id={node}"),
    Row("PUT POST", "/v1/client/identity/renew", "node:write", query="node_id={node}"),
    Row("PUT POST", "/v1/acl/identity/client-introduction-token", "node:write"),
    Row(
        "POST", "/v1/client/metadata", "node:write", 400, query="node_id={node}", body={"Meta": {}}
    ),
    Row("PUT", "/v1/client/gc", "node:write", query="node_id={node}"),
    Row("GET", "/v1/agent/self", "agent:read"),
    Row("GET", "/v1/agent/members", "node:read"),
    Row("GET", "/v1/agent/health", OPEN),
    Row("GET", "/v1/agent/servers", "agent:read", 501, on_client=200),
    Row("PUT POST", "/v1/agent/servers", "agent:write", 501, on_client=400),
    Row("PUT POST", "/v1/agent/join", "agent:write", 400, on_client=501),
    Row("PUT POST", "/v1/agent/force-leave", "agent:write", 400, on_client=501),
    Row("GET", "/v1/agent/monitor", "agent:read", 400, query="log_level=none"),
    # -- events: each topic requires its own capability
    *(
        Row("GET", "/v1/event/stream", needs, query=f"topic={topic}", endless=True)
        for topic, needs in (
            ("Job", "namespace:read-job"),
            ("HostVolume", "namespace:host-volume-read"),
            ("Variable", "variables:list"),
            ("Node", "node:read"),
            ("Operator", "operator:read"),
            ("ACLToken", "management"),
            ("*", "management"),
        )
    ),
    Row("GET", "/v1/agent/schedulers", "agent:read", on_client=400),
    Row("GET", "/v1/agent/schedulers/config", "agent:read", on_client=400),
    Row("PUT POST", "/v1/agent/schedulers/config", "agent:write", 400, body={"num_schedulers": -1}),
    # There is no gossip whose keys could be listed or changed.
    Row("GET", "/v1/agent/keyring/list", "agent:write", 500, on_client=501),
    *(
        Row(
            "PUT",
            f"/v1/agent/keyring/{operation}",
            "agent:write",
            500,
            body={"Key": "x"},
            on_client=501,
        )
        for operation in ("install", "use", "remove")
    ),
    Row("PUT POST", "/v1/agent/reload", "agent:write"),
    # With enable_debug, agent:read suffices; test_inspection.py.
    Row("GET", "/v1/agent/host", "agent:write"),
    Row("GET", "/v1/agent/doctor", "management"),
    # No agent of the test writes a log file.
    Row("GET", "/v1/agent/monitor/export", "agent:read", 400, query="on_disk=true"),
    Row("GET", "/v1/agent/pprof/goroutine", "agent:write"),
    # Our own route. No policy level grants this capability, and the test agents do not allow faults.
    Row("PUT POST", "/v1/agent/fault", "operator:inject-faults", 400, body={"Fault": "x"}),
    Row("PUT POST", "/v1/agent/fault/check", "operator:inject-faults", 400, body={"Fault": "x"}),
    Row("GET", "/v1/agent/faults", "operator:read|operator:inject-faults"),
    Row("DELETE", "/v1/agent/faults/none", "operator:inject-faults", 404),
    Row("GET", "/v1/agent/faults/none", "operator:read|operator:inject-faults", 404),
    Row("GET", "/v1/faults", "namespace:read-job"),
    Row("PUT POST", "/v1/faults", "namespace:alloc-lifecycle", 400, body={"Fault": "x"}),
    Row("PUT POST", "/v1/faults/check", "namespace:alloc-lifecycle", 400, body={"Fault": "x"}),
    Row("GET", "/v1/faults/addresses/none", "namespace:read-job", 404),
    Row("GET", "/v1/fault/none", "namespace:read-job", 404),
    Row("DELETE", "/v1/fault/none", "namespace:alloc-lifecycle", 404),
    Row("GET", "/debug/pprof/", OPEN, 404),
    Row("GET", "/debug/pprof/cmdline", OPEN, 404),
    # -- evaluations and deployments
    Row("GET", "/v1/evaluations", "namespace:read-job"),
    Row("GET", "/v1/evaluations/count", "namespace:read-job"),
    Row("GET", "/v1/evaluation/{eval}", "namespace:read-job", missing=404),
    Row("GET", "/v1/evaluation/{eval}/allocations", "namespace:read-job", missing=200),
    Row("GET", "/v1/evaluation/{eval}/explain", "namespace:read-job", missing=404),
    Row("GET", "/v1/deployments", "namespace:read-job"),
    Row("GET", "/v1/deployment/{deployment}", "namespace:read-job", missing=404),
    Row("GET", "/v1/deployment/allocations/{deployment}", "namespace:read-job", missing=200),
    Row(
        "PUT POST",
        "/v1/deployment/fail/{deployment}",
        f"{_SUBMIT}|namespace:fail-deployment",
        missing=404,
        writes=True,
    ),
    Row(
        "PUT POST",
        "/v1/deployment/pause/{deployment}",
        f"{_SUBMIT}|namespace:pause-deployment",
        missing=404,
        body={"DeploymentID": "{deployment}", "Pause": True},
        writes=True,
    ),
    Row(
        "PUT POST",
        "/v1/deployment/promote/{deployment}",
        f"{_SUBMIT}|namespace:promote-deployment",
        missing=404,
        body={"DeploymentID": "{deployment}", "All": True},
        writes=True,
    ),
    Row(
        "PUT POST",
        "/v1/deployment/allocation-health/{deployment}",
        f"{_SUBMIT}|namespace:set-alloc-health-deployment",
        missing=404,
        body={"DeploymentID": "{deployment}", "HealthyAllocationIDs": ["{alloc}"]},
        writes=True,
    ),
    Row(
        "PUT POST",
        "/v1/deployment/unblock/{deployment}",
        f"{_SUBMIT}|namespace:unblock-deployment",
        500,
        missing=404,
        body={"DeploymentID": "{deployment}"},
    ),
    Row("DELETE", "/v1/evaluations", "management", 500, body={"EvalIDs": ["{eval}"]}),
    # -- the cluster
    Row("GET", "/v1/operator/raft/configuration", "management"),
    Row("DELETE", "/v1/operator/raft/peer", "management", 404, query="id=none"),
    Row("PUT POST", "/v1/operator/raft/transfer-leadership", "management", 404, query="id=none"),
    Row("GET", "/v1/operator/snapshot", "operator:snapshot-save", query=f"recipient={_RECIPIENT}"),
    Row("GET", "/v1/operator/snapshot/keys", "operator:snapshot-save"),
    Row("PUT POST", "/v1/operator/snapshot/keys", "management", 400, body={"Keys": []}),
    Row("PUT POST", "/v1/operator/snapshot", "management", 400, body="no snapshot"),
    Row("GET", "/v1/operator/autopilot/configuration", "operator:read"),
    Row("PUT", "/v1/operator/autopilot/configuration", "operator:write", body={}, query="cas=1"),
    Row("GET", "/v1/operator/autopilot/health", "operator:read"),
    Row("GET", "/v1/operator/loops", "operator:read"),
    Row("GET", "/v1/operator/capacity", "node:read"),
    Row("GET", "/v1/network/status", "node:read"),
    Row("GET", "/v1/network/tunnels", "operator:read"),
    Row("GET", "/v1/network/check", "namespace:read-job", query="from={job}&to={job}"),
    Row("GET", "/v1/network/exposure", "operator:read"),
    Row("GET", "/v1/network/configuration", "operator:read"),
    Row("PUT POST", "/v1/network/configuration", "operator:write", 400, body={"CIDR": "none"}),
    Row("PUT POST", "/v1/network/release", "operator:write", body={}),
    Row("GET", "/v1/cluster/status", "operator:read"),
    Row("PUT POST", "/v1/cluster/finalize", "operator:write"),
    Row("GET", "/v1/alerts", "namespace:read-job"),
    Row("GET", "/v1/alerts/channels", "namespace:read-job"),
    Row("PUT POST", "/v1/alerts/channel/none", "namespace:submit-job", 400, body={"Name": "none"}),
    Row("DELETE", "/v1/alerts/channel/none", "namespace:submit-job", 404),
    Row("PUT POST", "/v1/alerts/channel/none/test", "namespace:submit-job", 404),
    Row("GET", "/v1/alerts/silences", "namespace:read-job"),
    Row("PUT POST", "/v1/alerts/silences", "namespace:submit-job", 400, body={}),
    Row("DELETE", "/v1/alerts/silence/none", "namespace:submit-job", 404),
    Row("GET", "/v1/backup", "operator:read"),
    Row("PUT POST", "/v1/backup", "management", 400, body={}),
    Row("DELETE", "/v1/backup", "management"),
    Row("PUT POST", "/v1/backup/run", "operator:write", 400),
    Row("PUT POST", "/v1/backup/test", "operator:write", 400),
    Row("PUT POST", "/v1/backup/keys", "management", 400, body={"StateKey": "", "Password": ""}),
    Row("PUT POST", "/v1/backup/retired-servers", "management", 400, body={}),
    Row("GET", "/v1/backup/recovery-file", "management", 404),
    Row("GET", "/v1/backup/database", "namespace:submit-job", 404),
    Row("GET", "/v1/grants", "namespace:read-job"),
    Row("PUT POST", "/v1/grant/none", "management", 400),
    Row("DELETE", "/v1/grant/none", "management", 404),
    Row("PUT POST", "/v1/cluster/plan", "operator:plan-cluster", body={}),
    Row("PUT POST", "/v1/cluster/directory/none", "management", body={"Name": "none"}),
    Row("GET", "/v1/cluster/settings", "operator:read"),
    Row("PUT POST", "/v1/cluster/settings", "management", 400, body={}),
    Row("GET", "/v1/cluster/authority", OPEN, 404),
    Row("PUT POST", "/v1/cluster/authority", "management", 400, body={}),
    Row("GET", "/v1/cluster/hosts", "management"),
    Row("GET", "/v1/cluster/revocations", "management"),
    Row("PUT POST", "/v1/cluster/revoke", "management", 400, body={}),
    Row("GET", "/v1/cluster/ca-rotation", "management", 404),
    Row("PUT POST", "/v1/cluster/ca-rotation", "management", 404),
    Row("GET", "/v1/cluster/join-tokens", "management"),
    Row("GET", "/v1/cluster/join-history", "management"),
    Row("PUT POST", "/v1/cluster/join-token", "management", 404, body={}),
    Row("DELETE", "/v1/cluster/join-token/none", "management", 404),
    Row("GET", "/v1/operator/scheduler/configuration", "operator:read"),
    Row(
        "PUT POST",
        "/v1/operator/scheduler/configuration",
        "operator:write",
        400,
        body={"SchedulerAlgorithm": "none"},
    ),
    Row("GET", "/v1/operator/keyring/keys", "operator:keyring-read"),
    Row(
        "PUT POST", "/v1/operator/keyring/rotate", "operator:keyring-rotate", 500, query="algo=none"
    ),
    Row("DELETE", "/v1/operator/keyring/key/none", "operator:keyring-delete", 500),
    Row("GET", "/v1/operator/upgrade-check/vault-workload-identity", "operator:read"),
    Row("GET", "/v1/operator/license", OPEN, 204),
    Row("PUT POST", "/v1/operator/license", OPEN, 501),
    Row("POST", "/v1/operator/utilization", OPEN, 501),
    # What-if and rebalancing look at all namespaces: Nomad has neither.
    Row("PUT POST", "/v1/simulate", "operator:read", body={}),
    Row("PUT POST", "/v1/rebalance", "operator:write", 400, body={"Goal": "none"}),
    Row("PUT POST", "/v1/search", "namespace:read-job", body={"Prefix": "w", "Context": "jobs"}),
    Row(
        "PUT POST", "/v1/search/fuzzy", "namespace:read-job", body={"Text": "we", "Context": "jobs"}
    ),
    Row("GET", "/v1/scaling/policies", _READ_SCALING),
    Row("GET", "/v1/scaling/policy/none", _READ_SCALING, 404),
    Row("GET", "/v1/status/leader", OPEN),
    Row("GET", "/v1/status/peers", OPEN),
    Row("GET", "/v1/status/servers", OPEN),
    Row("GET", "/v1/regions", OPEN),
    Row("PUT", "/v1/system/gc", "management"),
    Row("PUT", "/v1/system/reconcile/summaries", "management"),
    Row("GET", "/v1/metrics", "agent:read"),
    Row("GET", "/.well-known/jwks.json", OPEN),
    Row("GET", "/.well-known/openid-configuration", OPEN, 404),
    Row("GET HEAD", "/", OPEN, 307),
    # -- namespaces and quotas
    Row("GET", "/v1/namespaces", ANY),
    Row("PUT POST", "/v1/namespace", "management", 500, body={"Name": "*"}),
    Row("GET", "/v1/namespace/red", "namespace:*"),
    Row("GET", "/v1/namespace/none", "management", 404),
    Row(
        "PUT POST",
        "/v1/namespace/none",
        "management",
        500,
        body={"Name": "none", "Description": "x" * 300},
    ),
    Row("DELETE", "/v1/namespace/default", "management", 500),
    Row("GET", "/v1/quotas", "quota:read"),
    Row("GET", "/v1/quota-usages", "quota:read"),
    Row("PUT POST", "/v1/quota", "quota:write", 500, body={"Name": "*"}),
    Row("GET", "/v1/quota/usage/none", "quota:read", 404),
    Row("GET", "/v1/quota/none", "quota:read", 404),
    Row(
        "PUT POST",
        "/v1/quota/none",
        "quota:write",
        500,
        body={"Name": "none", "Description": "x" * 300},
    ),
    Row("DELETE", "/v1/quota/none", "quota:write", 404),
    # -- frameworks (our own): the same capabilities as jobs. Executor routes need an executor's token.
    Row("GET", "/v1/frameworks", "namespace:list-jobs", 200),
    Row("PUT POST", "/v1/frameworks", _SUBMIT, 400, body={"Weight": 0}),
    Row(
        "POST",
        "/api/v1/scheduler",
        "namespace:read-job",
        200,
        body={"type": "SUBSCRIBE", "subscribe": {"framework_info": {"id": {"value": "none"}}}},
    ),
    Row("GET", "/v1/framework/none", "namespace:read-job", 404),
    Row("DELETE", "/v1/framework/none", _SUBMIT, 404),
    Row("GET", "/v1/framework/none/stream", _SUBMIT, 404),
    Row("PUT POST", "/v1/framework/none/accept", _SUBMIT, 404, body={}),
    Row("PUT POST", "/v1/framework/none/decline", _SUBMIT, 404, body={}),
    Row("PUT POST", "/v1/framework/none/revive", _SUBMIT, 404),
    Row("PUT POST", "/v1/framework/none/suppress", _SUBMIT, 404),
    Row("PUT POST", "/v1/framework/none/kill", _SUBMIT, 404, body={}),
    Row("PUT POST", "/v1/framework/none/acknowledge", _SUBMIT, 404, body={}),
    Row("PUT POST", "/v1/framework/none/reconcile", f"namespace:read-job|{_SUBMIT}", 404, body={}),
    Row("PUT POST", "/v1/framework/none/launch", _SUBMIT, 404, body={}),
    Row("PUT POST", "/v1/framework/none/message", _SUBMIT, 404, body={}),
    Row("GET", "/v1/framework-roles", "operator:read", 200),
    Row("PUT POST", "/v1/framework-role/none", "operator:write", 400, body={"Weight": 0}),
    Row("DELETE", "/v1/framework-role/none", "operator:write", 404),
    Row("GET", "/v1/executor/stream", ANY, 404),
    Row("PUT POST", "/v1/executor/update", ANY, 404, body={}),
    Row("PUT POST", "/v1/executor/message", ANY, 404, body={}),
    # -- usage
    Row("GET", "/v1/usage", "namespace:read-job"),
    Row("GET", "/v1/usage", "node:read", query="by=node"),
    Row("GET", "/v1/usage/waste", "namespace:read-job"),
    # -- recommendations
    Row("GET", "/v1/recommendations", f"namespace:read-job|{_RECOMMEND}"),
    # Nomad accepts only read-job, although its list shows the same rows.
    Row("GET", "/v1/recommendation/none", f"namespace:read-job|{_RECOMMEND}", 404),
    Row("PUT POST", "/v1/recommendation", _RECOMMEND, 400, body={}),
    Row("PUT POST", "/v1/recommendations/apply", _SUBMIT, 404, body={"Apply": ["none"]}),
    # -- policies for jobs
    Row("GET", "/v1/sentinel/policies", "management"),
    Row("GET", "/v1/sentinel/policy/none", "management", 404),
    Row("PUT POST", "/v1/sentinel/policy/none", "management", 400, body={"Name": "none"}),
    Row("DELETE", "/v1/sentinel/policy/none", "management", 404),
    # -- variables
    Row("GET", "/v1/vars", ANY),
    Row("GET", "/v1/var/{variable}", "variables:read", missing=404),
    Row("PUT POST", "/v1/var/app", "variables:write", 400, body={"Items": {"k": "x" * 70_000}}),
    Row("DELETE", "/v1/var/none", "variables:destroy", 204),
    Row("PATCH", "/v1/var/none", OPEN, 400),
    # -- the KV store, which is our own
    Row("GET", "/v1/ingress/traffic", "namespace:read-job"),
    Row("GET", "/v1/ingress/requests", "namespace:read-logs"),
    Row("GET", "/v1/ingress/routes", "namespace:read-job"),
    Row("GET", "/v1/ingress/certificates", "namespace:read-job"),
    Row(
        "PUT POST",
        "/v1/ingress/certificate/none",
        "namespace:submit-job",
        400,
        body={"Name": "none"},
    ),
    Row("DELETE", "/v1/ingress/certificate/none", "namespace:submit-job", 404),
    Row("PUT POST", "/v1/ingress/certificate/none/retry", "namespace:submit-job", 404),
    Row("PUT POST", "/v1/ingress/certificate/none/renew", "namespace:submit-job", 404),
    Row("PUT POST", "/v1/images/lookup", "namespace:submit-job", body={"Digests": []}),
    Row("PUT POST", "/v1/images/resolve", "namespace:submit-job", body={"Tags": []}),
    Row("GET", "/v1/images/stack/none", "namespace:read-job"),
    Row("GET", "/v1/images", "namespace:read-job"),
    Row("PUT POST", "/v1/images", "namespace:submit-job", 400, body={"Name": "none"}),
    Row("PUT", "/v1/image/none/blob/none", "namespace:submit-job", 404),
    Row("GET", "/v1/image/none/blob/none", "namespace:submit-job", 404),
    Row("GET", "/v1/image/none", "namespace:read-job", 404),
    Row("DELETE", "/v1/image/none", "namespace:submit-job", 404),
    Row("GET", "/v1/kv/keys", "kv:list"),
    Row("GET", "/v1/kv/entries", "kv:read"),
    Row("GET", "/v1/kv/entry", "kv:read", 404, query="key=none"),
    Row("PUT POST", "/v1/kv/txn", "kv:write", body=[{"KV": {"Verb": "delete", "Key": "none"}}]),
    Row("GET", "/v1/kv/sessions", "kv:read"),
    Row("PUT POST", "/v1/kv/sessions", "kv:write", body={"TTL": "10s"}),
    Row("PUT POST", f"/v1/kv/session/{_NO_SESSION}", "kv:write", 404),
    Row("DELETE", f"/v1/kv/session/{_NO_SESSION}", "kv:write"),
    # -- volumes
    Row("GET", "/v1/volumes", "namespace:host-volume-read", query="type=host"),
    Row("GET", "/v1/volumes/claims", "namespace:host-volume-read"),
    Row("DELETE", "/v1/volumes/claim/none", "namespace:host-volume-delete", 404),
    Row(
        "PUT POST",
        "/v1/volume/host/create",
        "namespace:host-volume-create",
        400,
        body={"Volume": {}},
    ),
    Row(
        "PUT POST",
        "/v1/volume/host/register",
        "namespace:host-volume-register",
        400,
        body={"Volume": {}},
    ),
    Row("GET", "/v1/volume/host/none", "namespace:host-volume-read", 404),
    Row("GET", "/v1/volume/host/none/backups", "namespace:host-volume-read", 404),
    Row("DELETE", "/v1/volume/host/none/backups", "namespace:host-volume-delete", 404),
    Row("PUT POST", "/v1/volume/host/none/backup", "namespace:host-volume-create", 404),
    Row("PUT POST", "/v1/volume/host/none/restore", "namespace:host-volume-delete", 404),
    Row("PUT POST", "/v1/volume/host/none/move", "namespace:host-volume-delete", 404),
    Row("GET", "/v1/volume/host/none/move", "namespace:host-volume-delete", 404),
    Row("GET", "/v1/volume/host/none/restore", "namespace:host-volume-delete", 404),
    Row("GET", "/v1/volume/host/none/replication", "namespace:host-volume-read", 404),
    Row(
        "PUT POST", "/v1/volume/host/none/replication", "namespace:host-volume-delete", 404, body={}
    ),
    Row("GET", "/v1/volume/host/none/conflicts", "namespace:host-volume-read", 404),
    Row("PUT POST", "/v1/volume/host/none/conflicts", "namespace:host-volume-delete", 404),
    Row("GET", "/v1/volume/host/none/recover", "namespace:host-volume-delete", 404),
    Row("PUT POST", "/v1/volume/host/none/recover", "namespace:host-volume-delete", 404),
    Row("GET", "/v1/volumes/copies", "node:read", 200),
    Row("DELETE", "/v1/volumes/copy/none", "management", 404),
    Row("PUT POST", "/v1/volume/host/none/cancel", "namespace:host-volume-delete", 404),
    Row("DELETE", "/v1/volume/host/none", "namespace:host-volume-delete", 404),
    Row("DELETE", "/v1/volume/host/none/delete", "namespace:host-volume-delete", 404),
    # -- CSI
    Row("GET", "/v1/volumes", _CSI_LIST, query="type=csi"),
    Row("GET", "/v1/volumes/external", f"{_CSI_LIST}&plugin:read", 404, query="plugin_id=none"),
    Row("GET", "/v1/volumes/snapshot", f"{_CSI_LIST}&plugin:read", 404, query="plugin_id=none"),
    Row(
        "GET",
        "/v1/volume/csi/none",
        "namespace:csi-read-volume|namespace:csi-mount-volume|namespace:read-job",
        404,
    ),
    Row("PUT POST", "/v1/volumes", _CSI_WRITE, 400, body={"Volumes": []}),
    Row("PUT POST DELETE", "/v1/volumes/snapshot", _CSI_WRITE, 400),
    Row("PUT", "/v1/volume/csi/none", _CSI_WRITE, 400),
    Row("DELETE", "/v1/volume/csi/none", "namespace:csi-write-volume", 404),
    Row("PUT", "/v1/volume/csi/none/create", _CSI_WRITE, 400),
    Row("DELETE", "/v1/volume/csi/none/delete", _CSI_WRITE, 404),
    Row("DELETE", "/v1/volume/csi/none/detach", "namespace:csi-mount-volume&plugin:read", 400),
    Row("GET", "/v1/plugins", "plugin:list", query="type=csi"),
    Row("GET", "/v1/plugin/csi/none", "plugin:read", 404),
    # -- services
    Row("GET", "/v1/services", "namespace:read-job"),
    Row("GET", "/v1/service/none", "namespace:read-job"),
    Row(
        "DELETE",
        "/v1/service/none/none",
        f"{_SUBMIT}|namespace:delete-service-registration",
        404,
    ),
    # -- access control
    Row("GET", "/v1/acl/policies", ANY),
    Row("GET", "/v1/acl/policy/self", ANY),
    Row("GET", "/v1/acl/policy/none", "management", 404),
    Row("PUT POST", "/v1/acl/policy/bad", "management", 400, body={"Name": "bad", "Rules": "x"}),
    Row("DELETE", "/v1/acl/policy/none", "management"),
    Row("PUT POST", "/v1/acl/bootstrap", OPEN, 400),
    Row("GET", "/v1/acl/tokens", "management"),
    Row("PUT POST", "/v1/acl/token", "management", 400, body={"Type": "none"}),
    Row("GET", "/v1/acl/token/self", ANY),
    Row("PUT POST", "/v1/acl/token/onetime/exchange", OPEN, 403, body={"OneTimeSecretID": "none"}),
    Row("GET", "/v1/acl/token/none", "management", 500),
    Row(
        "PUT POST",
        "/v1/acl/token/none",
        "management",
        400,
        body={"AccessorID": "none", "Type": "none"},
    ),
    Row("DELETE", "/v1/acl/token/none", "management", 400),
    Row("GET", "/v1/acl/roles", ANY),
    Row("PUT POST", "/v1/acl/role", "management", 400, body={"Name": "*"}),
    Row("GET", "/v1/acl/role/name/none", "management", 404),
    Row("GET", "/v1/acl/role/none", "management", 404),
    Row("PUT POST", "/v1/acl/role/none", "management", 400, body={"ID": "none", "Name": "*"}),
    Row("DELETE", "/v1/acl/role/none", "management", 404),
    Row("GET", "/v1/acl/auth-methods", OPEN),
    Row("PUT POST", "/v1/acl/auth-method", "management", 400, body={"Name": "*"}),
    Row("GET", "/v1/acl/auth-method/none", "management", 404),
    Row("PUT POST", "/v1/acl/auth-method/none", "management", 400, body={"Name": "none"}),
    Row("DELETE", "/v1/acl/auth-method/none", "management", 404),
    Row("GET", "/v1/acl/binding-rules", "management"),
    Row("PUT POST", "/v1/acl/binding-rule", "management", 400, body={}),
    Row("GET", "/v1/acl/binding-rule/none", "management", 404),
    Row("PUT POST", "/v1/acl/binding-rule/none", "management", 400, body={"ID": "none"}),
    Row("DELETE", "/v1/acl/binding-rule/none", "management", 404),
]

WEB_ROWS = [
    Row("GET", "/ui/api/stack/shop", "namespace:read-job"),
    Row("GET", "/ui/api/stack-data/shop", "namespace:read-job"),
    Row("GET", "/ui/api/stack-rollback/shop", _SUBMIT, query="release=1"),
    Row("PUT", "/ui/api/stack-rollback/shop", _SUBMIT, query="release=1"),
    Row("GET", "/ui/api/stack-variables/shop", "namespace:read-job&variables:read"),
    Row("PUT", "/ui/api/stack-variables/shop", "namespace:read-job&variables:read"),
    Row("PUT", "/ui/api/stack-scale/shop", "namespace:read-job", 400, body={"Counts": {"t": -1}}),
    *(
        Row(method, f"/ui/api/stack-{name}/missing", "namespace:read-job", 400)
        for method in ("GET", "PUT")
        for name in ("redeploy", "compose", "restore")
    ),
    Row("GET", "/ui/api/job-rollback/{job}", "namespace:read-job", 400),
    Row("GET", "/ui/api/job-releases/{job}", "namespace:read-job", missing=404),
    Row("GET", "/ui/api/job-urls/{job}", "namespace:read-job", missing=404),
    Row("GET", "/ui/api/database/db", "namespace:read-job&variables:read", 404),
    Row("GET", "/ui/api/database-history/{job}", "namespace:read-job"),
    Row("GET", "/ui/api/variable-users/app", "namespace:read-job&namespace:list-jobs"),
    Row("GET", "/ui/api/silence-warning/servers", "namespace:read-job"),
    Row("GET", "/ui/api/drain-volumes/{node}", "namespace:read-job"),
    Row("PUT", "/ui/api/role-policy/viewer", "management"),
]
"""The web UI's private operations, which are not part of the API."""

UNTESTED_ROUTES = {
    "/v1/acl/token/onetime": "it makes a token for whoever has one; test_acl_callers.py",
    "/v1/agent/admin-token": "it requires a proof instead of a token; test_lost_first_host.py",
    "/v1/acl/login": "a failed login waits for its limit; test_logins.py",
    "/v1/acl/oidc/auth-url": "the same",
    "/v1/acl/oidc/complete-auth": "the same",
    "/v1/cluster/join": "who has no join token is refused, whatever else he has; test_joining.py",
    "/v1/openapi.json": "it shows the same to all; test_run_files.py",
    "/ui": "it shows the same to all",
    "/ui/{rest:.*}": "it shows the same to all",
}
"""Routes that the matrix leaves out, and where they are tested."""
