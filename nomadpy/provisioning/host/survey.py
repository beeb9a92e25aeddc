"""Collect the facts that setup checks before it installs anything."""

from __future__ import annotations

import errno
import json
import re
import shutil
import socket
import time
from pathlib import Path
from typing import Any

from nomadpy.provisioning.host import files, firewall
from nomadpy.provisioning.host.process import Report, attempt

INHERITED_FILE = "01-replaced.hcl"
MEASURED_FILE = "01-measured-network.hcl"
_CHOOSES_ADDRESSES = re.compile(
    r'^[^#\n]*\b(advertise|addresses|ports|bind_addr|network_interface)"?\s*[={:]', re.MULTILINE
)
_TIMEOUT_S = 30


def survey(report: Report, ports: list[int], config_dir: str, data_dir: str) -> dict[str, Any]:
    """Return the fields of `Survey` in provisioning/network/facts.py. It has no addresses if `ip` is missing."""
    routes = _ip("-4", "route")
    all_routes = _ip("-4", "route", "show", "table", "all", "type", "unicast")
    uplink = _default_interface(routes) or _default_interface(_ip("-6", "route"))
    addresses = [*_addresses("-4", uplink), *_addresses("-6", uplink)]
    wireguard = attempt("unshare", "--net", "ip", "link", "add", "probe", "type", "wireguard")
    configs = {
        file.name: file.read_text(errors="replace")
        for file in Path(config_dir).glob("*")
        if file.suffix in (".hcl", ".json") and file.is_file()
    }
    generated = configs.pop("nomadpy.hcl", "")
    return {
        "addresses": addresses,
        "uplink": uplink,
        "routes": [
            route["dst"]
            # VPNs such as Tailscale keep their routes in a separate table.
            for route in routes + [route for route in all_routes if "table" in route]
            if route["dst"] != "default" and not route.get("dev", "").startswith("nomadpy")
        ],
        "has_wireguard": wireguard.returncode == 0,
        "busy_ports": [(port, _listener(port)) for port in ports if _is_busy(port)],
        "free_mb": {path: _free_mb(Path(path)) for path in ("/opt/nomadpy", data_dir)},
        "has_ufw": firewall.has_ufw(),
        "zones": firewall.zones({address["interface"] for address in addresses}),
        "source_rules": [rule[:4] for rule in firewall.source_rules(report)],
        "is_custom": "bind_addr" in generated
        or any(map(_CHOOSES_ADDRESSES.search, configs.values())),
        "is_pinned": bool(re.search(r'rpc\s*= "\w', generated)),
        "has_public_address": "network.public_address" in generated,
        "time_s": time.time(),  # noqa: TID251
    }


def save_measured(_report: Report, config_dir: str, text: str) -> None:
    """Store the settings that the measurements call for, or remove earlier ones if `text` is empty."""
    if text:
        files.write(Path(config_dir, MEASURED_FILE), text)
    else:
        files.remove(Path(config_dir, MEASURED_FILE))


def save_inherited(_report: Report, config_dir: str, text: str) -> None:
    """Store the settings of the host that this one replaces."""
    Path(config_dir).mkdir(parents=True, exist_ok=True)
    files.write(Path(config_dir, INHERITED_FILE), text)


def _default_interface(routes: list[dict[str, Any]]) -> str:
    defaults = [route for route in routes if route.get("dst") == "default"]
    best = min(defaults, key=lambda route: route.get("metric", 0), default={})
    return str(best.get("dev", ""))


def _addresses(family: str, uplink: str) -> list[dict[str, Any]]:
    """Return the addresses of one family that will last, starting with those of the uplink."""
    links = _ip(family, "address", "show", "up")
    return [
        {"ip": entry["local"], "interface": link["ifname"], "mtu": link["mtu"]}
        for link in sorted(links, key=lambda link: link.get("ifname") != uplink)
        for entry in link.get("addr_info", ())
        if entry.get("scope") == "global"
        and not entry.get("label", link["ifname"]).startswith("nomadpy")
        and not (entry.get("temporary") or entry.get("deprecated"))
    ]


def _ip(*words: str) -> list[dict[str, Any]]:
    result = attempt("ip", "-json", *words, timeout_s=_TIMEOUT_S)
    return [] if result.returncode else list(json.loads(result.stdout or "[]"))


def _is_busy(port: int) -> bool:
    try:
        socket.create_server(("", port)).close()
    except OSError as error:
        return error.errno == errno.EADDRINUSE
    return False


def _listener(port: int) -> str:
    listing = attempt("ss", "-Hltnp", f"sport = :{port}", timeout_s=_TIMEOUT_S).stdout
    return name[1] if (name := re.search(r'\("([\w .:-]+)"', listing)) else "another program"


def _free_mb(path: Path) -> int:
    return shutil.disk_usage(next(filter(Path.exists, (path, *path.parents)))).free >> 20
