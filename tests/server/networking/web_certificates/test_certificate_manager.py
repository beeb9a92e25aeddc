"""Ingress certificates in a simulated cluster, with a CA that issues instantly."""

import asyncio
import itertools
import ssl

import msgspec
import pytest
from cryptography import x509

from nomadpy.config.integrations.acme import AcmeBlock
from nomadpy.feature_state.web_certificates import WEB_CERTIFICATES
from nomadpy.fsm.commands import NodeAuthoritySet
from nomadpy.models import calls
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.envelope import QueryOptions, WriteOptions
from nomadpy.models.network.certificates import (
    BundlesRequest,
    CertificateUpload,
    CertificateWrite,
    ChallengeStatus,
    StoredCertificate,
    WantedCertificate,
)
from nomadpy.models.network.ingress import EXCLUDED_ATTRIBUTE, HAPROXY_ATTRIBUTE
from nomadpy.models.nodes.node import NodePool
from nomadpy.pki.certificate_authority import create_ca
from nomadpy.pki.roles import Identity
from nomadpy.pki.web import issue_from_ca, key_pair
from nomadpy.rpc.dispatch import CallContext, Dispatcher
from nomadpy.rpc.methods import jobs, keyring, namespaces, node_pools, proxies, web_certificates
from nomadpy.runtime.errors import ConflictError, InvalidRequestError
from nomadpy.server.networking.web_certificates import orders, renewal_info
from nomadpy.server.networking.web_certificates.order_error import ChallengeError, OrderError
from nomadpy.server.networking.web_certificates.plan import Issuers, plan
from nomadpy.server.workloads.health.assess import assess
from tests.restore.test_rewrite import rewritten
from tests.server.cluster.snapshots.test_snapshots import restore, save
from tests.support.server.routed_jobs import routed_job
from tests.support.server.server_world import body, running

ACME = AcmeBlock(directory="https://ca.example/directory", accept_terms=True)
HOST = "www.example.org"
SECOND, HOUR_S = 10**9, 3600


def now_ns(world):
    return world.leader.server.core.clock.now_ns()


class FakeCA:
    """Issues certificates that last 90 seconds, or raises `error`."""

    def __init__(self):
        self.orders, self.error, self.world = [], None, None
        self.revoked = set()

    async def advise(self, _settings, chain_pem):
        return renewal_info.Advice(1 if chain_pem in self.revoked else None, 5)

    def issue(self, host_name):
        at_ns = now_ns(self.world)
        return issue_from_ca(*create_ca("test", 365, now_ns=at_ns), host_name, now_ns=at_ns)

    async def order(self, _settings, account_key, host_name, _replaces_pem):
        self.orders.append((asyncio.get_running_loop().time(), account_key, host_name))
        await asyncio.sleep(2)
        if self.error:
            raise self.error
        at_ns = now_ns(self.world)
        return self.issue(host_name)._replace(not_before_ns=at_ns, not_after_ns=at_ns + 90 * SECOND)


@pytest.fixture
def ca(monkeypatch):
    fake = FakeCA()
    monkeypatch.setattr(orders, "order", fake.order)
    monkeypatch.setattr(renewal_info, "fetch", fake.advise)
    return fake


def site(source="", host=HOST, name="web"):
    return routed_job(name, HostNames=[host], Paths=[f"/{name}"], Certificate=source)


def row(world, kind="acme", name=HOST, namespace="default"):
    row = world.state.rows(WEB_CERTIFICATES).get((namespace, kind, name))
    return row or StoredCertificate(namespace="", kind=kind, name="")


async def bundles(world, node):
    request = BundlesRequest(node_id=node.id, secret_id=node.node.secret_id)
    return await world.call(web_certificates.BUNDLES, request)


async def upload(world, pair, name="shop", namespace="default"):
    sent = CertificateUpload(
        name=name, certificate=pair.chain_pem, private_key=pair.key_pem.decode()
    )
    request = CertificateWrite(upload=sent, options=WriteOptions(namespace=namespace))
    return await world.call(web_certificates.UPLOAD, request)


