"""Scripted hosts and their cluster's API, on which host operations run in milliseconds.

It replaces only SSH, HTTP, the bucket and the clock. Each change is a step, after which a test can interrupt the operation. The
script asserts what must never happen, such as stopping a server that the quorum needs. The drills check it against real hosts.
"""

import copy
import dataclasses
import itertools
import json
import re
import threading
import time
from types import SimpleNamespace
from urllib.parse import urlsplit

import msgspec

from nomadpy.api_client import contexts, logins
from nomadpy.api_client.client import Client, Response
from nomadpy.api_client.errors import CliError
from nomadpy.backups import recovery_file
from nomadpy.backups.s3 import StoredBackup
from nomadpy.fsm.formats import PREVIOUS
from nomadpy.models.cluster.backups import EncryptionKeys, RecoveryFile, Storage
from nomadpy.provisioning.host import restore
from nomadpy.provisioning.operations import upgrade
from nomadpy.provisioning.remote import setup
from nomadpy.provisioning.ssh import Session
from nomadpy.restore import cluster
from nomadpy.restore.journal import Journal, Original, Part
from nomadpy.runtime.clock import SystemClock

BUNDLE = SimpleNamespace(
    version="2",
    name="2",
    has_ui=True,
    has_manual=True,
    archive=lambda: b"w",
)
RECOVERY = RecoveryFile(
    cluster_id="c",
    storage=Storage(url="s3://b"),
    keys=EncryptionKeys(**dict.fromkeys(("state_key", "password"), "")),
)
_READS = frozenset(
    "inspect check_boot survey firewall_rules credentials restore_status restore_certificate restore_probe check_data_move data_leftovers peers_were_applied".split()
)


class Killed(KeyboardInterrupt):
    """The operation's process is gone, so not even its cleanup reaches a host."""


@dataclasses.dataclass
class Machine:
    """Host hN is at 192.0.2.N. node, server: what a test changes in the API's view of it."""

    name: str
    address: str
    server_id: str = ""
    node_id: str = ""
    version: str = ""
    fallback: str = ""
    installed: set = dataclasses.field(default_factory=set)
    is_on: bool = True
    boots: int = 0
    drain: dict | None = None
    node: dict = dataclasses.field(default_factory=dict)
    server: dict = dataclasses.field(default_factory=dict)
    files: dict = dataclasses.field(default_factory=dict)

    @property
    def ids(self):
        return list(filter(None, (self.server_id, self.node_id)))


