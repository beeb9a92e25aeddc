"""Workload identities: their files, variables and claims."""

import base64
import json

from tests.compare.jobs import SECOND, allocations, group, pairs, register, run, task
from tests.compare.registry import probe

SCRIPT = """
echo default=$(cat secrets/nomad_token); echo named=$(cat secrets/nomad_aws.jwt)
echo moved=$(cat local/moved.jwt); echo variable=$NOMAD_TOKEN; echo named_variable=$NOMAD_TOKEN_with_dash
"""
IDENTITIES = {
    "Identity": {"File": True, "Env": True},
    "Identities": [
        {"Name": "aws", "Audience": ["sts.example"], "File": True, "TTL": 3600 * SECOND},
        {
            "Name": "moved",
            "Audience": ["a", "${node.datacenter}"],
            "File": True,
            "Filepath": "local/moved.jwt",
        },
        {"Name": "with-dash", "Audience": ["b"], "Env": True},
    ],
}


def claims_of(alloc):
    observed = {}
    for name, token in pairs(alloc.output()).items():
        if not token:
            observed[name] = "no token"
            continue
        header, claims = (
            json.loads(base64.urlsafe_b64decode(f"{part}==")) for part in token.split(".")[:2]
        )
        issued = claims.pop("iat")
        claims |= {key: f"iat + {claims[key] - issued}" for key in ("nbf", "exp") if key in claims}
        observed[name] = claims | {"jti": bool(claims["jti"]), "alg": header["alg"]}
    return alloc.normalized(observed)


@probe
def claims(agent):
    return claims_of(run(agent, "claims", group(task(SCRIPT, **IDENTITIES))))


@probe
def dispatched(agent):
    register(agent, "report", group(task(SCRIPT, **IDENTITIES)), ParameterizedJob={})
    child = agent.call("/v1/job/report/dispatch", {})["DispatchedJobID"]
    return claims_of(allocations(agent, child, 1)["g"])