def health(world):
    return assess(world.state, world.state.job("default", "web"), now_ns(world)).health


async def test_a_host_from_a_pools_token_gets_no_route_or_key_unless_the_pool_allows_it(ca):
    async with running(acme=ACME) as world:
        ca.world = world

        async def set_pool(**meta):
            pool = NodePool(name="workers", meta=meta)
            await world.call(node_pools.UPSERT, calls.NodePoolWrite(pool=pool))

        await set_pool()
        node = await world.node(node_pool="workers")
        await world.register(site())
        await world.until(lambda: row(world).chain_pem)
        context = CallContext(peer=Identity(role="client", region="global", node_pool="workers"))
        dispatch = world.leader.server.router._dispatcher.dispatch_local

        async def fetch(table_mark="", keys_mark=""):
            options = QueryOptions(min_index=int(bool(table_mark)), wait_ns=20 * SECOND)
            proof = {"node_id": node.id, "secret_id": node.node.secret_id, "options": options}
            return await asyncio.gather(
                dispatch(proxies.TABLE, calls.ProxyTableRequest(mark=table_mark, **proof), context),
                dispatch(
                    web_certificates.BUNDLES, BundlesRequest(mark=keys_mark, **proof), context
                ),
            )

        table, keys = await fetch()
        assert (table.is_excluded, table.routes, keys.bundles) == (True, [], [])
        for value, count in (("true", 1), ("false", 0)):
            waiting = asyncio.create_task(fetch(table.mark, keys.mark))
            await asyncio.sleep(1)
            await set_pool(nomadpy_ingress=value)
            table, keys = await asyncio.wait_for(waiting, 5)
            assert (len(table.routes), len(keys.bundles)) == (count, count)

        await node.register(attributes=node.node.attributes | {EXCLUDED_ATTRIBUTE: "true"})
        assert 'nomadpy_ingress = "true"' in (await world.register(site()))["Warnings"]
        other = await world.node("n1")
        await other.register(attributes=other.node.attributes | {HAPROXY_ATTRIBUTE: "3.2"})
        assert "ingress routes" not in (await world.register(site()))["Warnings"]


async def test_a_rehearsal_serves_the_certificate_of_a_job_that_was_stopped(ca):
    async with running(acme=ACME) as world:
        ca.world = world
        empty = await save(world)
        await world.register(site())
        chain_pem = await world.until(lambda: row(world).chain_pem)
        await world.call(jobs.DEREGISTER, calls.JobDeregister(job_id="web"))
        await world.until(lambda: not row(world).jobs)
        assert not (await bundles(world, await world.node())).bundles

        for snapshot in (empty, rewritten(world, rehearsal=True)):
            await restore(world, snapshot)
        await world.register(site())
        (bundle,) = (await bundles(world, await world.node("n9"))).bundles
        assert bundle.host_names == [HOST]
        assert bundle.pem.startswith(chain_pem)
        await asyncio.sleep(120)
        assert len(ca.orders) == 1


async def test_a_certificate_is_ordered_once_and_renewed_by_the_next_leader(ca):
    async with running(3, acme=ACME) as world:
        ca.world, node = world, await world.node()
        await world.register(site())
        await world.register(site(name="second"))
        first = await world.until(lambda: row(world).chain_pem)
        delivered = await bundles(world, node)
        (bundle,) = delivered.bundles
        assert bundle.host_names == delivered.challenge_hosts == [HOST]
        assert key_pair(bundle.pem.encode(), bundle.pem.encode()).chain_pem == first
        assert delivered.thumbprint == orders.thumbprint(ca.orders[0][1])

        secret = bundle.pem.split("PRIVATE KEY-----\n")[1][:60].encode()
        assert secret not in msgspec.msgpack.encode(row(world))
        assert b"PRIVATE" not in (await world.call(web_certificates.LIST, calls.Read())).body

        old = world.leader
        await world.leading.crash(power=True)
        await world.has_leader(not_=old)
        await world.until(lambda: row(world).chain_pem != first, seconds=80)
        (started_s, account, _), (renewed_s, same_account, _) = ca.orders
        assert account == same_account
        assert 60 <= renewed_s - started_s < 70


