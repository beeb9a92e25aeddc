"""Users log in at a real OIDC provider and get a token from any server."""

import json
import subprocess
import sys
import time
import urllib.parse
import urllib.request
import uuid
from collections.abc import Iterator
from typing import Any

import pytest
from joserfc.jwk import KeySet, RSAKey

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError
from nomadpy.cli.core.connection import settings_from
from nomadpy.cli.core.flags import Options
from nomadpy.demo.client import until
from nomadpy.demo.cluster import Daemon, LocalCluster
from tests.support.docs.doc_blocks import ROOT, blocks_of
from tests.support.oidc_provider import CLIENT, SECRET, Provider, browse

pytestmark = [
    pytest.mark.real_time,
    pytest.mark.slow,
    pytest.mark.filterwarnings("error::authlib.deprecate.AuthlibDeprecationWarning"),
]

CALLBACK = "http://localhost:4649/oidc/callback"
AUTH_URL, COMPLETE = "/v1/acl/oidc/auth-url", "/v1/acl/oidc/complete-auth"


class Site:
    """A cluster with access control, and the provider that it trusts."""

    def __init__(self, cluster: LocalCluster, provider: Provider) -> None:
        self.cluster = cluster
        self.provider = provider
        self.secret = self.nonce = ""

    def client(self, daemon: Daemon | None = None, token: str = "") -> Client:
        names = {
            "address": "NOMAD_ADDR",
            "ca-cert": "NOMAD_CACERT",
            "client-cert": "NOMAD_CLIENT_CERT",
            "client-key": "NOMAD_CLIENT_KEY",
        }
        env = self.cluster.environment(daemon or self.cluster.servers[0])
        flags = {flag: env[name] for flag, name in names.items()}
        return Client(settings_from(Options({**flags, "token": token})))

    @property
    def manager(self) -> Client:
        return self.client(token=self.secret)

    def configure(self, **config: Any) -> None:
        """Configure the `sso` auth method with these overrides."""
        defaults = {**documented(), "OIDCDiscoveryURL": self.provider.issuer}
        method = {
            "Name": "sso",
            "Type": "OIDC",
            "TokenLocality": "local",
            "MaxTokenTTL": "1h",
            "Default": True,
            "Config": {**defaults, **config},
        }
        self.manager.put("/v1/acl/auth-method", method, doing="configuring")

    def begin(self, daemon: Daemon | None = None, **changed: str) -> str:
        """Return the login URL. Providers accept each nonce once."""
        self.nonce = uuid.uuid4().hex
        body = {
            "AuthMethodName": "sso",
            "RedirectURI": CALLBACK,
            "ClientNonce": self.nonce,
            **changed,
        }
        url: str = self.client(daemon).put(AUTH_URL, body, doing="beginning")["AuthURL"]
        return url

    def callback_request(self, back: str) -> dict[str, str]:
        """Return the request that a client sends after the browser's callback."""
        params = dict(urllib.parse.parse_qsl(urllib.parse.urlsplit(back).query))
        return {
            "AuthMethodName": "sso",
            "RedirectURI": CALLBACK,
            "ClientNonce": self.nonce,
            "State": params["state"],
            "Code": params["code"],
        }

    def complete(self, response: dict[str, str], daemon: Daemon | None = None) -> dict[str, Any]:
        token: dict[str, Any] = self.client(daemon).put(COMPLETE, response, doing="completing")
        return token

    def login_error(self, response: dict[str, str]) -> str:
        """Return the error that prevents a login from completing."""
        with pytest.raises(ApiError) as caught:
            self.complete(response)
        return f"{caught.value.code} {caught.value.body}"


