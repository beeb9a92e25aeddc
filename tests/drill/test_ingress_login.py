"""Put sites behind a login on three hosts, and replace every certificate."""

import json
import subprocess
import tarfile

import pytest
from jepsen_style.fixtures.libraries import shared_libraries
from jepsen_style.lab.lan import GATEWAY
from playwright.sync_api import expect, sync_playwright

from tests.support.partners import partner, python_partner
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

ISSUER = f"http://{GATEWAY}:9400"
USERS = [
    {"sub": "ada", "email": "ada@example.org", "groups": ["cn=staff,dc=example"]},
    {"sub": "outsider", "email": "eve@example.com", "groups": ["cn=staff,dc=example"]},
    {"sub": "guest", "email": "guest@example.org", "groups": ["guests"]},
]
LOGIN = (
    f"ingress login -issuer {ISSUER} -client-id wiki -client-secret-file secret.txt -host wiki.example"
    " -email-domain example.org -group cn=staff,dc=example -image oauth2-proxy:local sso"
)
PAGE = "https://wiki.example/cgi-bin/whoami?page=1"
WIKI = """
services:
  wiki:
    build: .
    restart: always
    init: true
    labels:
      - traefik.enable=true
      - traefik.http.services.wiki.loadbalancer.server.port=80
      - traefik.http.routers.wiki.rule=Host(`wiki.example`)
      - traefik.http.routers.wiki.tls.certresolver=le
      - traefik.http.routers.wiki.middlewares=sso@file
      - traefik.http.routers.api.rule=Host(`api.example`)
      - traefik.http.routers.api.tls=true
      - traefik.http.routers.api.middlewares=gate@docker
  gate:
    build: .
    restart: always
    init: true
    command: sh -c 'echo /:robot:key > /etc/httpd.conf; exec httpd -f -h /www'
    labels:
      - traefik.http.middlewares.gate.forwardauth.address=http://gate/cgi-bin/whoami
"""
FILES = {
    "compose.yaml": WIKI,
    "Dockerfile": 'FROM ledger-base:local\nCOPY whoami /www/cgi-bin/\nCMD ["httpd", "-f", "-h", "/www"]\n',
    "whoami": "#!/bin/sh\nprintf 'Content-Type: text/plain\\r\\n\\r\\nHello, %s' \"$HTTP_X_AUTH_REQUEST_EMAIL\"\n",
}


def wait_for_status(site, name, status, *options):
    for host in site.hosts:
        command = [
            "curl",
            "-sk",
            "-m10",
            "--noproxy",
            "*",
            "-o/dev/null",
            "-w%{http_code}",
            *options,
        ]
        command += ["--resolve", f"{name}:443:{host.address}", f"https://{name}/cgi-bin/whoami"]
        wait(
            lambda command=command: (
                subprocess.run(command, capture_output=True, text=True).stdout == str(status)
            ),
            f"status {status} for {name} on {host.name}",
        )


@pytest.fixture
def provider(empty_site):
    program = python_partner("oidc-provider-mock", "oidc-provider-mock==0.3.4", "authlib==1.6.*")
    users = [f"--user-claims={json.dumps(user)}" for user in USERS]
    with subprocess.Popen([program, "--host", GATEWAY, *users]) as process:
        yield
        process.kill()


@pytest.fixture
def browser(empty_site):
    """It reaches only the provider, and the ingress of the host with a firewall."""
    rules = f"MAP wiki.example {empty_site.guarded.address}, MAP * ~NOTFOUND, EXCLUDE {GATEWAY}"
    arguments = ["--no-sandbox", "--no-proxy-server", f"--host-resolver-rules={rules}"]
    with sync_playwright() as driver:
        yield driver.chromium.launch(executable_path="/usr/bin/chromium", args=arguments)


def log_in(browser, user):
    page = browser.new_page(
        ignore_https_errors=True, extra_http_headers={"X-Auth-Request-Email": "root@example.org"}
    )
    page.goto(PAGE)
    assert page.url.startswith(ISSUER)
    page.get_by_placeholder("sub").fill(user)
    page.get_by_role("button", name="Authorize").click()
    page.wait_for_url("https://wiki.example/**")
    return page


def import_oauth2_proxy(site):
    program = partner("oauth2-proxy", "oauth2-proxy=7.15", from_path=False)
    # The program needs the dynamic loader, although ldd reports it as static.
    libraries = shared_libraries("/bin/sh")
    for host in site.hosts:
        with tarfile.open(host.home / "login.tar", "w", dereference=True) as archive:
            archive.add(program, "oauth2-proxy")
            for library in libraries:
                archive.add(library)
        host.run(
            """docker import -c 'ENTRYPOINT ["/oauth2-proxy"]' -c 'USER 65532' login.tar oauth2-proxy:local"""
        )


def served_key(host):
    command = f"openssl s_client -connect {host.address}:443 -servername wiki.example </dev/null 2>/dev/null | openssl x509 -noout -pubkey"
    return host.run(command)


def test_only_staff_can_log_in_and_the_site_fails_closed(empty_site, provider, browser):
    site = empty_site

    # Deploy a site before its login.
    (site.project / "wiki").mkdir(parents=True)
    for name, text in FILES.items():
        (site.project / "wiki" / name).write_text(text)
    (site.project / "wiki/whoami").chmod(0o755)
    printed = site.nomadpy("up -f wiki/compose.yaml")
    assert "cluster's CA" in printed
    assert 'middleware "sso" is not defined' in printed
    wait_for_status(site, "wiki.example", 503)
    wait_for_status(site, "api.example", 401)
    wait_for_status(site, "api.example", 200, "-urobot:key")

    # Log in with OIDC.
    import_oauth2_proxy(site)
    (site.project / "secret.txt").write_text('a "secret" #&\r\n')
    site.nomadpy(LOGIN)
    site.nomadpy("job run sso.nomad.hcl")
    wait_for_status(site, "wiki.example", 302)
    page = log_in(browser, "ada")
    assert (page.url, page.inner_text("body")) == (PAGE, "Hello, ada@example.org")
    for user in ("outsider", "guest"):
        rejected = log_in(browser, user)
        expect(rejected.locator("body")).to_contain_text("Forbidden")
        rejected.goto(PAGE)
        assert rejected.url.startswith(ISSUER)
    assert "is used by" in site.nomadpy("ingress middleware delete sso", fails=True)

    # Stop and restore the login.
    site.nomadpy("job stop sso")
    wait_for_status(site, "wiki.example", 503)
    assert page.reload().status == 503
    assert "auth down" in site.nomadpy("ingress routes")
    site.nomadpy(LOGIN)
    site.nomadpy("job run sso.nomad.hcl")
    wait_for_status(site, "wiki.example", 302)
    assert page.reload().text() == "Hello, ada@example.org"

    # Renew all certificates.
    leaked = served_key(site.console)
    assert 'Renewed "wiki.example"' in site.nomadpy("ingress certificate renew -all -namespace '*'")
    for host in site.hosts:
        wait(lambda host=host: served_key(host) != leaked, f"a new key on {host.name}")
