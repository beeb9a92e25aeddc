"""Issuing, storing and renewing task certificates and tokens."""

import asyncio
import datetime
from pathlib import Path

import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from nomadpy.agent.alloc_dir.task_dir import HostDirectories, MemoryDirectories, TaskDirectories
from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, TaskHook
from nomadpy.agent.hooks.order import HookOrder
from nomadpy.agent.services.certificates import (
    CERTIFICATE,
    CredentialsError,
    NodeProof,
    ServerCredentials,
    spiffe_id,
)
from nomadpy.models import calls
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.jobs.task_blocks import WorkloadIdentity
from nomadpy.rpc.methods import variables
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import DefiniteError, InvalidRequestError, UnsupportedError
from tests.support.agent.agent_world import (
    SECOND,
    FakeServers,
    LoopClock,
    World,
    allocation,
    kinds,
    task,
)

LIFETIME_S = 3600
URI = "spiffe://global.nomad/ns/default/job/web/group/g/task/task"


class FakeCA:
    """A CA that signs any request, using the loop's clock."""

    def __init__(self, clock: LoopClock, lifetime_s: int = LIFETIME_S) -> None:
        self._clock = clock
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._lifetime_s = lifetime_s
        self.requests: list[calls.TaskCertificateRequest] = []

    def __call__(self, request: calls.TaskCertificateRequest) -> calls.TaskCertificateReply:
        self.requests.append(request)
        csr = x509.load_pem_x509_csr(request.csr_pem)
        assert csr.is_signature_valid
        now = datetime.datetime.fromtimestamp(self._clock.now_ns() / SECOND, datetime.UTC)
        name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "ca")])
        certificate = (
            x509.CertificateBuilder()
            .subject_name(csr.subject)
            .issuer_name(name)
            .public_key(csr.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now)
            .not_valid_after(now + datetime.timedelta(seconds=self._lifetime_s))
            .add_extension(
                x509.SubjectAlternativeName([x509.UniformResourceIdentifier(URI)]), critical=False
            )
            .sign(self._key, hashes.SHA256())
        )
        return calls.TaskCertificateReply(
            certificate_pem=certificate.public_bytes(serialization.Encoding.PEM),
            bundle_pem=b"the roots",
            not_after_ns=self._clock.now_ns() + self._lifetime_s * SECOND,
        )


def credentials(
    servers: FakeServers, directories: TaskDirectories, **kwargs: float | bool
) -> ServerCredentials:
    return ServerCredentials(
        servers,
        lambda: NodeProof(node_id="n", secret_id="s"),
        directories,
        LoopClock(),
        SeededEntropy(4),
        **kwargs,
    )  # type: ignore[arg-type]


async def test_a_task_starts_with_a_certificate_whose_key_never_left_the_node() -> None:
    world = World()
    world.servers.sign = ca = FakeCA(LoopClock())
    alloc = allocation()
    agent = world.agent(credentials=credentials(world.servers, world.directories))
    async with asyncio.TaskGroup() as group:
        running = group.create_task(agent.run())
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        env = world.driver.configs[0].env
        top = world.directories.paths(alloc.id, "task").task
        assert env["NOMAD_TASK_CERT_FILE"] == f"{top}/secrets/task-cert.pem"
        assert env["NOMAD_SPIFFE_ID"] == URI
        key_pem = await world.directories.read(alloc.id, "task", "secrets/task-key.pem")
        pem = await world.directories.read(alloc.id, "task", CERTIFICATE)
        assert key_pem is not None
        assert pem is not None
        key = serialization.load_pem_private_key(key_pem, password=None)
        assert key.public_key() == x509.load_pem_x509_certificate(pem).public_key()
        assert key_pem not in ca.requests[0].csr_pem
        running.cancel()


@pytest.mark.slow
async def test_certificates_are_renewed_at_two_thirds_of_their_lifetime() -> None:
    world = World()
    world.servers.sign = ca = FakeCA(LoopClock())
    alloc = allocation()
    agent = world.agent(credentials=credentials(world.servers, world.directories))
    async with asyncio.TaskGroup() as group:
        running = group.create_task(agent.run())
        world.servers.want(alloc)
        await world.servers.until(lambda: len(ca.requests) == 4, within_s=4 * LIFETIME_S)
        assert LoopClock().monotonic() == pytest.approx(3 * LIFETIME_S * 2 / 3, abs=30)
        # Every renewal has a key of its own.
        assert len({r.csr_pem for r in ca.requests}) == 4
        world.servers.change(alloc.id, desired_status="stop")
        await world.servers.until(lambda: world.servers.status(alloc.id) == "complete")
        await asyncio.sleep(2 * LIFETIME_S)
        assert len(ca.requests) == 4
        running.cancel()


