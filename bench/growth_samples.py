"""Decide how the growth benchmark runs each command and route, or why it does not.

A sample is a command line, or `METHOD PATH [JSON]`. `{name}` stands for a field of growth_cluster.Subjects. A GET route needs
no sample unless it has required parameters. Every command must be listed, because the registry does not say which only read.
"""

import re
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from nomadpy.api.routes import web_permissions
from nomadpy.cli.registry import COMMANDS, find
from nomadpy.ui_worker.operations import OPERATIONS
from tests.support.wire.route_table import MISSING, read_routes

CHANGES_STATE = "It changes state"
UNLISTED = "bench/growth_samples.py has neither a sample nor a reason"

_COMMAND_SAMPLES = """
acl auth-method list
acl binding-rule list
acl policy info {policy}
acl policy list
acl policy self
acl role info {role}
acl role list
acl token info {accessor}
acl token list
acl token self
agent-info
alerts
alerts channel list
alerts silence list
alloc checks {alloc}
alloc fs {alloc} alloc/logs
alloc logs {alloc}
alloc logs -tail -n 5 {alloc}
alloc logs -tail -n 5 -job {job}
alloc stats {alloc}
alloc status {alloc}
backup status
cluster apply -yes described
cluster export -name growth out
cluster plan described
cluster revocations
cluster settings
cluster status
cluster token history
cluster token list
deployment list
deployment status {deployment}
doctor
eval explain {eval}
eval list
eval list -job {job}
eval status {eval}
framework list
framework role list
image list
ingress certificate list
ingress middleware list
ingress routes
job allocs {job}
job allocs wide
job deployments {job}
job explain job-1
job graph
job graph {job}
job history -p {job}
job inspect {job}
job logs -n 5 {job}
job plan shop.nomad.hcl
job scaling-events {job}
job status
job status {job}
job status queue
job status wide
job usage {job}
job validate shop.nomad.hcl
kv export
kv get {path}
kv list
namespace inspect {namespace}
namespace list
namespace status {namespace}
network check {job} job-0
network exposure
network status
node config -servers
node identity get {node}
node meta read -node-id {node}
node pool info {pool}
node pool jobs default
node pool list
node pool nodes default
node status
node status -allocs
node status {node}
node usage {node}
operator api /v1/job/{job}
operator autopilot get-config
operator autopilot health
operator capacity
operator fault list
operator loops
operator metrics
operator raft list-peers
operator root keyring list
operator scheduler get-config
operator snapshot key
operator snapshot save out
plugin status
postgres status
quota inspect {quota}
quota list
quota status {quota}
rebalance
recommendation info {recommendation}
recommendation list
registry list
runs list queue
runs list -state failed queue
runs status {run}
runs stdout {run}
scaling policy info {scaling_policy}
scaling policy list
sentinel list
sentinel read {policy}
server members
service info {service}
service list
service usage {service}
simulate change -job-stop {job}
stack apply -detach plan.json
stack env list {stack}
stack grants
stack history {stack}
stack logs -n 5 {stack}
stack ls
stack outdated {stack}
stack plan -f shop.nomad.hcl -name {stack}
stack promote -detach -f shop.nomad.hcl -to-namespace production {stack}
stack ps {stack}
stack rollback -dry-run {stack}
stack services {stack}
status {job}
status {alloc}
top -once
top -once nodes
ui -show-url {job}
var get {path}
var list
volume claim list
volume copy list
volume status
volume status {volume}
waste
"""

INPUT = "described"
"""The directory that a preparation may create. It is removed before the next one."""
PREPARATIONS = {
    f"cluster apply -yes {INPUT}": f"cluster export -name growth {INPUT}",
    f"cluster plan {INPUT}": f"cluster export -name growth {INPUT}",
    "stack apply -detach plan.json": "stack plan -f shop.nomad.hcl -name {stack} -out plan.json",
}
"""The command that writes a sample's input, at each size."""

_NO_STREAMS = "It is a stream or an interactive session, so it has no final answer"
_NO_BACKUPS = "It needs backups or replicas, which take an S3 server or a second real node"
_NO_SUBJECT = "The benchmark's cluster has no such object"
_NO_DOCKER = "It needs Docker"
_NO_INGRESS = "It needs an ingress with traffic"
_REACHES_HOSTS = "It sends packets to other hosts"