class ScriptedHosts:
    """roles: "server", "client", "both" or "fresh" for each host. `responses` overrides GET requests, by path."""

    def __init__(self, monkeypatch, directory, *roles, version="2"):
        self.hosts = {f"h{n}": Machine(f"h{n}", f"192.0.2.{n}") for n in range(1, len(roles) + 1)}
        self.leader, self.revocations, self.volumes, self.tokens = None, [], {}, {}
        self.steps, self.silences, self.responses, self.original_servers = [], [], {}, 3
        self.acl_tokens, self.retired_servers = [], set()
        self.log_format, self.snapshot_keys = PREVIOUS, []
        self.after_step = lambda _: None
        self.is_killed = False
        self._numbers, self._lock, self._now_s = itertools.count(1), threading.RLock(), 0.0
        self._patch(monkeypatch, directory)
        for host, role in zip(self.hosts.values(), roles, strict=True):
            if role != "fresh":
                self._start(host, version, server=role != "client", client=role != "server")
                logins.remember(host.ids, f"root@{host.address}", ())
        if self.leader:
            contexts.save_context(
                contexts.Context("prod", "https://192.0.2.1:4646", "token"), select=True
            )

    @property
    def members(self):
        revoked = {row["ID"] for row in self.revocations}
        return [host for host in self.hosts.values() if host.ids and revoked.isdisjoint(host.ids)]

    @property
    def servers(self):
        return [host for host in self.members if host.server_id]

    def peers_of(self, host):
        """The Raft configuration that a server has."""
        listed = host.files.get("peers")
        return [other for other in self.servers if not listed or f'"{other.server_id}"' in listed]

    def has_quorum(self, host):
        peers, listed = self.peers_of(host), host.files.get("peers")
        return 2 * sum(peer.is_on and peer.files.get("peers") == listed for peer in peers) > len(
            peers
        )

    def add_volume(self, name, host):
        node_id = self.hosts[host].node_id
        self.volumes[name] = {
            "ID": name,
            "Name": name,
            "Namespace": "default",
            "NodeID": node_id,
            "PluginID": "p",
        }

    def summary(self):
        """The state that an operation must reach, however often it was interrupted."""
        names = {host.node_id: host.name for host in self.members}
        return {
            "servers": [host.name for host in self.servers],
            "clients": [host.name for host in self.members if host.node_id and host.drain is None],
            "versions": {host.version + host.fallback for host in self.members},
            "installed": [host.name for host in self.hosts.values() if host.version and host.is_on],
            "rebooted": [host.name for host in self.members if host.boots],
            "moved": [host.name for host in self.members if "data" in host.files],
            "retired": len(self.retired_servers),
            "addresses": [host.address for host in self.members],
            "volumes": {name: names.get(row["NodeID"]) for name, row in self.volumes.items()},
            "contexts": [context.address for context in contexts.list_contexts()],
            "restored": [
                host.files["journal"]["is_finished"]
                for host in self.members
                if "journal" in host.files
            ],
        }

    def _patch(self, monkeypatch, directory):
        monkeypatch.setenv("NOMADPY_CONFIG_DIR", str(directory))
        monkeypatch.delenv("NOMAD_ADDR", raising=False)
        for owner, name, value in (
            (Session, "_connect", lambda session, **_: self._machine(session) and None),
            (Session, "_exchange", lambda *call: self._exchange(*call)),
            (Session, "hostname", lambda session: session.destination.rpartition("@")[2]),
            (Client, "raw", lambda *call, **request: self._request(*call, **request)),
            (Client, "locate", lambda client: client.settings),
            (setup, "Bundle", lambda _: BUNDLE),
            (upgrade, "save_snapshot", lambda *_: self._step("snapshot")),
            (recovery_file, "connect", lambda *_: RECOVERY),
            (recovery_file, "snapshots", lambda _: [StoredBackup(1, "", "", "c")]),
            (recovery_file, "replaced_warning", lambda _: ""),
            (restore, "responding", lambda *_: []),
            (cluster, "plan_cluster", self._snapshot),
            (time, "sleep", lambda seconds: setattr(self, "_now_s", self._now_s + seconds)),
            (time, "monotonic", lambda: self._now_s),
            (SystemClock, "monotonic", staticmethod(lambda: self._now_s)),
        ):
            monkeypatch.setattr(owner, name, value)

    def _snapshot(self, _recovery, *, warn, **options):
        original, parts = (
            Original("", [], self.original_servers, 0, [], ["old-server"]),
            [Part("job", "default", "web")],
        )
        name = str(next(self._numbers))
        return Journal(
            id=name, cluster_id="c", saved_ns=1, original=original, parts=parts, **options
        ), b"state"

    def _step(self, text):
        self.steps.append(text)
        self.after_step(text)

    def _start(self, host, version, *, server, client):
        host.server_id = host.server_id or (f"server-{next(self._numbers)}" if server else "")
        host.node_id = host.node_id or (f"node-{next(self._numbers)}" if client else "")
        host.version, self.leader = version, self.leader or host
        host.installed.add(version)

    def _stop(self, host):
        if host in self.peers_of(self.leader) and len(self.servers) > 2:
            running = [other for other in self.servers if other.is_on and other is not host]
            assert 2 * len(running) > len(self.servers), f"stopping {host.name} costs the quorum"
            assert host is not self.leader, f"{host.name} stops while it leads"

    # -- SSH --

    def _machine(self, session):
        if self.is_killed:
            raise Killed
        host = self.hosts[f"h{session.destination.rpartition('.')[2]}"]
        if not host.is_on:
            host = next(
                (h for h in self.hosts.values() if h.is_on and h.address == host.address), None
            )
        if host is None:
            raise CliError(f"The SSH connection to {session.destination} failed.", unreachable=True)
        return host

    def _exchange(self, session, request):
        with self._lock:
            host, operation = self._machine(session), request["operation"]
            arguments = msgspec.json.decode(msgspec.json.encode(request["arguments"]))
            if operation in _READS:
                return copy.deepcopy(self._inspect(host)[operation])
            result = self._perform(host, operation, arguments)
            self._step(f"{operation} {host.name}")
            return result

    def _inspect(self, host):
        agent = host.version and {
            "name": host.name,
            "server_id": host.server_id,
            "node_id": host.node_id,
            "environment": f"/opt/{host.version}",
            "advertised": f"{host.address}:4646",
            "local_url": "https://127.0.0.1:4646",
        }
        agent = agent or host.files.get("copied_agent")
        return {
            "inspect": {
                "hostname": host.name,
                "agent": agent or None,
                "versions": {f"/opt/{version}": version for version in host.installed},
                "is_unconfirmed": bool(host.fallback),
            },
            "check_boot": str(host.boots),
            # Without addresses, the network probes are skipped.
            "survey": {"time_s": time.time(), **host.files.get("survey", {})},
            "firewall_rules": host.files.get("rules", []),
            "check_data_move": {"is_switched": "data" in host.files},
            "data_leftovers": [],
            "peers_were_applied": "peers" in host.files,
            "credentials": {"token": "token", "ca_pem": ""},
            "restore_status": {"has_agent": bool(agent), **host.files},
            "restore_certificate": "",
            "restore_probe": [],
        }

    def _perform(self, host, operation, arguments):
        version = arguments.get("environment", "").removeprefix("/opt/")
        assert not version or version in host.installed
        match operation:
            case "install_with_packages":
                host.installed.add(arguments["name"])
                return f"/opt/{arguments['name']}", []
            case "enroll":
                self._enroll(host, version, *arguments["arguments"][1:])
            case "restore_server":
                self._enroll(host, version, "init", *arguments["flags"])
            case "activate":
                assert "snapshot" in self.steps
                self._stop(host)
                host.fallback, host.version = host.fallback or host.version, version
            case "confirm" | "roll_back":
                host.version, host.fallback = (
                    host.version if operation == "confirm" else host.fallback,
                    "",
                )
            case "reboot":
                if arguments["boot"] == str(host.boots):
                    self._stop(host)
                    assert all(other.drain is None for other in self.members if other is not host)
                    host.boots += 1
                return str(host.boots)
            case "copy_data":
                host.files["copy"] = arguments["target"]
            case "switch_data":
                if "data" not in host.files:
                    self._stop(host)
                    host.files["data"] = host.files.pop("copy")
            case "restart_with_peers":
                assert not self.has_quorum(host), "a working cluster was split"
                host.files["peers"] = arguments["peers"]
            case "change_firewall":
                rules, commands = host.files["rules"], set(arguments["commands"])
                host.files["rules"] = [rule for rule in rules if commands.isdisjoint(rule[4])]
            case "retire_copy":
                del host.files["copied_agent"]
            case "uninstall":
                assert host not in self.members
                self.hosts[host.name] = Machine(host.name, host.address)
            case "restore_claim" | "restore_journal" | "save_inherited":
                host.files |= arguments
            case _:
                assert operation in ("install_packages", "upgrade_packages", "upload", "validate")
        return []

    def _enroll(self, host, version, verb, *words):
        assert "copied_agent" not in host.files
        flags = dict(word[1:].partition("=")[::2] for word in words if word.startswith("-"))
        if verb == "address":
            self._stop(host)
            host.address = flags["advertise"]
            return
        is_server = verb == "init" or self.tokens.pop(words[-1]) == "server"
        assert verb == "join" or self.leader in (None, host), "a second cluster was created"
        host.files["flags"] = flags
        self._start(
            host, version, server=is_server, client="client" in flags or "server" not in flags
        )

    # -- HTTP --

    def _request(self, client, method, path, *, data=None, query=None, headers=None):
        with self._lock:
            if self.is_killed:
                raise Killed
            address = urlsplit(client.settings.address).hostname
            if not (
                agent := next((h for h in self.members if h.address == address and h.is_on), None)
            ):
                raise CliError(f"{address} is unreachable", unreachable=True)
            if method != "GET":
                body = self._write(path, query, json.loads(data or "{}"))
                self._step(f"{method} {path}")
            elif path in self.responses:
                body = self.responses[path]
            else:
                body = self._documents(agent, query or {})[path]
            return (
                body if isinstance(body, Response) else Response(200, {}, msgspec.json.encode(body))
            )

    def _documents(self, agent, query):
        servers = [self._server(host) for host in self.servers]
        nodes = [self._node(host) for host in self.members if host.node_id]
        agents = [
            {
                "ID": row["ID"],
                "Name": row["Name"],
                "Role": role,
                "Online": row["Status"] in ("alive", "ready"),
            }
            for role, rows in (("server", servers), ("client", nodes))
            for row in rows
        ]
        for row in agents:
            # A server that has left Raft is known by its certificate, which has its host's current name.
            host = next(host for host in self.members if row["ID"] in host.ids)
            if host not in self.peers_of(agent):
                row["Name"] = host.node.get("Name", host.name)
        empty = "jobs allocations ingress/routes cluster/join-tokens"
        documents = dict.fromkeys(empty.split(), ()) | {
            "acl/token/self": {"Type": "management", "Global": True, "CreateIndex": 0},
            "acl/tokens": self.acl_tokens,
            "agent/health": {},
            "agent/self": {"config": {"NodeName": agent.name}},
            "client/stats": {},
            "backup": {},
            "backup/recovery-file": RECOVERY,
            "cluster/hosts": {"Agents": agents},
            "cluster/revocations": self.revocations,
            "cluster/settings": {"Settings": {}},
            "cluster/status": {
                "Leader": self.leader.name if self.has_quorum(agent) else "",
                "Servers": [self._server(host) for host in self.peers_of(agent)],
                "Clients": nodes,
                "Upgrade": {"State": "finalized", "LogFormat": self.log_format},
            },
            "job/web/health": {"State": "healthy"},
            "network/status": {"Config": {}, "Nodes": []},
            "nodes": nodes,
            "operator/autopilot/health": {"Servers": servers},
            "operator/snapshot/keys": {"ClusterID": "c", "Keys": self.snapshot_keys},
            "status/leader": self.leader.address,
            "volumes": [
                row
                for row in self.volumes.values()
                if query.get("node_id") in (None, row["NodeID"])
            ],
        }
        documents |= {f"acl/token/{row['AccessorID']}": row for row in self.acl_tokens}
        for node in nodes:
            documents |= {f"node/{node['ID']}": node, f"node/{node['ID']}/allocations": []}
        for name, volume in self.volumes.items():
            target, path = self._target(volume), f"volume/host/{name}"
            plan = {"NodeID": target.node_id, "NodeName": target.name, "Jobs": [], "Warnings": []}
            documents |= {path: volume, f"{path}/move": plan, f"{path}/recover": plan}
            documents[f"{path}/replication"] = {"State": "off"}
        return {f"/v1/{path}": document for path, document in documents.items()}

    def _server(self, host):
        return {
            "ID": host.server_id,
            "Name": host.name,
            "Address": f"{host.address}:4647",
            "Version": host.version,
            "Status": "alive" if host.is_on else "failed",
            "Healthy": host.is_on,
            "Voter": True,
            "Leader": host is self.leader,
        } | host.server

    def _node(self, host):
        return {
            "ID": host.node_id,
            "Name": host.name,
            "Address": host.address,
            "Version": host.version,
            "NodePool": "default",
            "CreateIndex": 10,
            "Status": "ready" if host.is_on else "down",
            "Drivers": {"docker": {"Healthy": True}},
            "SchedulingEligibility": "eligible" if host.drain is None else "ineligible",
            "LastDrain": {"Status": "complete", "Meta": host.drain},
            "Events": [{"Subsystem": "Drain"}],
        } | host.node

    def _target(self, volume):
        return next(h for h in self.members if h.is_on and h.node_id not in ("", volume["NodeID"]))

    def _write(self, path, query, body):
        by_id = {agent_id: host for host in self.members for agent_id in host.ids}
        match path.split("/")[2:]:
            case ["cluster", "join-token"]:
                self.tokens[token := f"token-{next(self._numbers)}"] = body["Role"]
                return {"ID": token, "Token": token}
            case ["acl", "token"]:
                number = next(self._numbers)
                ids = {"AccessorID": f"accessor-{number}", "SecretID": f"secret-{number}"}
                self.acl_tokens.append(body | ids | {"CreateIndex": number})
                return self.acl_tokens[-1]
            case ["backup", "retired-servers"]:
                self.retired_servers.update(body["ServerIDs"])
            case ["operator", "snapshot", "keys"]:
                self.snapshot_keys = body["Keys"] + self.snapshot_keys
            case ["cluster", "revoke"]:
                self._revoke(by_id[body["Node"]])
                return {"Revoked": [{"Kind": "client", "ID": body["Node"]}], "Warnings": []}
            case ["operator", "raft", "transfer-leadership"]:
                self.leader = by_id[query["id"]]
            case ["node", node_id, "drain"]:
                by_id[node_id].drain = None if body.get("MarkEligible") else body.get("Meta", {})
            case ["volume", "host", name, kind]:
                volume = self.volumes[name]
                assert kind == "move" or not by_id[volume["NodeID"]].is_on, (
                    "a recovery discards live data"
                )
                volume["NodeID"] = self._target(volume).node_id
                operation = {"ID": "o", "Kind": kind, "NodeID": volume["NodeID"]}
                volume["Operation"] = operation | dict.fromkeys(("Step", "Error", "BackupID"), "")
                return volume["Operation"]
            case ["alerts", "silences"]:
                self.silences.append(body)
            case _:
                assert re.fullmatch(r"/v1/cluster/(settings|join-token/.+)", path), path
        return {}

    def _revoke(self, host):
        self._stop(host)
        assert not (host.is_on and host.node_id and host.drain is None), "it was not drained"
        row = {
            "Name": host.name,
            "Serial": "",
            "Keys": [],
            "RevokeTime": "",
            "CreateIndex": next(self._numbers),
        }
        roles = {"server": host.server_id, "client": host.node_id}
        self.revocations += [
            row | {"Kind": kind, "ID": roles[kind]} for kind in roles if roles[kind]
        ]