def documented() -> dict[str, Any]:
    """The configuration that the manual shows."""
    blocks = blocks_of(ROOT / "docs/how-to/sso.md")
    config: dict[str, Any] = json.loads(next(b.text for b in blocks if b.mark == "file: sso.json"))
    assert (config["OIDCClientID"], config["OIDCClientSecret"]) == (CLIENT, SECRET)
    return config


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    provider = Provider()
    provider.users = {"alice": {"groups": ["engineering"]}, "bob": {"groups": []}}
    directory = tmp_path_factory.mktemp("logins")
    extra = "acl {\n  enabled = true\n}\n"
    with (
        provider.serving(),
        LocalCluster(directory, clients=1, server_extra=extra, client_extra=extra) as cluster,
    ):
        cluster.prepare()
        cluster.start()
        cluster.wait_leader()
        site = Site(cluster, provider)

        def bootstrap() -> str | None:
            try:
                token = site.client().put("/v1/acl/bootstrap", None, doing="bootstrapping")
            except Exception:
                return None
            return str(token["SecretID"])

        site.secret = until(bootstrap, seconds=30, what="a cluster that is bootstrapped")
        rules = {"Name": "deploy", "Rules": 'namespace "default" { policy = "write" }'}
        site.manager.put("/v1/acl/policy/deploy", rules, doing="writing the policy")
        keys = site.client()
        until(
            lambda: keys.get("/.well-known/jwks.json", doing="reading keys")["keys"],
            seconds=20,
            what="the first root key",
        )
        site.configure()
        rule = {
            "AuthMethod": "sso",
            "Selector": '"engineering" in list.groups',
            "BindType": "policy",
            "BindName": "deploy",
        }
        site.manager.put("/v1/acl/binding-rule", rule, doing="writing the rule")
        yield site
        logged = "".join(daemon.log_text() for daemon in (*cluster.servers, *cluster.clients))
        assert SECRET not in logged
        assert "eyJ" not in logged


@pytest.fixture
def site(running: Site) -> Iterator[Site]:
    yield running
    running.provider.lifetime_s = 300
    running.configure()


def test_a_login_started_on_one_agent_completes_on_any_other(site: Site) -> None:
    nodes = [*site.cluster.servers, *site.cluster.clients]
    for origin in nodes:
        for finished in nodes:
            url = site.begin(origin)
            assert "code_challenge=" in url
            token = site.complete(site.callback_request(browse(url, "alice")), finished)
            assert (token["Policies"], token["ExpirationTTL"]) == (["deploy"], "1h0m0s")
    jobs = site.client(token=token["SecretID"]).get("/v1/jobs", doing="listing jobs")
    assert jobs == []


def test_a_login_survives_a_leader_change(site: Site) -> None:
    response = site.callback_request(browse(site.begin(), "alice"))
    leader = site.cluster.wait_leader()
    leader.kill()
    other = next(daemon for daemon in site.cluster.running())
    try:
        site.cluster.wait_leader()
        assert site.complete(response, other)["Policies"] == ["deploy"]
        # The new leader has not seen the login begin, and knows from the log that it was completed.
        with pytest.raises(ApiError, match="already been completed"):
            site.complete(response, other)
    finally:
        leader.start()
        until(lambda: _responds(site, leader), seconds=30, what="the server that was killed")


def test_each_login_error_has_its_own_message(site: Site) -> None:
    assert "no role or policy bindings matched" in site.login_error(
        site.callback_request(browse(site.begin(), "bob"))
    )
    response = site.callback_request(browse(site.begin(), "alice"))
    assert site.login_error({**response, "State": "invented"}).startswith(
        "400 the login state was not issued by this cluster"
    )
    assert "client nonce does not match" in site.login_error({**response, "ClientNonce": "other"})
    assert "redirect URI does not match" in site.login_error(
        {**response, "RedirectURI": "http://localhost:1/oidc/callback"}
    )
    assert "missing code" in site.login_error({**response, "Code": ""})
    assert "a different identity provider" in site.login_error(
        {**response, "Iss": "https://evil.example"}
    )
    assert "already been completed" in site.login_error(response)

    response = site.callback_request(browse(site.begin(), "alice"))
    site.complete(response)
    assert "already been completed" in site.login_error(response)
    retry = site.callback_request(browse(site.begin(), "alice"))
    assert site.login_error({**retry, "Code": response["Code"]}).startswith(
        "401 failed to exchange token with provider"
    )

    stolen = browse(site.begin(), "alice", nonce="of-somebody-else")
    assert "invalid nonce claim" in site.login_error(site.callback_request(stolen))
    with pytest.raises(ApiError, match="is not in AllowedRedirectURIs of sso"):
        site.begin(RedirectURI="https://evil.example/oidc/callback")


