"""Which ACL policies are accepted, how they are read, and what they grant."""

import copy
import itertools
import json

from tests.compare.agent import ApiError
from tests.compare.cases import cases, in_parallel, multiline
from tests.compare.job_reading import parse
from tests.compare.management import management
from tests.compare.probes.agent_files import EFFECTIVE
from tests.compare.probes.job_files import fields, job_file
from tests.compare.registry import probe

_NUMBERS = itertools.count()


def apply(agent, rules):
    """Return the policy as the server stores it, or None if it is rejected."""
    name = f"policy-{next(_NUMBERS)}"
    try:
        agent.call(f"/v1/acl/policy/{name}", {"Name": name, "Rules": rules})
    except ApiError:
        return None
    return agent.call(f"/v1/acl/policy/{name}")


def described(policy):
    if policy is None:
        return "rejected"
    description = {}
    for path, value in fields(policy["RulesJSON"] | {"Raw": ""}).items():
        description.setdefault(path.rstrip(".0123456789"), set()).add(value)
    return json.dumps(
        {path: " ".join(sorted(values)) for path, values in sorted(description.items())}
    )


@probe(config=EFFECTIVE)
def syntax(agent):
    texts = {name: multiline(text) for name, text in cases("acl_syntax.txt").items()} | {
        "empty": ""
    }
    return in_parallel(lambda _, text: described(apply(management(agent), text)), texts)


def allowed(agent, *request):
    try:
        agent.text(*request)
    except ApiError as error:
        return "Permission denied" not in error.body
    return True


@probe(config=EFFECTIVE)
def grants(agent):
    job = {"Job": parse(management(agent), job_file("")) | {"Stop": True}}
    agent.call("/v1/jobs", job)
    requests = {
        "list-jobs": ("/v1/jobs",),
        "read-job": ("/v1/job/j",),
        "parse": ("/v1/jobs/parse", {"JobHCL": job_file("")}),
        "validate": ("/v1/validate/job", job),
        "plan": ("/v1/job/j/plan", job),
        "register": ("/v1/jobs", job),
        "dispatch": ("/v1/job/j/dispatch", {"JobID": "j"}),
        "read-scale": ("/v1/job/j/scale",),
        "scale": ("/v1/job/j/scale", {"Target": {"Group": "g"}, "Message": "probe"}),
        "scaling-policies": ("/v1/scaling/policies",),
        "stop": ("/v1/job/missing", None, "DELETE"),
        "purge": ("/v1/job/missing?purge=true", None, "DELETE"),
        "services": ("/v1/services",),
        "read-namespace": ("/v1/namespace/default",),
        "csi-volumes": ("/v1/volumes?type=csi",),
        "list-plugins": ("/v1/plugins?type=csi",),
        "read-plugin": ("/v1/plugin/csi/missing",),
        "read-variable": ("/v1/var/a/b",),
        "write-variable": ("/v1/var/a/b", {"Items": {"a": "b"}}),
        "destroy-variable": ("/v1/var/a/b", None, "DELETE"),
        "nodes": ("/v1/nodes",),
        "read-pool": ("/v1/node/pool/default",),
        "write-pool": ("/v1/node/pool/other", {"Name": "other"}),
        "agent": ("/v1/agent/self",),
        "scheduler": ("/v1/operator/scheduler/configuration",),
        "keyring": ("/v1/operator/keyring/keys",),
    }

    def granted(_, text):
        policy = apply(agent, multiline(text))
        if policy is None:
            return "rejected"
        user = copy.copy(agent)
        token = agent.call("/v1/acl/token", {"Type": "client", "Policies": [policy["Name"]]})
        user.token = token["SecretID"]
        return " ".join(
            operation for operation, request in requests.items() if allowed(user, *request)
        )

    return in_parallel(granted, cases("acl_grants.txt"))
