"""The secrets in Traefik's tags reach only the callers that can read a job's secrets."""

import pytest

from nomadpy.models.access.namespace import Namespace
from nomadpy.models.calls import NamespaceWrite
from nomadpy.models.jobs.service import Service
from nomadpy.models.network.secret_tags import published_tags
from nomadpy.models.user_secrets import JobRedactor, placeholders
from nomadpy.rpc.methods import catalog, namespaces, service_registrations
from tests.support.server.acl_world import Operator, managed
from tests.support.server.catalog_world import put

MIDDLEWARE = "traefik.http.middlewares.m"
UNUSABLE = "http.token-needs-read-job-secrets=true"


@pytest.mark.parametrize(
    ("key", "value"),
    [
        (f"{MIDDLEWARE}.basicAuth.users", "me:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ="),
        (f"{MIDDLEWARE}.digestauth.users[0]", "me:realm:hash"),
        (f"{MIDDLEWARE}.headers.customRequestHeaders.Authorization", "Bearer a\nb"),
        (f"{MIDDLEWARE}.headers.customresponseheaders.Set-Cookie", "key=1"),
        (f"{MIDDLEWARE}.plugin.jwt.secret", "key"),
        (f"{MIDDLEWARE}.ratelimit.redis.password", "key"),
        (f"{MIDDLEWARE}.forwardauth.tls.key", "key"),
        (f"{MIDDLEWARE}.forwardauth.address", "http://me:key@auth/"),
        (f"{MIDDLEWARE}.forwardauth.address", "http://auth/?rd=a&token=key"),
        ("traefik.http.services.s.loadbalancer.healthcheck.headers.X-Key", "key"),
        ("traefik.http.routers.r.rule", "Header(`Upgrade`, `websocket`) && Query(`key`, `1`)"),
        ("traefik.frontend.auth.basic.users", "me:hash"),
        ("internal.http.middlewares.m.basicauth.users ", " me:hash"),
    ],
)
def test_a_secret_value_is_hidden_and_cannot_be_written_back(key, value):
    tags = ["blue", f"{key}={value}"]
    hidden = ["blue", f"{key}={value.replace(value.strip(), '<redacted>')}"]
    service = JobRedactor().redact(Service(tags=tags, canary_tags=tags))
    assert (service.tags, service.canary_tags) == (hidden, hidden)
    assert published_tags(tags) == [*hidden, f"{key.partition('.')[0]}.{UNUSABLE}"]
    assert placeholders({"Tags": hidden}) == ["Tags[1]"]


def test_other_tags_stay_public():
    tags = [
        "version=2",
        "urlprefix-/api strip=/api",
        "traefik.enable=true",
        "traefik.http.routers.r.rule=Host(`a.example.org`) && Header(`Upgrade`, `websocket`)",
        "traefik.http.routers.r.middlewares=m",
        f"{MIDDLEWARE}.basicauth.usersfile=/users",
        f"{MIDDLEWARE}.headers.customrequestheaders.X-Forwarded-Proto=https",
        f"{MIDDLEWARE}.headers.customresponseheaders.Server=",
        f"{MIDDLEWARE}.forwardauth.address=http://authelia:9091/api/verify?rd=https://a.example.org",
    ]
    assert published_tags(tags) == tags


async def test_a_shared_service_needs_the_capability_in_its_own_namespace():
    login = f"{MIDDLEWARE}.basicauth.users=me:hash"
    reads = 'service "*" { policy = "read" }\ncapabilities = ["read-job-secrets"]'
    async with managed() as admin:
        shared = Namespace(name="shop", shared_with=["default"])
        await admin.write(namespaces.UPSERT, NamespaceWrite(namespace=shared))
        body = {
            "Node": "db",
            "Address": "192.0.2.1",
            "Service": {"Service": "web", "Tags": [login]},
        }
        await put(admin.world, catalog.REGISTER, body, namespace="shop", token=admin.secret)
        for name, pattern, sees in (("all", "*", True), ("own", "default", False)):
            await admin.policy(name, f'namespace "{pattern}" {{\n{reads}\n}}')
            caller = Operator(admin.world, (await admin.token(name))["SecretID"])
            assert (login in (await caller.get(catalog.SERVICES))["web"]) is sees
            assert bool(await caller.get(catalog.HEALTH_SERVICE, "web", tag=login)) is sees


@pytest.mark.parametrize("log_format", [15, 16])
async def test_a_running_traefik_keeps_its_tags_until_the_upgrade_is_finalized(log_format):
    login = f"{MIDDLEWARE}.basicauth.users=me:hash"
    async with managed(log_formats=(1, log_format)) as admin:
        body = {
            "Node": "db",
            "Address": "192.0.2.1",
            "Service": {"Service": "web", "Tags": [login]},
        }
        await put(admin.world, catalog.REGISTER, body, token=admin.secret)
        await admin.policy("traefik")
        traefik = Operator(admin.world, (await admin.token("traefik"))["SecretID"])
        for method in (catalog.HEALTH_SERVICE, service_registrations.GET_SERVICE):
            (instance,) = await traefik.get(method, "web")
            assert (login in str(instance)) is (log_format == 15)
