from typing import Any

import pytest

from nomadpy.jobspec.canonical.canonicalize import canonicalize
from nomadpy.server.workloads.job_admission.unsupported import refused, without_effect


def notes(
    group: dict[str, Any] | None = None, task: dict[str, Any] | None = None, **job: Any
) -> list[str]:
    task = {"Name": "t", "Driver": "raw_exec", "Config": {"command": "/bin/true"}, **(task or {})}
    raw = {
        "ID": "j",
        "Type": "batch",
        "TaskGroups": [{"Name": "g", "Tasks": [task], **(group or {})}],
        **job,
    }
    return without_effect(canonicalize(raw))


def test_fully_supported_job_has_no_warnings() -> None:
    assert notes() == []
    assert notes(Periodic={"Enabled": True, "Spec": "@daily"}) == []
    assert notes(ParameterizedJob={}) == []
    assert notes({"Services": [{"Name": "web"}]}) == []
    assert notes(Type="service", group={"Networks": [{"DynamicPorts": [{"Label": "http"}]}]}) == []


def test_ignored_fields_are_reported_with_their_location() -> None:
    update = {"Canary": 1, "MaxParallel": 1, "AutoPromote": True, "AutoRevert": True}
    assert notes({"Update": update}, Type="service") == []
    assert notes(task={"Vault": {}}) == []
    (note,) = notes(task={"Resources": {"SecretsMB": 5}})
    assert note.startswith('group "g": task "t": resources.secrets has no effect')
    assert notes(task={"Templates": [{"EmbeddedTmpl": "x", "DestPath": "local/f"}]}) == []


def test_unsupported_connect_features_are_rejected_by_name() -> None:
    def reasons(**service: Any) -> list[str]:
        task = {"Name": "t", "Driver": "raw_exec", "Services": [{"Name": "web", **service}]}
        return refused(canonicalize({"ID": "j", "TaskGroups": [{"Name": "g", "Tasks": [task]}]}))

    assert reasons() == reasons(Provider="nomad") == reasons(Provider="consul") == []
    (reason,) = reasons(Connect={"Native": True})
    assert "connect uses native, which is not supported" in reason
    sidecar = {"Proxy": {"Upstreams": [{"DestinationName": "api", "LocalBindPort": 9000}]}}
    assert reasons(Connect={"SidecarService": sidecar}) == []
    assert reasons(Connect={"SidecarService": {}}) == []
    (reason,) = reasons(
        Connect={"SidecarService": {"Proxy": {"Upstreams": [{"DestinationName": "a"}]}}}
    )
    assert "requires destination_name and local_bind_port" in reason


def ingress(*services: dict[str, Any], **kwargs: Any) -> dict[str, Any]:
    return {
        "Gateway": {"Ingress": {"Listeners": [{"Port": 80, "Services": list(services)}], **kwargs}}
    }


def sidecar(**proxy: Any) -> dict[str, Any]:
    return {"SidecarService": {"Proxy": proxy}}


PATH = {"Path": "/metrics", "LocalPathPort": 9000, "ListenerPort": "http"}


@pytest.mark.parametrize(
    ("connect", "words"),
    [
        (ingress({"Name": "api"}), ""),
        (sidecar(TransparentProxy={}, Expose={"Paths": [PATH]}), ""),
        (ingress({"Name": "*"}), "without exactly one named service"),
        (ingress({"Name": "a"}, {"Name": "b"}), "without exactly one named service"),
        (ingress({"Name": "a", "Hosts": ["a.example.org"]}), "with hosts"),
        (ingress({"Name": "a"}, TLS={"Enabled": True}), "with tls"),
        ({"Gateway": {"Terminating": {}}}, "a terminating gateway"),
        ({"Gateway": {"Mesh": {}}}, "a mesh gateway"),
        (sidecar(TransparentProxy={"NoDNS": True}), "no_dns"),
        (sidecar(Expose={"Paths": [{**PATH, "Protocol": "http2"}]}), 'protocol "http2"'),
        (sidecar(Expose={"Paths": [{**PATH, "ListenerPort": "x"}]}), "not a port label"),
    ],
)
def test_connect_is_accepted_only_where_the_proxy_can_provide_it(connect: Any, words: str) -> None:
    group = {
        "Name": "g",
        "Networks": [{"Mode": "bridge", "DynamicPorts": [{"Label": "http"}]}],
        "Services": [{"Name": "web", "Connect": connect}],
    }
    reasons = refused(canonicalize({"ID": "j", "TaskGroups": [group]}))
    assert [words in reason for reason in reasons] == ([True] if words else [])