def test_an_id_token_must_be_current_and_for_this_cluster(site: Site) -> None:
    site.configure(BoundAudiences=["another"])
    assert "invalid audience" in site.login_error(
        site.callback_request(browse(site.begin(), "alice"))
    )
    site.configure()
    site.provider.lifetime_s = -600
    assert "token is expired" in site.login_error(
        site.callback_request(browse(site.begin(), "alice"))
    )


def test_keys_that_the_provider_has_rotated_are_fetched_again(site: Site) -> None:
    site.complete(site.callback_request(browse(site.begin(), "alice")))
    site.provider.rotate()

    def log_in() -> bool:
        # Key fetches are rate-limited to one every few seconds.
        try:
            return bool(site.complete(site.callback_request(browse(site.begin(), "alice"))))
        except ApiError:
            return False

    until(log_in, seconds=20, what="the new key", every_s=1)


def test_the_cluster_can_authenticate_with_a_signed_assertion(site: Site) -> None:
    key = RSAKey.generate_key(2048)
    assertion = {
        "KeySource": "private_key",
        "PrivateKey": {"PemKey": key.as_pem(private=True).decode(), "KeyID": "ours"},
    }
    site.provider.auth = "client_assertion_jwt"
    try:
        site.provider.client_keys = key
        site.configure(OIDCClientSecret="", OIDCClientAssertion=assertion)
        site.complete(site.callback_request(browse(site.begin(), "alice")))
        jwks = site.client().get("/.well-known/jwks.json", doing="reading keys")
        site.provider.client_keys = KeySet.import_key_set(jwks)
        site.configure(OIDCClientSecret="", OIDCClientAssertion={"KeySource": "nomad"})
        site.complete(site.callback_request(browse(site.begin(), "alice")))
    finally:
        site.provider.auth = "client_secret_basic"


def test_an_unreachable_provider_is_reported(running: Site) -> None:
    site, stopped = running, Provider()
    with stopped.serving():
        pass
    site.configure(OIDCDiscoveryURL=stopped.issuer)
    try:
        with pytest.raises(ApiError) as caught:
            site.begin()
        assert caught.value.code == 502
        assert f"cannot reach the identity provider localhost:{stopped.port}" in caught.value.body
    finally:
        site.configure()


def test_the_command_line_logs_in_through_a_browser(site: Site) -> None:
    env = {**site.cluster.environment(site.cluster.servers[1]), "NOMAD_TOKEN": "expired-long-ago"}
    line = [sys.executable, "-m", "nomadpy", "login", "-oidc-callback-addr=localhost:0"]
    with subprocess.Popen(
        line, env=env, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as process:
        assert process.stderr is not None
        url = next(text for text in process.stderr if text.startswith("http")).strip()
        callback_url = browse(url, "alice")
        until(lambda: _visited(callback_url), seconds=10, what="the page that says it is done")
        out, _ = process.communicate(timeout=30)
    assert process.returncode == 0
    assert "Successfully logged in via OIDC and sso" in out
    assert "export NOMAD_TOKEN=" in out


def _visited(callback_url: str) -> bool:
    with urllib.request.urlopen(callback_url, timeout=10) as response:
        return b"Check your terminal for the login result" in response.read()


def _responds(site: Site, daemon: Daemon) -> bool:
    try:
        return bool(site.client(daemon).get("/v1/status/leader", doing="asking"))
    except Exception:
        time.sleep(0.1)
        return False