_COMMANDS_NOT_RUN = {
    _NO_STREAMS: "event stream, monitor, open, port-forward, stack open",
    _NO_BACKUPS: """backup recovery-file, backup undelete, backup verify, volume backup list, volume copy restore,
        volume replica list""",
    _NO_SUBJECT: """acl auth-method info, acl binding-rule info, framework status, monitor export, node pool scaling,
        operator gossip keyring list, volume snapshot list, cluster ca""",
    _NO_INGRESS: "ingress requests, ingress traffic, stack requests, stack traffic",
    _NO_DOCKER: "export, postgres backups, postgres ca, postgres dump, postgres job, stack export",
    "It runs for a set duration, and saves every list": "operator debug",
    "It runs the same code as the `stack` command of that name": "env list, outdated, ps, requests, traffic",
    "It does not contact the cluster": """cluster download, completion, config validate, context delete, context import,
        context list, context use, fmt, import, job init, node pool init, operator gossip keyring generate,
        operator snapshot inspect, operator snapshot keygen, operator snapshot redact, operator snapshot state,
        operator snapshot verify, quota init, tls ca create, tls ca info, tls cert create, tls cert info, var init, version,
        volume init""",
    CHANGES_STATE: """acl auth-method create, acl auth-method delete, acl auth-method update, acl binding-rule create,
        acl binding-rule delete, acl binding-rule update, acl bootstrap, acl policy apply, acl policy delete, acl role create,
        acl role delete, acl role update, acl token create, acl token delete, acl token update, agent, alerts channel add,
        alerts channel delete, alerts channel test, alerts silence add, alerts silence delete, alloc exec, alloc pause,
        alloc restart, alloc signal, alloc stop, backup disable, backup enable, backup restore, backup rotate-keys, backup run,
        backup test, chaos, context admin, context save, context share, demo, cluster finalize, cluster import-ca, cluster init,
        cluster add, cluster address, cluster move-data, cluster recover, cluster remove, cluster reboot, cluster repair,
        cluster replace, cluster upgrade, cluster join, cluster restore, cluster revoke, cluster rotate-ca,
        cluster rotate-credentials, cluster set, cluster unset, cluster token create, cluster token delete, deployment fail,
        deployment pause, deployment promote, deployment resume, deployment unblock, down, eval delete, framework role apply,
        framework role delete, framework teardown, job action, job dispatch, job eval, job periodic force, job promote,
        job restart, job revert, job rollback, job run, job scale, job start, job stop, job tag apply, job tag unset, job token,
        image delete, image push, ingress certificate delete, ingress certificate renew, ingress certificate retry,
        ingress certificate upload, ingress login, ingress middleware apply, ingress middleware delete, kv delete, kv import,
        kv put, login, mapreduce, migrate-from, namespace apply, namespace delete, network disable, network enable,
        network release, node cleanup, node drain, node eligibility, node identity renew, node intro create, node lost,
        node meta apply, node pool apply, node pool delete, node revoke, operator autopilot set-config, operator fault,
        operator fault stop, operator gossip keyring install, operator gossip keyring remove, operator gossip keyring use,
        operator raft remove-peer, operator raft transfer-leadership, operator root keyring remove,
        operator root keyring rotate, operator snapshot restore, operator scheduler set-config, postgres attach,
        postgres backup, postgres config, postgres create, postgres delete, postgres detach, postgres extension,
        postgres import, postgres psql, postgres restart, postgres restore, postgres rotate, postgres scale,
        postgres switchover, postgres update, quota apply, quota delete, registry login, registry logout, recommendation apply,
        recommendation dismiss, sentinel apply, sentinel delete, server force-leave, server join, service delete, setup vault,
        simulate nodes, stack deploy, stack env set, stack env unset, stack exec, stack grant, stack revoke, stack cp,
        stack redeploy, stack restart, stack scale, stack rm, stack run, system gc, system reconcile summaries, env set,
        env unset, cp, redeploy, restart, rollback, runs cancel, runs delete, runs retry, scale, up, var lock, var purge,
        var put, var set, var unset, volume backup create, volume backup delete, volume backup restore, volume backup schedule,
        volume cancel, volume claim delete, volume copy delete, volume create, volume delete, volume deregister, volume detach,
        volume move, volume recover, volume register, volume replica disable, volume replica enable, volume replica restore,
        volume resolve, volume snapshot create, volume snapshot delete""",
}

