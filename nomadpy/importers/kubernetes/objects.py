"""Index manifest objects by kind and name, and parse their quantities and selectors."""

import base64
import math
import re

from nomadpy.importers.inputs import Inputs
from nomadpy.importers.source import Field

_QUANTITY = re.compile(
    r"\+?(\d{1,18}(?:\.\d*)?|\.\d+)(?:([eE][-+]?\d{1,2})|([mkMGT]|[KMGT]i))?", re.ASCII
)
_UNITS = {"": 1, "m": 1e-3, "k": 1e3, "M": 1e6, "G": 1e9, "T": 1e12}
_UNITS |= {"Ki": 2**10, "Mi": 2**20, "Gi": 2**30, "Ti": 2**40}
_DEPLOY_HOOKS = ("pre-install", "post-install", "pre-upgrade", "post-upgrade")
_WITHOUT_EFFECT = {
    **dict.fromkeys(
        ("ConfigMap", "Secret", "PersistentVolumeClaim"), "no pod in the imported files uses it"
    ),
    **dict.fromkeys(
        ("ServiceAccount", "Role", "RoleBinding", "ClusterRole", "ClusterRoleBinding"),
        "it grants access to the Kubernetes API, which does not exist here",
    ),
    **dict.fromkeys(
        ("ServiceMonitor", "PodMonitor", "PrometheusRule"),
        "only Prometheus reads it; use its Nomad service discovery instead",
    ),
    "PodSecurityPolicy": "the nodes' settings and the stack's grants decide what containers may do",
    "PriorityClass": "set priority in the job",
    "Gateway": "the cluster's ingress serves the routes, with automatic certificates",
}
_UNUSED = {
    **dict.fromkeys(
        ("PersistentVolume", "StorageClass"),
        "it is imported only if it names a CSI driver and a claim in the imported files uses it",
    ),
}


class Objects:
    """All objects in the imported files."""

    def __init__(self, inputs: Inputs) -> None:
        self._namespace = inputs.namespace or "default"
        self._all: dict[tuple[str, str, str], Field] = {}
        self._used: set[Field] = set()
        for document in inputs.documents(keep_repeats=True):
            self._add(document)

    def _add(self, document: Field) -> None:
        document.ignore("apiVersion", "status")
        kind, metadata = document["kind"].required(), document["metadata"]
        metadata.ignore(
            "uid", "resourceVersion", "generation", "creationTimestamp", "managedFields", "selfLink"
        )
        if kind.endswith("List"):
            for item in document["items"]:
                self._add(item)
            return
        name = (metadata["name"] or metadata["generateName"]).text()
        start = len(document.path)
        for field in document.walk():
            field.path = f"{kind}/{name} {field.path[start:].lstrip('.')}".strip()
        if (hooks := helm_hooks(metadata)) and hooks.isdisjoint(_DEPLOY_HOOKS):
            document.omit("Helm does not create this hook when it installs or upgrades a chart")
            return
        first = self._all.setdefault((kind, self.namespace(document), name), document)
        if first is not document:
            raise document.error(f"is also defined at {first.place}; remove one")

    def namespace(self, document: Field) -> str:
        """Return an object's namespace."""
        return document["metadata"]["namespace"].text() or self._namespace

    def of_kind(self, *kinds: str) -> list[Field]:
        """Return the objects of these kinds, and mark them as used."""
        manifests = [manifest for key, manifest in self._all.items() if key[0] in kinds]
        self._used.update(manifests)
        return manifests

    def peek(self, kind: str) -> list[Field]:
        """Return the objects of a kind without marking them as used."""
        return [manifest for key, manifest in self._all.items() if key[0] == kind]

    def policies(self) -> list[Field]:
        """Return the objects that can attach to a gateway or a route."""
        return [manifest for key, manifest in self._all.items() if key[0].endswith("Policy")]

    def use(self, document: Field) -> None:
        """Mark an object as used."""
        self._used.add(document)

    def find(self, kind: str, namespace: str, name: str) -> Field | None:
        """Look up an object, and mark it as used."""
        manifest = self._all.get((kind, namespace, name))
        if manifest is not None:
            self._used.add(manifest)
        return manifest

    def used(self) -> list[Field]:
        """Return the objects that are marked as used."""
        return [document for document in self._all.values() if document in self._used]

    def report_unused(self) -> None:
        """Report every object that nothing references."""
        for (kind, _, _), manifest in self._all.items():
            if manifest in self._used:
                continue
            group = str(manifest["apiVersion"].value).partition("/")[0]
            if kind in _WITHOUT_EFFECT:
                manifest.omit(_WITHOUT_EFFECT[kind])
            elif "." in group and not group.endswith(".k8s.io"):
                manifest.skip(
                    "this kind needs an operator, which cannot run without the Kubernetes API"
                )
            else:
                manifest.skip(_UNUSED.get(kind, "this kind is not supported"))


def helm_hooks(metadata: Field) -> set[str]:
    """Return the occasions on which Helm creates an object, or none if it is not a hook."""
    annotations = metadata["annotations"].value
    hook = annotations.get("helm.sh/hook") if isinstance(annotations, dict) else None
    return set(hook.text().lower().replace(",", " ").split()) if hook and hook.is_text else set()


def name_of(document: Field) -> str:
    """Return an object's name."""
    metadata = document["metadata"]
    return metadata["name"].text() or metadata["generateName"].text() or metadata["name"].required()


def data_of(document: Field) -> dict[str, bytes]:
    """The items of a ConfigMap or Secret."""
    document.ignore("type", "immutable")
    secret = document["kind"].text() == "Secret"
    encoded, plain = ("data", "stringData") if secret else ("binaryData", "data")
    data = {}
    for key, item in document[encoded].entries().items():
        try:
            data[key] = base64.b64decode("".join(item.text().split()), validate=True)
        except ValueError:
            raise item.error(f"is not valid base64; encode it or move it to {plain}") from None
    return data | {key: value.encode() for key, value in document[plain].mapping().items()}


def quantity(field: Field) -> float:
    """Parse a quantity as cores or bytes, or return 0 if it is unset."""
    match = _QUANTITY.fullmatch(field.text("0").strip())
    if match is None:
        raise field.invalid("a quantity such as 250m, 2 or 128Mi")
    return float(match[1] + (match[2] or "")) * _UNITS[match[3] or ""]


def share(field: Field, total: int, default: str, *, up: bool) -> int:
    """A number, or a percentage of `total` that is rounded up or down."""
    match = re.fullmatch(r"(\d{1,6})(%?)", field.text(default))
    if match is None:
        raise field.invalid("a number or a percentage")
    exact = int(match[1]) * total / 100 if match[2] else int(match[1])
    return math.ceil(exact) if up else math.floor(exact)


def selects(selector: Field, labels: dict[str, str]) -> bool:
    """Whether a label selector matches."""
    results = [selector["matchLabels"].mapping().items() <= labels.items()]
    for expression in selector["matchExpressions"]:
        key = expression["key"].required()
        is_listed = labels.get(key) in expression["values"].texts()
        meanings = {
            "In": is_listed,
            "NotIn": not is_listed,
            "Exists": key in labels,
            "DoesNotExist": key not in labels,
        }
        results.append(expression["operator"].choice(meanings, False))
    return bool(selector) and all(results)