async def test_an_agent_restart_renews_only_old_certificates() -> None:
    world = World()
    world.servers.sign = ca = FakeCA(LoopClock())
    alloc = allocation()

    async def run_for(seconds: float) -> None:
        agent = world.agent(credentials=credentials(world.servers, world.directories))
        async with asyncio.TaskGroup() as group:
            running = group.create_task(agent.run())
            await world.servers.until(lambda: agent.sync.restored.is_set())
            await asyncio.sleep(seconds)
            running.cancel()

    world.servers.want(alloc)
    await run_for(10)
    await run_for(10)
    assert len(ca.requests) == 1
    await asyncio.sleep(LIFETIME_S)
    await run_for(5)
    assert len(ca.requests) == 2
    assert world.driver.started == ["task"]


async def test_a_task_waits_for_servers_with_an_event_and_starts_only_with_its_certificate() -> (
    None
):
    world = World()
    alloc = allocation()
    agent = world.agent(credentials=credentials(world.servers, world.directories))
    async with asyncio.TaskGroup() as group:
        running = group.create_task(agent.run())
        world.servers.want(alloc)
        await world.servers.until(
            lambda: (
                alloc.id in world.servers.reported
                and "Task hook message" in kinds(world.servers.reported[alloc.id])
            )
        )
        await asyncio.sleep(60)
        assert world.driver.started == []
        assert world.servers.status(alloc.id) == "pending"
        world.servers.sign = FakeCA(LoopClock())
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        running.cancel()


async def test_waiting_for_servers_ends_on_timeout_or_kill() -> None:
    world = World()
    timed_out, stopped = allocation(number=1), allocation(number=2)
    agent = world.agent(credentials=credentials(world.servers, world.directories, wait_s=60.0))
    async with asyncio.TaskGroup() as group:
        running = group.create_task(agent.run())
        world.servers.want(timed_out)
        world.servers.want(stopped)
        await world.servers.until(lambda: stopped.id in world.servers.reported)
        world.servers.change(stopped.id, desired_status="stop")
        await world.servers.until(
            lambda: world.servers.status(stopped.id) == "complete", within_s=30
        )
        await world.servers.until(
            lambda: world.servers.status(timed_out.id) == "failed", within_s=60
        )
        running.cancel()
    assert world.driver.started == []


async def test_a_cluster_without_a_ca_starts_tasks_without_certificates() -> None:
    servers, directories = FakeServers(), MemoryDirectories()

    def refuse(_request: calls.TaskCertificateRequest) -> calls.TaskCertificateReply:
        raise UnsupportedError("no certificate authority")

    servers.sign = refuse
    manager = credentials(servers, directories)
    assert await manager.prepare(allocation(), task(), lambda _: None) == {}


async def test_a_permanent_rejection_fails_immediately() -> None:
    servers = FakeServers()

    def refuse(_request: calls.TaskCertificateRequest) -> calls.TaskCertificateReply:
        raise InvalidRequestError("csr has a weak key")

    servers.sign = refuse
    with pytest.raises(CredentialsError, match="weak key") as caught:
        await credentials(servers, MemoryDirectories()).prepare(
            allocation(), task(), lambda _: None
        )
    assert not caught.value.recoverable
    assert isinstance(caught.value, DefiniteError)


async def test_tokens_are_exposed_only_as_configured() -> None:
    servers, directories = FakeServers(), MemoryDirectories()
    servers.identities = [
        calls.SignedIdentity(name="default", jwt="d"),
        calls.SignedIdentity(name="vault", jwt="v"),
        calls.SignedIdentity(name="aws", jwt="a"),
        calls.SignedIdentity(name="unasked", jwt="u"),
    ]
    manager = credentials(servers, directories, certificates=False)
    alloc = allocation()
    quiet = task(identity=WorkloadIdentity(name="default"))
    assert await manager.prepare(alloc, quiet, lambda _: None) == {}
    assert await directories.known() == []
    exposed = task(
        identity=WorkloadIdentity(name="default", env=True, file=True),
        identities=[
            WorkloadIdentity(name="vault", file=True),
            WorkloadIdentity(name="aws", env=True, file=True, filepath="local/aws.jwt"),
        ],
    )
    env = await manager.prepare(alloc, exposed, lambda _: None)
    assert env == {"NOMAD_TOKEN": "d", "NOMAD_TOKEN_aws": "a"}
    files = {
        name: await directories.read(alloc.id, "task", name)
        for name in ("secrets/nomad_token", "secrets/nomad_vault.jwt", "local/aws.jwt")
    }
    assert list(files.values()) == [b"d", b"v", b"a"]


async def test_a_renewed_token_restarts_the_task_if_its_identity_requires_it() -> None:
    world = World()
    world.servers.identities = [calls.SignedIdentity(name="aws", jwt="a")]
    identity = WorkloadIdentity(name="aws", file=True, change_mode="restart", ttl=600 * SECOND)
    alloc = allocation(task(identities=[identity]))
    agent = world.agent(
        credentials=credentials(world.servers, world.directories, certificates=False)
    )
    async with asyncio.TaskGroup() as group:
        running = group.create_task(agent.run())
        world.servers.want(alloc)
        await world.servers.until(lambda: len(world.driver.started) == 2, within_s=600)
        assert 360 <= LoopClock().monotonic() <= 410
        running.cancel()


