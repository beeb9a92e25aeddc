"""The ready-made roles that `context share` and the web UI give to teammates."""

import json

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError

ROLE_POLICIES = {
    "viewer": """\
namespace NAME {
  policy       = "read"
  capabilities = ["read-logs"]
}

node { policy = "read" }
""",
    "planner": """\
namespace NAME {
  policy       = "read"
  capabilities = ["plan-job"]

  variables {
    path "nomad/jobs/*" { capabilities = ["list"] }
    path "nomad/jobs/~stack-*" { capabilities = ["list", "read"] }
  }
}

node { policy = "read" }
""",
    "on-call": """\
namespace NAME {
  policy       = "read"
  capabilities = ["read-logs", "alloc-lifecycle", "scale-job", "revert-job"]

  variables {
    path "nomad/jobs/*" { capabilities = ["list"] }
    path "nomad/jobs/~stack-*" { capabilities = ["list", "read", "write", "destroy"] }
  }
}

node { policy = "read" }
""",
    "ci": """\
namespace NAME {
  policy       = "read"
  capabilities = ["submit-job", "read-logs", "host-volume-create", "csi-mount-volume", "csi-write-volume"]

  variables {
    path "nomad/jobs/*" { capabilities = ["list", "write", "destroy"] }
    path "nomad/jobs/~env-*" { capabilities = ["list"] }
    path "nomad/jobs/~env-*/~files" { capabilities = ["list", "write", "destroy"] }
    path "nomad/jobs/~stack-*" { capabilities = ["list", "read", "write", "destroy"] }
    path "nomad/jobs/~preview-*" { capabilities = ["list", "read", "write", "destroy"] }
    path "nomad/jobs/~restore-*" { capabilities = ["list", "read"] }
  }
}

host_volume "*" { policy = "write" }
node { policy = "read" }
plugin { policy = "read" }
""",
    "deployer": """\
namespace NAME {
  policy = "write"

  variables {
    path "*" { capabilities = ["list", "read", "write", "destroy"] }
  }
}

host_volume "*" { policy = "write" }
node { policy = "read" }
plugin { policy = "read" }
""",
}
ROLE_POLICIES["cluster-planner"] = (
    ROLE_POLICIES["planner"].replace("NAME", '"*"')
    + 'operator { capabilities = ["plan-cluster"] }\n'
)


def ensure_policy(client: Client, role: str, namespace: str) -> str:
    """Create the role's policy unless it exists, and return its name."""
    client.get(f"/v1/namespace/{escaped(namespace)}", doing=f'reading namespace "{namespace}"')
    name = f"nomadpy-{role}-{namespace}"
    path = f"/v1/acl/policy/{escaped(name)}"
    rules = ROLE_POLICIES[role].replace("NAME", json.dumps(namespace))
    try:
        if client.get(path, doing="reading the role's policy")["Rules"] != rules:
            client.warn(
                f'Warning: Policy "{name}" has been customized. The token gets its current rules.'
            )
    except ApiError as error:
        if error.code != 404:
            raise
        policy = {"Name": name, "Description": f"The ready-made {role} role", "Rules": rules}
        client.put(path, policy, doing="creating the role's policy")
    return name
