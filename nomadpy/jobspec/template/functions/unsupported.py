"""Unsupported consul-template functions, each with the missing feature and an alternative."""

_GROUPS = (
    (
        "Consul Connect",
        "caRoots caLeaf connect",
        "Connect-native applications cannot use the built-in proxy's certificates; a task's own certificate is in "
        "${NOMAD_TASK_CERT_FILE}, and `service` lists instances",
    ),
    (
        "Consul Enterprise",
        "partitions peerings exportedServices importedServices",
        "admin partitions and cluster peering are not available",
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
