"""The generated configuration, checked by `haproxy -c`."""

import random
from unittest.mock import Mock

import pytest

from nomadpy.agent.ingress import backends
from nomadpy.agent.ingress.backends import weights
from nomadpy.agent.ingress.configuration import Host, Site, configuration
from nomadpy.agent.ingress.haproxy import Haproxy, find_program
from nomadpy.agent.ingress.settings import IngressSettings, ingress_settings
from nomadpy.models.network.certificates import Bundles
from nomadpy.models.network.ingress import Route
from nomadpy.models.nodes.proxy import ProxiedInstance, ProxiedService
from tests.support.selection import seeds

INJECTED = "EVIL"
SYNTAX = [*"\n\r\t\0 #\"'\\{}(),;%$:/*@=é", "%[src]", "${PATH}", "\n.if 0\n", "\nfrontend x\n"]


def random_site(rng):
    """Half of the text is what validation rejects, as if a server had let it through."""

    def text(plain):
        if rng.random() < 0.5:
            return plain
        return f"{plain}{rng.choice(SYNTAX)}{INJECTED}{rng.choice([' ', '#', '{'])}{plain}"

    def path():
        return "/" + "".join(rng.choices("ab-_~@:+=,%.", k=rng.randint(0, 6)))

    def flag():
        return rng.random() < 0.5

    routes = [
        Route(
            namespace=text("default"),
            service=text(f"s{number}"),
            source=rng.choice(["ingress", "traefik"]),
            prefixes=tuple(
                text(rng.choice(["*", "*.a.org", f"h{number}.org"])) + text(path())
                for _ in range(3)
            ),
            strip_path=flag(),
            redirect=flag(),
            sticky=flag(),
            http2=flag(),
            timeout_s=rng.choice([1, 86_400]),
            max_body_mb=rng.choice([0, 1, 1_000_000]),
            canary_percent=rng.choice([None, 0, 1, 100]),
            instances=tuple(
                ProxiedInstance(
                    id="",
                    alloc_id=text(f"a{at}"),
                    address=text(rng.choice(["127.0.0.1", "::1"])),
                    port=rng.choice([-1, 80, 65536]),
                    canary=flag(),
                )
                for at in range(3)
            ),
        )
        for number in range(30)
    ]
    named = [
        ProxiedService(namespace=text("default"), name=text(f"n{at}"), host_names=[text("n.org")])
        for at in range(rng.choice([0, 3]))
    ]
    return Site(
        routes=routes,
        named=named,
        bundles=Bundles(challenge_hosts=[text("a.org"), "b.org"], thumbprint=text("print")),
        terminates_named=flag(),
        reject_plain_http=flag(),
        http=[("127.0.0.1", 80)],
        https=[("127.0.0.1", 443), ("::1", 443)],
    )


@pytest.mark.needs_root
@pytest.mark.seeded
@pytest.mark.parametrize("seed", seeds(12))
def test_text_from_jobs_never_becomes_syntax(seed, tmp_path):
    program, rng = find_program(""), random.Random(seed)
    settings = IngressSettings(trusted_proxies=rng.choice([(), ("10.0.0.0/8", "fd00::/8")]))
    config = configuration(random_site(rng), settings, program.host)
    assert INJECTED not in config.text + "".join(config.files.values())
    assert len(config.servers) > 1
    Haproxy(tmp_path).install(program, config, check=True)


def test_weights_give_canaries_their_percentage():
    for percent in range(101):
        for stable, canaries in ((1, 1), (2, 1), (10, 5), (1, 2)):
            stable_weight, canary = weights(percent, stable, canaries)
            share = 100 * canary * canaries / (canary * canaries + stable_weight * stable)
            assert share == pytest.approx(percent, abs=0.3)
            assert max(stable_weight, canary) <= 256
    assert weights(0, 0, 1) == weights(100, 1, 0) == weights(None, 3, 1) == (1, 1)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("ingress.haproxy", "haproxy"),
        ("ingress.access_log", "yes"),
        ("ingress.max_header_kb", "8"),
        ("ingress.http_port", "70000"),
        ("ingress.floating_ip", "10.0.0.100/24"),
        ("ingress.floating_ip", "2001:db8::1"),
        ("ingress.floating_ip", "127.0.0.2"),
        ("ingress.floating_ip_hook", '/bin/claim"\n}'),
        ("ingress.trusted_proxies", "10.0.0.0/8, lb.example.org"),
    ],
)
def test_an_invalid_option_is_rejected_by_name(name, value):
    with pytest.raises(ValueError, match=name):
        ingress_settings({name: value})


def test_rebuilding_the_configuration_checks_only_the_names_of_a_new_route(monkeypatch):
    def build(count):
        instance = ProxiedInstance(id="", alloc_id="a", address="127.0.0.1", port=80)
        routes = [
            Route(service=f"rebuilt-{n}", prefixes=(f"rebuilt-{n}.org/",), instances=(instance,))
            for n in range(count)
        ]
        return configuration(Site(routes=routes), IngressSettings(), Host(None, 100))

    build(10)
    word, is_valid_host = Mock(wraps=backends._word), Mock(return_value=True)
    monkeypatch.setattr(backends, "_word", word)
    monkeypatch.setattr(f"{configuration.__module__}.is_valid_host", is_valid_host)
    assert len(build(11).servers) == 11
    assert [call.args[0] for call in word.call_args_list] == ["", "rebuilt-10", "0"]
    is_valid_host.assert_called_once_with("rebuilt-10.org")