async def ingress_node(world, name, status):
    node, dispatcher = await world.node(name, attributes={HAPROXY_ATTRIBUTE: "3.0"}), Dispatcher()

    async def respond(*_):
        return status()

    dispatcher.register(web_certificates.CHALLENGE, respond)
    return node.attached(dispatcher, world.leading.address)


@pytest.mark.parametrize(("ready_s", "ordered_s"), [(30, 30), (HOUR_S, 65)])
async def test_an_order_waits_for_a_slow_node_but_not_forever(ca, ready_s, ordered_s):
    async with running(acme=ACME) as world:
        ca.world, clock = world, asyncio.get_running_loop().time
        began_s = clock()
        async with await ingress_node(
            world, "n1", lambda: ChallengeStatus(is_ready=clock() > began_s + ready_s)
        ):
            await world.register(site())
            await world.until(lambda: row(world).chain_pem, seconds=100)
        assert ordered_s <= ca.orders[0][0] - began_s < ordered_s + 5


async def test_a_port_conflict_delays_no_order_and_is_named_if_every_validation_fails(ca):
    async with running(acme=ACME) as world:
        ca.world, ca.error = world, ChallengeError("404")
        conflict = ChallengeStatus(problem="cannot listen on port 80")
        async with await ingress_node(world, "n1", lambda: conflict):
            await world.register(site())
            error = await world.until(lambda: row(world).error, seconds=20)
            assert error.startswith('404. Node "n1" cannot listen on port 80.')
            assert len(ca.orders) == 3

            await world.register(site(host="b.example.org", name="b"))
            await world.until(lambda: len(ca.orders) == 5)
            ca.error = None
            await world.until(lambda: row(world, name="b.example.org").chain_pem, seconds=5)


async def test_failures_back_off_and_show_in_the_jobs_health(ca):
    async with running(acme=ACME) as world:
        ca.world, ca.error, node = world, OrderError("no A record"), await world.node()
        await world.register(site())
        await world.settled()
        await node.obey()
        await world.until(lambda: row(world).error)
        assert (health(world).state, health(world).reason) == (
            "degraded",
            f"certificate for {HOST}: no A record",
        )

        # Resubmitting the job does not reset the backoff.
        await world.call(jobs.DEREGISTER, calls.JobDeregister(job_id="web"))
        await world.until(lambda: not row(world).jobs)
        await world.register(site())
        await asyncio.sleep(730)
        assert [round(b[0] - a[0], -1) for a, b in itertools.pairwise(ca.orders)] == [120, 600]

        ca.error = None
        await world.call(web_certificates.RETRY, calls.Write(id=HOST))
        await world.until(lambda: row(world).chain_pem)
        await world.sync_until([node], lambda: health(world).state == "healthy")


async def test_clients_learn_of_a_challenge_before_it_is_validated(ca):
    async with running(acme=ACME) as world:
        ca.world, node = world, await world.node()
        await world.register(site())
        await world.until(lambda: row(world).jobs)
        delivered, delivered_s = await bundles(world, node), asyncio.get_running_loop().time()
        assert delivered.challenge_hosts == [HOST]
        assert delivered.thumbprint
        await world.until(lambda: ca.orders)
        assert 5 <= ca.orders[0][0] - delivered_s < 8


async def test_a_rate_limit_cannot_be_skipped(ca):
    async with running(acme=ACME) as world:
        ca.world, ca.error = world, OrderError("too many", wait_s=5 * HOUR_S)
        await world.register(site())
        await world.until(lambda: row(world).error)
        assert row(world).retry_ns - now_ns(world) > 4.9 * HOUR_S * SECOND
        with pytest.raises(ConflictError, match="rate limited"):
            await world.call(web_certificates.RETRY, calls.Write(id=HOST))


