"""A simulated cluster with real certificates, and what an operator does to it."""

import asyncio
import contextlib
import json

from nomadpy.models.calls import JobWrite, Read, Write
from nomadpy.models.cluster.joining import (
    Join,
    JoinRequest,
    JoinTokenRequest,
    JoinTokenWrite,
    Renewal,
)
from nomadpy.models.cluster.trust import RevocationRequest, RevocationWrite
from nomadpy.models.envelope import WriteOptions
from nomadpy.pki.join_token import decode
from nomadpy.pki.requests import Names, signing_request
from nomadpy.rpc.methods import jobs, joining, trust
from nomadpy.runtime.errors import NomadError, PermissionDeniedError, UnreachableError
from nomadpy.simulator.tls_cluster import TlsCluster
from nomadpy.state.tables.trust import agent_certificates, trust_state
from tests.support.simulation.waiting import until


class TrustWorld(TlsCluster):
    @property
    def state(self):
        """The newest state of any running server."""
        return max((s.process.store.snapshot() for s in self.live()), key=lambda s: s.index)

    @property
    def phase(self):
        return trust_state(self.state).phase

    async def call(self, method, request):
        """Call through the leader's API and return the JSON. The server retries during an election."""
        await until(self.leader)
        response = await self.leader().process.server.call(method, request)
        return json.loads(response.body) if response.body else None

    async def rotate(self, **flags):
        return await self.call(trust.ROTATE, Write(flags=flags))

    async def rotation(self):
        return await self.call(trust.ROTATION, Read())

    async def rotated(self):
        await until(lambda: not self.phase, seconds=180)

    async def revoke(self, node="", **fields):
        request = RevocationRequest(node=node, **fields)
        return await self.call(trust.REVOKE, RevocationWrite(request=request))

    async def run_job(self, name, count):
        task = {"Name": "t", "Driver": "mock_driver", "Resources": {"CPU": 10, "MemoryMB": 10}}
        group = {
            "Name": "g",
            "Count": count,
            "Tasks": [task],
            "Spreads": [{"Attribute": "${node.unique.id}"}],
        }
        job = {"ID": name, "Name": name, "Datacenters": ["dc1"], "TaskGroups": [group]}
        options = WriteOptions(request_id=self.entropy.uuid())
        await self.request(
            self.entropy, jobs.REGISTER, JobWrite(job=job, options=options), within_s=30
        )

    def running(self):
        return sorted(alloc for client in self.clients for alloc in client.running)

    async def renewals(self, pool, host):
        """The servers that give `host` a new certificate over these connections."""
        request = Renewal(
            signing_request=signing_request(host.material.key_file.read_bytes(), Names())
        )
        granted = []
        for server in self.live():
            with contextlib.suppress(NomadError):
                await pool.call(server.address, joining.RENEW, request, timeout_s=5)
                granted.append(server.name)
        return granted

    def rejections(self, names):
        """Why any of these hosts could not open a new connection to another."""
        reasons = []
        for viewer in names:
            for peer in names:
                if viewer.startswith("s") or peer.startswith("s"):
                    try:
                        reason = self.hosts[viewer].gate.rejection(
                            self.network.handshake(viewer, peer)
                        )
                    except (PermissionDeniedError, UnreachableError) as error:
                        reason = error.message
                    reasons += [f"{viewer} rejects {peer}: {reason}"] if reason else []
        return reasons


async def join(world, key, role="client"):
    response = await world.call(
        joining.CREATE_TOKEN, JoinTokenWrite(request=JoinTokenRequest(role=role))
    )
    token, csr = decode(response["Token"]), signing_request(key, Names()).decode()
    request = JoinRequest(id=token.id, secret=token.secret.hex(), role=role, signing_request=csr)
    return await world.call(joining.JOIN, Join(request=request))


@contextlib.asynccontextmanager
async def trust_world(directory, seed=1, *, prepare=lambda _world: None, own_ca=True, **sizes):
    """Yield a cluster in which every agent has reported its certificate."""
    world = TrustWorld(seed, directory, **sizes)
    try:
        prepare(world)
        await world.start()
        await until(world.leader)
        if own_ca:
            await world.store_ca()
        agents = len(world.servers) + len(world.clients)
        await until(lambda: sum(bool(a.report) for a in agent_certificates(world.state)) == agents)
        await asyncio.sleep(2)
        yield world
        assert not world.broken
    finally:
        await world.close()