async def test_each_token_is_renewed_by_its_own_ttl() -> None:
    world = World()
    world.servers.identities = [calls.SignedIdentity(name=name, jwt="1") for name in ("a", "b")]
    short = WorkloadIdentity(name="a", file=True, ttl=100 * SECOND)
    long = WorkloadIdentity(name="b", file=True, ttl=6000 * SECOND, change_mode="restart")
    alloc = allocation(task(identities=[short, long]))
    signed = credentials(world.servers, world.directories, certificates=False)
    async with world.running(credentials=signed):
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        world.servers.identities = [calls.SignedIdentity(name=name, jwt="2") for name in ("a", "b")]
        await asyncio.sleep(80)
        files = [
            await world.directories.read(alloc.id, "task", f"secrets/nomad_{name}.jwt")
            for name in ("a", "b")
        ]
        assert (files, len(world.driver.started)) == ([b"2", b"1"], 1)


async def test_a_restarted_agent_runs_overdue_renewals_immediately() -> None:
    world = World()
    world.servers.identities = [calls.SignedIdentity(name="a", jwt="1")]
    identity = WorkloadIdentity(
        name="a", file=True, filepath="${NOMAD_SECRETS_DIR}/x", ttl=1000 * SECOND
    )
    alloc = allocation(task(identities=[identity]))
    signed = credentials(world.servers, world.directories, certificates=False)
    async with world.running(credentials=signed):
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
    world.servers.identities = [calls.SignedIdentity(name="a", jwt="2")]
    await asyncio.sleep(300)
    async with world.running(credentials=signed):
        await asyncio.sleep(200)
        assert await world.directories.read(alloc.id, "task", "secrets/x") == b"1"
    await asyncio.sleep(300)
    async with world.running(credentials=signed):
        await asyncio.sleep(5)
        assert await world.directories.read(alloc.id, "task", "secrets/x") == b"2"


async def test_a_token_outside_of_the_tasks_directory_fails_the_task() -> None:
    world = World()
    identity = WorkloadIdentity(name="a", file=True, filepath="${NOMAD_META_up}/x")
    alloc = allocation(task(identities=[identity], meta={"up": "../other"}))
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "failed")
    assert "outside the task directory" in str(world.servers.reported[alloc.id])


@pytest.mark.real_time
async def test_credential_files_are_private_to_the_task(tmp_path: Path) -> None:
    directories = HostDirectories(tmp_path, mount_secrets=False)
    servers = FakeServers()
    servers.sign = FakeCA(LoopClock())
    alloc = allocation()
    await directories.build(alloc.id, "task", "")
    await credentials(servers, directories).prepare(alloc, task(), lambda _: None)
    directory = Path(directories.paths(alloc.id, "task").secrets)
    assert {p.name: p.stat().st_mode & 0o777 for p in directory.iterdir()} == {
        "task-ca.pem": 0o644,
        "task-cert.pem": 0o644,
        "task-key.pem": 0o600,
    }
    assert directory.stat().st_mode & 0o077 == 0
    assert spiffe_id((directory / "task-cert.pem").read_bytes()) == URI
    assert spiffe_id(b"nothing") == ""


@pytest.mark.parametrize("job", ["a" * 70, "überwachung-der-lagerbestände-nord", "仓库" * 40])
async def test_a_task_of_a_job_with_any_name_gets_a_certificate(job: str) -> None:
    servers, directories = FakeServers(), MemoryDirectories()
    servers.sign = FakeCA(LoopClock())
    alloc = msgspec.structs.replace(allocation(), job_id=job)
    await directories.build(alloc.id, "task", "")
    variables = await credentials(servers, directories).prepare(alloc, task(), lambda _: None)
    assert variables["NOMAD_SPIFFE_ID"] == URI


def test_a_proofs_secret_is_redacted() -> None:
    assert "hush" not in repr(NodeProof(node_id="n", secret_id="hush"))


class ColorHook(TaskHook):
    """Puts a variable of the cluster into the environment."""

    name = "color"

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:
        request = calls.Read(id="color", options=QueryOptions(token="of someone else"))
        response = await subject.read(variables.GET, request)
        return Prepared(env={"COLOR": response.body.decode()})


async def test_a_hook_reads_the_cluster_with_the_identity_of_its_task() -> None:
    world = World()
    world.servers.identities = [
        calls.SignedIdentity(name="vault", jwt="other"),
        calls.SignedIdentity(name="default", jwt="own"),
    ]
    signed = credentials(world.servers, world.directories, certificates=False)
    hooks = HookOrder(tasks=(ColorHook(),))
    async with world.running(credentials=signed, hooks=hooks):
        world.servers.want(allocation())
        await world.servers.until(lambda: world.driver.configs)
    assert world.driver.configs[0].env["COLOR"] == '"blue"'
    assert [request.options.token for request in world.servers.read] == ["own"]


async def test_a_hook_cannot_read_where_tasks_have_no_identity() -> None:
    world = World()
    alloc = allocation()
    async with world.running(hooks=HookOrder(tasks=(ColorHook(),))):
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "failed")
    assert (world.driver.configs, world.servers.read) == ([], [])