def test_a_configuration_error_is_cleared_without_waiting_for_a_renewal():
    valid = StoredCertificate(
        namespace="default",
        kind="acme",
        name=HOST,
        chain_pem="chain",
        issuer=ACME.directory,
        not_after_ns=90 * HOUR_S * SECOND,
    )
    requested = [
        WantedCertificate(namespace="default", job_id="web", host_name=HOST, source="acme")
    ]
    (blocked,) = plan({valid.key: valid}, requested, Issuers("", ""), 0).rows
    assert "ACME is not configured" in blocked.error
    (fixed,) = plan({valid.key: blocked}, requested, Issuers(ACME.directory, ""), 0).rows
    assert fixed.error == ""


def test_one_namespace_cannot_use_up_the_accounts_orders():
    due = [
        StoredCertificate(namespace="noisy", kind="acme", name=f"{n}.example") for n in range(999)
    ]
    queue, now_s, served = orders.OrderQueue(), 0.0, []
    while (now_s := now_s + queue.wait_s(now_s)) < 3 * HOUR_S:
        if len(served) == 100:
            due.append(StoredCertificate(namespace="quiet", kind="acme", name=HOST))
        served.append(queue.take(due, now_s))
        due.remove(served[-1])
    assert served[100].namespace == "quiet"
    assert 250 < len(served) <= 300


async def test_without_acme_the_cluster_ca_signs_and_keys_follow_a_rotation(ca, tmp_path):
    async with running() as world:
        node, core = await world.node(), world.leader.server.core
        await world.register(site())
        await world.until(lambda: "do not hold the cluster's CA key" in row(world, "cluster").error)
        certificate, key = create_ca("cluster", 365, now_ns=now_ns(world))
        root_key = RootKey(
            key_id="ca", signing_key_pem=b"", ca_certificate_pem=certificate, ca_key_pem=key
        )
        await core.propose(NodeAuthoritySet(authority=root_key))
        await world.register(site(name="impostor", host="server.global.nomad"))
        chain = await world.until(lambda: row(world, "cluster").chain_pem)
        x509.load_pem_x509_certificate(chain.encode()).verify_directly_issued_by(
            x509.load_pem_x509_certificate(certificate)
        )
        await world.until(
            lambda: "reserved for agents" in row(world, "cluster", "server.global.nomad").error
        )

        before, old = await bundles(world, node), world.state.active_root_key().key_id
        await world.call(keyring.ROTATE, calls.Write(flags={"full": "true"}))
        await world.until(lambda: world.state.root_key(old).state == "inactive")
        assert not world.state.encrypted_with(old)
        assert await bundles(world, node) == before
        (tmp_path / "pem").write_text(before.bundles[0].pem)
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(tmp_path / "pem")


async def test_an_uploaded_certificate_serves_only_its_namespace_and_its_names(ca):
    async with running() as world:
        ca.world, node = world, await world.node()
        await world.call(namespaces.UPSERT, calls.NamespaceWrite(namespace=Namespace(name="other")))
        await upload(world, ca.issue("*.example.org"), namespace="other")
        await world.register(site("shop"))
        await world.register(site("shop", "a.b.example.org", "deep"))
        await world.until(lambda: "does not exist" in row(world, "reference").error)
        assert (await bundles(world, node)).bundles == []

        await upload(world, ca.issue("*.example.org"))
        await world.until(lambda: not row(world, "reference").error)
        assert "not valid for this host name" in row(world, "reference", "a.b.example.org").error
        assert [bundle.host_names for bundle in (await bundles(world, node)).bundles] == [[HOST]]
        listed = body(
            await world.call(
                web_certificates.LIST, calls.Read(options=QueryOptions(namespace="other"))
            )
        )
        assert [(row["Namespace"], row["Name"], row["Status"]) for row in listed] == [
            ("other", "shop", "valid")
        ]
        with pytest.raises(ConflictError, match="is used by job"):
            await world.call(web_certificates.DELETE, calls.Write(id="shop"))
        await world.call(namespaces.DELETE, calls.Write(id="other"))
        assert not row(world, "uploaded", "shop", "other").name


