"""Unsupported consul-template functions, each with the missing feature and an alternative."""

from __future__ import annotations

_CONSUL = "it requires Consul"
_CERTIFICATE = "a task's own certificate is in ${NOMAD_TASK_CERT_FILE}"

_GROUPS = (
    (
        "Consul",
        "key keyExists keyOrDefault ls safeLs tree safeTree byKey explode",
        f"{_CONSUL}; store the values in a variable and read it with nomadVar",
    ),
    ("Consul", "caRoots caLeaf connect", f"{_CONSUL}; {_CERTIFICATE}"),
    (
        "Consul",
        "node nodes datacenters",
        f'{_CONSUL}; use env to read node attributes, as in env "node.datacenter"',
    ),
    ("Consul", "partitions peerings exportedServices importedServices", _CONSUL),
    ("Consul", "byMeta", f"{_CONSUL} service metadata; use byTag"),
    (
        "host access",
        "sockaddr",
        'it reads the agent\'s network interfaces; use env "attr.unique.network.ip-address"',
    ),
    ("host access", "plugin", "it runs programs on the host; use a prestart task"),
    ("host access", "writeToFile", "it writes files as the agent; use one template block per file"),
    ("host access", "spew_printf", "it writes to the agent's output; use spew_sprintf"),
    (
        "key generation",
        "sprig_genPrivateKey sprig_genCA sprig_genCAWithKey sprig_genSelfSignedCert "
        "sprig_genSelfSignedCertWithKey sprig_genSignedCert sprig_genSignedCertWithKey",
        "each render would generate a different key; generate it once and store it in a variable",
    ),
)

REASONS = {name: reason for _, names, reason in _GROUPS for name in names.split()}
FEATURES = {name: feature for feature, names, _ in _GROUPS for name in names.split()}