_ROUTE_SAMPLES = {
    "GET /v1/jobs": ("", "?per_page=20", "?prefix=logger"),
    "GET /v1/jobs/statuses": ("", "?per_page=20"),
    "GET /v1/jobs/logs": ("?job={job}&grep=0000042$",),
    "GET /v1/job/{job}/submission": ("?version=1",),
    "GET /v1/job/{job}/runs": (
        "/v1/job/queue/runs?per_page=20",
        "/v1/job/queue/runs?state=failed",
    ),
    "GET /v1/allocations": ("", "?per_page=20", "?filter=JobID=={job}"),
    "GET /v1/deployments": ("", "?per_page=20"),
    "GET /v1/evaluations": ("", "?per_page=20", "?job={job}"),
    "GET /v1/nodes": ("", "?per_page=10"),
    "GET /v1/client/fs/ls/{alloc}": ("?path=alloc/logs",),
    "GET /v1/client/fs/stat/{alloc}": ("?path=alloc/logs/task.stdout.0",),
    "GET /v1/client/fs/cat/{alloc}": ("?path=alloc/logs/task.stdout.0",),
    "GET /v1/client/fs/readat/{alloc}": ("?path=alloc/logs/task.stdout.0&offset=0&limit=1000",),
    "GET /v1/client/fs/logs/{alloc}": ("?task=task&type=stdout&origin=end&offset=1000",),
    "GET /v1/client/volumes/digest": ("?node_id={node}&volume_id={volume}",),
    "GET /v1/volumes": ("?type=host",),
    "GET /v1/plugins": ("?type=csi",),
    "GET /v1/network/check": ("?from={job}&to=job-0",),
    "GET /v1/scaling/policy/{id}": ("/v1/scaling/policy/{scaling_policy}",),
    "GET /v1/scaling/policies": ("", "?job={job}"),
    "GET /v1/quota/usage/{name}": ("/v1/quota/usage/{quota}",),
    "GET /v1/acl/role/name/{name}": ("/v1/acl/role/name/{policy}",),
    "GET /v1/kv/entry": ("?key={path}",),
    "GET /v1/releases": ("", "?stack={stack}"),
    "GET /v1/usage": ("?by=namespace", "?by=job&job={job}"),
    "GET /ui/api/stack-rollback/{stack}": ("?release=1",),
    "GET /ui/api/job-rollback/{stack}": ("/ui/api/job-rollback/{job}",),
    "GET /ui/api/variable-users/{stack}": ("/ui/api/variable-users/app%2Fitem-0",),
    "GET /ui/api/silence-warning/{stack}": ("/ui/api/silence-warning/job%2F{job}",),
    "GET /ui/api/drain-volumes/{stack}": ("/ui/api/drain-volumes/{node}",),
    "PUT /v1/search": (' {"Prefix": "{job}", "Context": "all"}',),
    "PUT /v1/search/fuzzy": (' {"Text": "{job}", "Context": "all"}',),
    "PUT /v1/images/lookup": (' {"Digests": []}',),
    "PUT /v1/job/{job}/runs/delete": ("/v1/job/queue/runs/delete?older_than=24h",),
    "PUT /v1/releases/rollback": (' {"Stack": "{stack}", "RollbackTo": 1, "DryRun": true}',),
    "PUT /v1/stack/{name}/promotions": (' {"Release": 2, "Target": "production"}',),
    "PUT /v1/stacks/secrets/match": (' {"Path": "nomad/jobs/shop", "Items": {"key": "value"}}',),
    "PUT /v1/stacks/secrets/store": (
        ' {"Path": "nomad/jobs/shop/~0123456789ab", "Items": {"key": "value"}}',
    ),
    "DELETE /v1/stack/{name}": ("/v1/stack/absent",),
}
"""Each sample is a whole path, or what follows the route's own path."""

_ROUTES_NOT_RUN = {
    _NO_STREAMS: """GET /v1/agent/monitor, GET /v1/client/allocation/{alloc}/exec,
        GET /v1/client/allocation/{alloc}/port-forward, GET /v1/client/allocation/{alloc}/relay,
        GET /v1/client/fs/stream/{alloc}, GET /v1/event/stream, GET /v1/executor/stream, GET /v1/framework/{id}/stream,
        GET /v1/job/{job}/action""",
    _NO_BACKUPS: """GET /v1/backup/database, GET /v1/backup/recovery-file, GET /v1/volume/host/{volume}/backups,
        GET /v1/volume/host/{volume}/move, GET /v1/volume/host/{volume}/recover, GET /v1/volume/host/{volume}/restore,
        GET /ui/api/stack-restore/{stack}""",
    _NO_SUBJECT: """GET /v1/acl/auth-method/{name}, GET /v1/acl/binding-rule/{id}, GET /v1/agent/faults/{id},
        GET /v1/agent/monitor/export, GET /v1/fault/{id}, GET /v1/faults/addresses/{id}, GET /v1/framework/{id},
        GET /v1/image/{image}, GET /v1/image/{image}/blob/{digest}, GET /v1/node/pool/{pool}/scaling, GET /v1/plugin/csi/{id},
        GET /v1/run/{id}/output, GET /v1/volume/csi/{id}, GET /v1/volumes/external, GET /v1/volumes/snapshot""",
    _NO_DOCKER: """GET /v1/client/compose-project, GET /ui/api/database/{stack}, GET /ui/api/database-history/{stack},
        GET /ui/api/stack-compose/{stack}, GET /ui/api/stack-redeploy/{stack}, GET /ui/api/stack-variables/{stack}""",
    "The benchmark's cluster does not have this feature": """GET /.well-known/openid-configuration, GET /v1/agent/keyring/list,
        GET /v1/client/allocation/{alloc}/pause, GET /v1/cluster/authority, GET /v1/cluster/ca-rotation""",
    _REACHES_HOSTS: "GET /v1/agent/doctor, GET /v1/network/tunnels",
    "It profiles the agent": "GET /debug/pprof/{profile}, GET /v1/agent/pprof/{profile}",
    "It returns files, whatever the cluster's size": "GET /ui/{path}, GET /v1/client/volumes/export",
    "The sample of a command sends it": """PUT /v1/cluster/directory/{name}, PUT /v1/cluster/plan, PUT /v1/job/{job}/plan,
        PUT /v1/rebalance, PUT /v1/simulate, PUT /v1/validate/job, GET /v1/operator/snapshot""",
}

