"""Record what consul-template renders from a real Consul, with the API responses that it rendered from.

Run as root, with `consul-template` on PATH: `unshare -n python -m tests.agent.template.record_consul`.
"""

import json
import subprocess
import tempfile
from pathlib import Path

from nomadpy.agent.template.host_addresses import host_addresses
from tests.support.consul.agents import real_consul
from tests.support.partners import partner

RECORDING = Path(__file__).with_name("consul_functions.json")
NETWORK = """
link set lo up
link add lan0 type veth peer name wan0
link add off0 type veth peer name off1
link set lan0 addrgenmode none
link set wan0 addrgenmode none
addr add 192.168.50.7/24 dev lan0
addr add 10.9.0.3/16 dev lan0
addr add fd00:1::5/64 dev lan0 nodad
addr add 172.20.1.9/28 dev wan0
addr add 8.8.4.9/24 dev wan0
addr add 100.64.3.1/32 dev wan0
addr add 10.77.0.1/8 dev off0
link set lan0 up
link set wan0 up
route add default via 172.20.1.1
"""
KEYS = {
    "app/name": "shop",
    "app/empty": "",
    "app/db/": "",
    "app/db/host": "db.internal",
    "app/db/port": "5432",
    "app/cache/ttl": "60",
    "application": "neighbor",
    "json": '{"b": [1, 2], "a": "é"}',
    "with space/kéy": "line one\r\nline two\n",
}
INSTANCES = [
    ("b", "10.0.0.2", "web-2", "passing", {"Tags": ["v2", "eu"], "Meta": {"env": "prod", "shard": "2"}}),
    ("a", "10.0.0.1", "web-1", "passing", {"Tags": ["v1.2"], "Address": "10.1.0.1", "Meta": {"env": "prod", "shard": "11"}, "Weights": {"Passing": 5, "Warning": 2}, "TaggedAddresses": {"wan": {"Address": "203.0.113.1", "Port": 443}}}),
    ("a", "10.0.0.1", "web-0", "warning", {"Tags": ["eu"]}),
    ("c", "10.0.0.3", "web-3", "critical", {"Meta": {"env": "dev"}}),
]  # fmt: skip
RESPONSES = [
    *(("key", name, f"kv/{name}") for name in ("app/name", "app/empty", "json", "none")),
    ("key", "with space/kéy", "kv/with%20space/k%C3%A9y"),
    *(("tree", name, f"kv/{name}?recurse") for name in ("app", "app/", "app/db", "none")),
    *(("health", name, f"health/service/{name}") for name in ("web", "none")),
    *(("node", name, f"catalog/node/{name}") for name in ("a", "none")),
    ("catalog", "", "catalog/services"),
    ("nodes", "", "catalog/nodes"),
    ("datacenters", "", "catalog/datacenters"),
]
TEMPLATES = r"""
{{ key "app/name" }}|{{ key "/app/name" }}|{{ key "app/empty" }}|{{ key "" }}
{{ key "with space/kéy" }}
{{ with key "json" | parseJSON }}{{ .a }}{{ index .b 1 }}{{ end }}
{{ keyExists "app/name" }} {{ keyExists "app/empty" }} {{ keyExists "none" }} {{ keyExists "" }}
{{ keyOrDefault "app/name" "d" }} {{ keyOrDefault "app/empty" "d" }} {{ keyOrDefault "none" "d" }} {{ keyOrDefault "" "d" }}
{{ range ls "app" }}{{ .Key }}={{ .Value }} {{ .Path }} {{ .Flags }};{{ end }}
{{ range ls "app/" }}{{ .Key }}={{ .Value }};{{ end }}
{{ range safeLs "app/db" }}{{ .Key }}={{ .Value }};{{ end }}
{{ len (ls "none") }} {{ len (tree "none") }} {{ len (ls "") }}
{{ range tree "app/" }}{{ .Key }}={{ .Value }} {{ .LockIndex }}{{ .Session }};{{ end }}
{{ range safeTree "app/db" }}{{ .Path }};{{ end }}
{{ range $top, $pairs := tree "app/" | byKey }}{{ $top }}:{{ range $pairs }}{{ .Key }}={{ .Value }},{{ end }} {{ end }}
{{ tree "app/" | explode | toJSON }}
{{ with tree "app/" | explode }}{{ .db.host }}{{ end }}
{{ tree "app/" | explode | toYAML }}
{{ range service "web" }}{{ .ID }} {{ .Name }} {{ .Node }} {{ .Address }}:{{ .Port }} {{ .NodeAddress }} {{ .Tags }} {{ .Status }};{{ end }}
{{ range service "web|any" }}{{ .ID }}={{ .Status }} {{ end }}
{{ range service "web" "passing,warning" }}{{ .ID }} {{ end }}
{{ range service "web|critical" }}{{ .ID }} {{ end }}
{{ range service "web|sick" }}{{ end }}
{{ range service "eu.web|any" }}{{ .ID }} {{ end }}{{ range service "v1.2.web" }}{{ .ID }}{{ end }}
{{ len (service "none") }} {{ len (service "") }}
{{ range service "a b" }}{{ end }}
{{ range service "web" }}{{ .ServiceMeta.env }} [{{ .ServiceMeta.none }}] {{ index .NodeMeta "rack" }} {{ .Weights.Passing }}/{{ .Weights.Warning }};{{ end }}
{{ range service "web" }}{{ .ServiceTaggedAddresses.wan.Address }}:{{ .ServiceTaggedAddresses.wan.Port }} {{ .NodeTaggedAddresses.lan }};{{ end }}
{{ range service "web|any" }}{{ range .Checks }}{{ .CheckID }} {{ .Name }} {{ .Status }} {{ .ServiceName }} {{ .Output }};{{ end }}{{ end }}
{{ range service "web" }}{{ if .Tags | contains "eu" }}{{ .ID }}{{ end }}{{ .Tags | join "," }} {{ end }}
{{ range service "web" }}{{ .Nothing }}{{ end }}
{{ range $tag, $rows := service "web|any" | byTag }}{{ $tag }}={{ len $rows }} {{ end }}
{{ range $key, $rows := service "web|any" | byMeta "env,shard|int" }}{{ $key }}={{ range $rows }}{{ .ID }}{{ end }} {{ end }}
{{ service "web" | byMeta "env|int" }}
{{ range services }}{{ .Name }}{{ .Tags }} {{ end }}
{{ range $tag, $rows := services | byTag }}{{ $tag }}={{ len $rows }} {{ end }}
{{ range nodes }}{{ .Node }} {{ .Address }} {{ .Datacenter }} {{ .Meta.rack }};{{ end }}
{{ with node "a" }}{{ .Node.Address }} {{ .Node.TaggedAddresses.lan }}{{ range .Services }} {{ .ID }}:{{ .Service }}:{{ .Port }}{{ .Tags }}{{ end }}{{ end }}
{{ with node "none" }}{{ if .Node }}found{{ else }}unknown{{ end }}{{ end }}
{{ datacenters }}
""".strip().splitlines()
PIPELINES = r"""
GetPrivateIP
GetPrivateIPs
GetPublicIP
GetPublicIPs
GetInterfaceIP "lan0"
GetInterfaceIP "lo"
GetInterfaceIP "^w"
GetInterfaceIPs "lan0"
GetAllInterfaces | join "string" " "
GetDefaultInterfaces | join "address" " "
GetPrivateInterfaces | join "address" " "
GetPublicInterfaces | attr "name"
GetPrivateInterfaces | include "network" "192.168.50.0/24" | attr "name"
GetPrivateInterfaces | include "network" "192.168.50.0/28" | attr "name"
GetAllInterfaces | include "network" "10.0.0.0/8|172.16.0.0/12" | join "address" ","
GetAllInterfaces | exclude "network" "10.0.0.0/8" | join "address" ","
GetAllInterfaces | include "name" "^lan" | exclude "type" "IPv6" | sort "-size" | join "address" ","
GetAllInterfaces | include "address" "^172" | attr "netmask"
GetAllInterfaces | include "flags" "forwardable|up" | sort "type,-address" | join "address" ","
GetAllInterfaces | include "flags" "up|broadcast" | join "address" ","
GetAllInterfaces | include "flags" "forwardable|link-local unicast" | join "address" ","
GetAllInterfaces | include "flags" "loopback" | join "type" ","
GetAllInterfaces | exclude "flags" "up" | join "name" ","
GetAllInterfaces | include "rfc" "1918" | sort "name,address" | unique "name" | join "network" ","
GetAllInterfaces | include "rfc" "6598" | attr "size"
GetAllInterfaces | include "size" "24" | join "broadcast" ","
GetPrivateInterfaces | offset 1 | limit 2 | join "mask_bits" ","
GetPrivateInterfaces | offset -1 | attr "address"
GetAllInterfaces | include "color" "red" | attr "name"
GetAllInterfaces | attr "color"
GetNothing
""".strip().splitlines()


