"""Find the pods that need the Kubernetes API, from the permissions of their service accounts."""

from nomadpy.importers.kubernetes.objects import Objects, name_of
from nomadpy.importers.kubernetes.pod import Pod
from nomadpy.importers.source import Field

_ADMISSION_RESOURCES = {"podsecuritypolicies", "securitycontextconstraints"}
"""A rule for these lets a pod be created, and says nothing about what it does."""


def account_for_api_access(pod: Pod) -> None:
    """Report a pod that has API credentials with permissions, and set its `needs_api`."""
    objects, spec = pod.objects, pod.spec
    field = spec["serviceAccountName"] or spec["serviceAccount"]
    spec.ignore("serviceAccount")
    name = field.text() or "default"
    account = objects.find("ServiceAccount", pod.namespace, name)
    if not _has_token(spec, account):
        return
    if _has_permissions(objects, pod.namespace, name):
        pod.needs_api = True
        (field or spec).blocks(
            "this workload needs the Kubernetes API, which does not exist here, so it will not work; "
            "turn off the feature that uses the API, and the chart's RBAC rules"
        )
    elif account is None and name != "default":
        field.blocks(
            "the account is not in the imported files; if this workload needs the Kubernetes API, it will not work, "
            "and otherwise set automountServiceAccountToken to false"
        )


def _has_token(spec: Field, account: Field | None) -> bool:
    by_default = account is None or account["automountServiceAccountToken"].flag(True)
    is_mounted = spec["automountServiceAccountToken"].flag(by_default)
    sources = (source for volume in spec["volumes"] for source in volume["projected"]["sources"])
    return is_mounted or any(source["serviceAccountToken"] for source in sources)


def _has_permissions(objects: Objects, namespace: str, account: str) -> bool:
    """Subjects are matched by name only, because `helm template` and the import may use different namespaces."""
    names = {
        account,
        f"system:serviceaccount:{namespace}:{account}",
        f"system:serviceaccounts:{namespace}",
        "system:serviceaccounts",
    }
    return any(
        subject["name"].text() in names and _grants_access(objects, binding)
        for binding in (*objects.peek("RoleBinding"), *objects.peek("ClusterRoleBinding"))
        for subject in binding["subjects"]
    )


def _grants_access(objects: Objects, binding: Field) -> bool:
    """A role that is not in the files, such as `view`, may allow anything."""
    reference = binding["roleRef"]
    roles = objects.peek(reference["kind"].text())
    roles = [role for role in roles if name_of(role) == reference["name"].text()]
    rules = [rule for role in roles for rule in role["rules"]]
    return (
        not roles
        or any(role["aggregationRule"] for role in roles)
        or any(not set(rule["resources"].texts() or [""]) <= _ADMISSION_RESOURCES for rule in rules)
    )