_EXPECTED_GROWTH = {
    "It queries every node, because any may have the logs or usage of allocations that the servers have forgotten": (
        "job logs -n 5 {job}",
        "job usage {job}",
        "service usage {service}",
        "stack logs -n 5 {stack}",
        "waste",
        "GET /v1/jobs/logs?job={job}&grep=0000042$",
        "GET /v1/usage?by=job&job={job}",
        "GET /v1/usage?by=namespace",
        "GET /v1/usage/waste",
    ),
    "It checks every node, and reports a few": (
        "cluster status",
        "doctor",
        "eval explain {eval}",
        "job explain job-1",
        "GET /v1/evaluation/{eval}/explain",
        "GET /v1/job/{job}/explain",
    ),
    "It tries to move each allocation, up to a limit, and proposes a few moves": ("rebalance",),
    "It reads every job on the server, and returns a few": (
        "GET /ui/api/variable-users/app%2Fitem-0",
        "GET /v1/jobs/overview",
        'PUT /v1/search/fuzzy {"Text": "{job}", "Context": "all"}',
    ),
}
EXPECTED_GROWTH = {
    sample: reason for reason, samples in _EXPECTED_GROWTH.items() for sample in samples
}
"""The samples whose design makes their cost grow faster than their answer, with the reason."""


class Entry(NamedTuple):
    """A command or a route, with either its samples or the reason why it has none."""

    name: str
    samples: tuple[str, ...]
    reason: str


def entries() -> list[Entry]:
    """Return an entry for every command and route."""
    return [*_command_entries(), *_route_entries()]


def listed_names() -> set[str]:
    """Return the commands and routes that this module's tables name."""
    commands = {find(line.split())[0] or line for line in _COMMAND_SAMPLES.strip().splitlines()}
    return {*commands, *_ROUTE_SAMPLES, *_reasons(_COMMANDS_NOT_RUN), *_reasons(_ROUTES_NOT_RUN)}


def fill(sample: str, subjects: Mapping[str, str]) -> str:
    """Replace a sample's placeholders. Raises KeyError for an unknown one."""
    return re.sub(r"\{(\w+)\}", lambda match: subjects[match[1]], sample)


def _reasons(names_by_reason: Mapping[str, str]) -> dict[str, str]:
    return {
        " ".join(name.split()): reason
        for reason, names in names_by_reason.items()
        for name in names.split(",")
    }


def _command_entries() -> Iterable[Entry]:
    lines = _COMMAND_SAMPLES.strip().splitlines()
    commands = {line: find(line.split())[0] for line in lines}
    reasons = _reasons(_COMMANDS_NOT_RUN)
    for name in COMMANDS:
        samples = tuple(line for line in lines if commands[line] == name)
        yield Entry(name, samples, "" if samples else reasons.get(name, UNLISTED))


def _route_entries() -> Iterable[Entry]:
    # The route table expands the registry's catch-all routes, such as /v1/job/{rest}.
    names = [f"{row.methods[0]} {row.path}" for row in read_routes() if row.path not in MISSING]
    names += [f"{method} /ui/api/{operation}/{{stack}}" for method, operation in OPERATIONS]
    names.append(f"GET {web_permissions.ROUTE.path}")
    reasons = _reasons(_ROUTES_NOT_RUN)
    for name in dict.fromkeys(names):
        method, path = name.split()
        if name in reasons or (method != "GET" and name not in _ROUTE_SAMPLES):
            yield Entry(name, (), reasons.get(name, CHANGES_STATE))
            continue
        # In /v1/release/{id}, the subject is {release}.
        path = re.sub(r"(\w+)/\{(?:id|name)\}", r"\1/{\1}", path)
        targets = (
            target if target.startswith("/") else path + target
            for target in _ROUTE_SAMPLES.get(name, ("",))
        )
        yield Entry(name, tuple(f"{method} {target}" for target in targets), "")