def seed(consul):
    for key, value in KEYS.items():
        path = key.replace(" ", "%20").replace("é", "%C3%A9")
        assert consul.put(f"/v1/kv/{path}?flags=7", value).json
    for node, address, name, status, service in INSTANCES:
        body = {
            "Node": node,
            "Address": address,
            "NodeMeta": {"rack": f"rack-{node}"},
            "TaggedAddresses": {"lan": address},
            "Service": {"ID": name, "Service": "web", "Port": 80, **service},
            "Check": {
                "CheckID": name,
                "Name": "up",
                "Status": status,
                "ServiceID": name,
                "Output": "ok",
            },
        }
        assert consul.put("/v1/catalog/register", body).json


def render(consul, template):
    with tempfile.TemporaryDirectory() as directory:
        source, target = Path(directory, "in"), Path(directory, "out")
        source.write_text(template)
        command = [partner("consul-template"), "-once", "-consul-addr", consul.address]
        done = subprocess.run(
            [*command, "-template", f"{source}:{target}"], capture_output=True, timeout=30
        )
        return None if done.returncode else target.read_bytes().decode()


def main():
    subprocess.run(["ip", "-batch", "-"], input=NETWORK, text=True, check=True)
    templates = [
        *TEMPLATES,
        *(f"{{{{ sockaddr {json.dumps(pipeline)} }}}}" for pipeline in PIPELINES),
    ]
    with real_consul() as consul:
        seed(consul)
        inputs = [["interfaces", "", host_addresses()]]
        for kind, name, path in RESPONSES:
            response = consul.get(f"/v1/{path}")
            inputs.append([kind, name, response.json if response.status == 200 else None])
        outputs = {template: render(consul, template) for template in templates}
    RECORDING.write_text(json.dumps({"inputs": inputs, "outputs": outputs}, indent=1) + "\n")


if __name__ == "__main__":
    main()