def test_uploads_are_checked_and_accept_files_as_people_save_them():
    at_ns = 1_800_000_000 * SECOND
    ca = create_ca("test", 365, now_ns=at_ns)
    first, other = (issue_from_ca(*ca, HOST, now_ns=at_ns) for _ in range(2))
    saved = b"\xef\xbb\xbfBag Attributes\n" + first.key_pem + first.chain_pem.encode()
    assert key_pair(*[saved.replace(b"\n", b"\r\n")] * 2) == first
    for chain, key, reason in (
        (first.chain_pem.encode(), other.key_pem, "does not match"),
        (ca[0] + first.chain_pem.encode(), first.key_pem, "before its issuers"),
        (first.key_pem, first.key_pem, "certificate is not valid PEM"),
        (first.chain_pem.encode(), b"hunter2", "key is not valid"),
    ):
        with pytest.raises(InvalidRequestError, match=reason):
            key_pair(chain, key)


@pytest.mark.parametrize("kind", ["cluster", "acme"])
async def test_one_namespaces_certificate_does_not_wait_for_anothers_backlog(ca, kind):
    async with running(acme=ACME) as world:
        ca.world = world
        certificate, key = create_ca("cluster", 365, now_ns=now_ns(world))
        root_key = RootKey(
            key_id="ca", signing_key_pem=b"", ca_certificate_pem=certificate, ca_key_pem=key
        )
        await world.leader.server.core.propose(NodeAuthoritySet(authority=root_key))
        await world.call(namespaces.UPSERT, calls.NamespaceWrite(namespace=Namespace(name="team")))
        for name in ("one", "two"):
            hosts = [f"h{number}.{name}.test" for number in range(500)]
            await world.register(routed_job(name, HostNames=hosts, Certificate="cluster"))
        await world.register(
            routed_job(namespace="team", HostNames=[HOST], Certificate=kind), namespace="team"
        )
        await world.until(lambda: row(world, kind, namespace="team").chain_pem)
        assert not any(row(world, "cluster", host).chain_pem for host in hosts)


async def test_a_renewal_on_request_replaces_the_key_and_survives_a_failed_order(ca):
    async with running(acme=ACME) as world:
        ca.world, node = world, await world.node()
        await world.register(site())
        first = await world.until(lambda: row(world).chain_pem)
        ca.error = OrderError("unavailable")
        await world.call(web_certificates.RENEW, calls.Write(id=HOST))
        await asyncio.sleep(5)
        assert (row(world).error, row(world).chain_pem) == ("unavailable", first)
        assert (await bundles(world, node)).bundles
        ca.error = None
        await world.call(web_certificates.RETRY, calls.Write(id=HOST))
        await asyncio.sleep(5)
        assert row(world).chain_pem != first
        assert len(ca.orders) == 3


async def test_renewing_an_unused_certificate_drops_its_key(ca):
    async with running(acme=ACME) as world:
        ca.world = world
        await world.register(site())
        await world.until(lambda: row(world).chain_pem)
        await world.register(site(host="other.example.org"))
        await world.until(lambda: not row(world).jobs)
        await world.call(web_certificates.RENEW, calls.Write(id=HOST))
        assert (row(world).chain_pem, row(world).sealed) == ("", None)


async def test_the_ca_can_request_an_early_renewal(ca):
    async with running(acme=ACME) as world:
        ca.world = world
        await world.register(site())
        first = await world.until(lambda: row(world).chain_pem)
        await asyncio.sleep(40)
        assert len(ca.orders) == 1
        ca.revoked.add(first)
        await asyncio.sleep(12)
        assert row(world).chain_pem != first
        assert len(ca.orders) == 2


@pytest.mark.parametrize(("source", "state"), [("", "healthy"), ("acme", "degraded")])
async def test_a_plain_http_route_needs_a_certificate_only_if_it_chooses_one(source, state):
    async with running() as world:
        node = await world.node()
        await world.register(routed_job(HostNames=[HOST], Redirect=False, Certificate=source))
        await world.settled()
        await node.obey()
        await world.until(lambda: row(world, source or "cluster").error)
        assert health(world).state == state
