"""Identities for outside systems. The expected claims are those that Nomad 1.11.3 signed for the same job and settings."""

import jwt
import pytest

from nomadpy.config.integrations.identities import identity_settings
from nomadpy.config.load import load_text
from nomadpy.models import calls
from nomadpy.models.access.namespace import Namespace
from nomadpy.rpc.methods import allocs, keyring, namespaces
from nomadpy.runtime.errors import ConfigError, NotFoundError
from nomadpy.server.access.keyring.key_rotation import unused_keys
from tests.support.server.server_world import body, job, running

ISSUER = "https://nomad.example.org/base"
SERVER = 'data_dir = "/srv/nomad"\nserver {\nenabled = true\nbootstrap_expect = 1\n%s\n}\n'
BLOCKS = """
consul {
  service_identity {
    aud = ["consul.io"]
    ttl = "1h"
  }
  task_identity {
    aud = ["consul.io"]
    ttl = "1h"
  }
}
vault {
  default_identity {
    aud = ["vault.io"]
    ttl = "1h"
    extra_claims {
      unique_id  = "${job.region}:${job.namespace}:${job.id}:${job.node_pool}:${group.name}:${task.name}:${alloc.id}"
      node       = "${node.id}:${node.datacenter}:${node.pool}"
      v          = "${vault.cluster}:${vault.namespace}:${vault.role}:${meta.x}:${unknown}"
      nomad_task = "override"
    }
  }
}
"""


def settings(blocks=BLOCKS):
    return identity_settings(load_text(SERVER % f'oidc_issuer = "{ISSUER}"' + blocks))


def job_with(services=(), **task):
    new_job = job("j", group={"Name": "g", "Services": list(services)})
    new_job["TaskGroups"][0]["Tasks"][0].update(Name="t", **task)
    return new_job


async def placed(world, spec):
    node = await world.node()
    await node.register(attributes={**node.node.attributes, "vault.accessible": "true"})
    await world.register(spec)
    await world.settled()
    return node, node.wanted()[0].id


async def tokens(world, node, alloc_id, task="t", **fields):
    request = calls.SignIdentitiesRequest(
        node_id=node.id, secret_id=node.node.secret_id, alloc_id=alloc_id, task=task, **fields
    )
    return {
        identity.name: identity.jwt
        for identity in (await world.call(allocs.SIGN_IDENTITIES, request)).identities
    }


async def verified(world, token, audience):
    """Verify as an OIDC consumer does, and return the claims that do not vary."""
    issuer = body(await world.call(keyring.DISCOVERY, calls.Read()))["issuer"]
    keys = jwt.PyJWKSet.from_dict(body(await world.call(keyring.JWKS, calls.Read())))
    claims = jwt.decode(
        token,
        keys[jwt.get_unverified_header(token)["kid"]],
        algorithms=["RS256"],
        audience=audience,
        issuer=issuer,
        options={"verify_exp": False, "verify_iat": False, "verify_nbf": False},
    )
    assert claims.pop("exp") - claims.pop("iat") == 3600
    del claims["nbf"], claims["jti"]
    return claims


async def test_default_identities_have_nomads_claims():
    services = [{"Name": "gs-${NOMAD_GROUP_NAME}"}]
    spec = job_with(services, Vault={"Role": "r"}, Consul={}, Services=[{"Name": "ts"}])
    async with running(identities=settings()) as world:
        node, alloc_id = await placed(world, spec)
        common = {
            "iss": ISSUER,
            "nomad_allocation_id": alloc_id,
            "nomad_job_id": "j",
            "nomad_namespace": "default",
        }
        signed = await tokens(world, node, alloc_id)
        assert list(signed) == ["default", "consul_default", "vault_default"]
        assert await verified(world, signed["vault_default"], "vault.io") == common | {
            "aud": "vault.io",
            "extra_claims": {
                "node": f"{node.id}:dc1:default",
                "nomad_task": "override",
                "unique_id": f"global:default:j:default:g:t:{alloc_id}",
                "v": "default::r:${meta.x}:${unknown}",
            },
            "nomad_task": "t",
            "sub": "global:default:j:g:t:vault_default",
            "vault_role": "r",
        }
        assert await verified(world, signed["consul_default"], "consul.io") == common | {
            "aud": "consul.io",
            "nomad_task": "t",
            "sub": "global:default:j:g:t:consul_default",
        }
        # A client cannot replace a literal service name.
        forged = calls.ServiceRef(name="ts", interpolated_name="db")
        (token,) = (await tokens(world, node, alloc_id, service=forged)).values()
        assert await verified(world, token, "consul.io") == common | {
            "aud": "consul.io",
            "nomad_service": "ts",
            "sub": "global:default:j:g:ts:consul-service_t-ts-",
        }
        group_service = calls.ServiceRef(name="gs-${NOMAD_GROUP_NAME}", interpolated_name="gs-g")
        (token,) = (await tokens(world, node, alloc_id, task="", service=group_service)).values()
        assert (await verified(world, token, "consul.io"))["nomad_service"] == "gs-g"
        with pytest.raises(NotFoundError, match='no service "db"'):
            await tokens(world, node, alloc_id, service=calls.ServiceRef(name="db"))


async def test_a_task_without_the_blocks_gets_no_default_identities():
    async with running(identities=settings()) as world:
        node, alloc_id = await placed(world, job_with())
        assert list(await tokens(world, node, alloc_id)) == ["default"]
        assert await tokens(world, node, alloc_id, name="vault_default") == {}


async def test_a_tasks_own_identity_overrides_the_default():
    own = {"Name": "vault_default", "Audience": ["mine"], "TTL": 3600 * 10**9}
    async with running(identities=settings()) as world:
        node, alloc_id = await placed(world, job_with(Vault={"Role": "r"}, Identities=[own]))
        (token,) = (await tokens(world, node, alloc_id, name="vault_default")).values()
        assert (await verified(world, token, "mine"))["vault_role"] == "r"


async def test_a_default_identity_that_tasks_can_see_is_added_to_the_job():
    exposed = settings('vault {\ndefault_identity {\naud = ["vault.io"]\nfile = true\n}\n}')
    async with running(identities=exposed) as world:
        await placed(world, job_with(Vault={"Role": "r"}))
        (identity,) = world.state.job("default", "j").task_groups[0].tasks[0].identities
        assert (identity.name, identity.file) == ("vault_default", True)


async def test_namespaces_define_extra_claims_and_jobs_only_opt_in():
    namespace = Namespace(
        name="default",
        required_extra_claims={"team": "payments"},
        optional_extra_claims={"dc": "${node.datacenter}", "unused": "x"},
    )
    own = {"Name": "aws", "Audience": ["sts"], "TTL": 3600 * 10**9, "ExtraClaims": ["dc", "admin"]}
    async with running(identities=settings()) as world:
        await world.call(namespaces.UPSERT, calls.NamespaceWrite(namespace=namespace))
        assert (
            'extra claim "admin" is omitted'
            in (await world.register(job_with(Identities=[own])))["Warnings"]
        )
        node, alloc_id = await placed(world, job_with(Identities=[own]))
        claims = await verified(world, (await tokens(world, node, alloc_id))["aws"], "sts")
        assert claims["extra_claims"] == {"dc": "dc1", "team": "payments"}


async def test_a_token_outlives_a_full_rotation():
    async with running(identities=settings()) as world:
        node, alloc_id = await placed(world, job_with(Vault={"Role": "r"}))
        token = (await tokens(world, node, alloc_id))["vault_default"]
        old = world.state.active_root_key().key_id
        await world.call(keyring.ROTATE, calls.Write(flags={"full": "true"}))
        await world.settled()
        core = world.leader.server.core
        assert unused_keys(world.state, core.settings, now_ns=core.clock.now_ns() + 10**16) == []
        assert world.state.active_root_key().key_id != old
        assert await verified(world, token, "vault.io")


async def test_discovery_needs_an_issuer():
    async with running(identities=settings()) as world:
        document = body(await world.call(keyring.DISCOVERY, calls.Read()))
        assert document["jwks_uri"] == "https://nomad.example.org/base/.well-known/jwks.json"
    async with running() as world:
        with pytest.raises(NotFoundError, match="OIDC Discovery endpoint disabled"):
            await world.call(keyring.DISCOVERY, calls.Read())


@pytest.mark.parametrize(
    ("server", "blocks", "error"),
    [
        ('oidc_issuer = "nomad.example.org"', "", "oidc_issuer must be a URL"),
        ('oidc_issuer = "https://[x"', "", "oidc_issuer must be a URL"),
        ("", 'vault {\ndefault_identity { ttl = "1h" }\n}', "default_identity requires aud"),
        ("", 'consul {\ntask_identity { ttl = "soon" }\n}', "task_identity.ttl must be a duration"),
    ],
)
def test_an_invalid_setting_is_rejected(server, blocks, error):
    with pytest.raises(ConfigError, match=error):
        load_text(SERVER % server + blocks)
