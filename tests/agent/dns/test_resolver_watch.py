"""Only a resolver that has worked, and that now ignores even a trivial query, is down."""

import asyncio

import dns.message

from nomadpy.agent.dns.resolver_watch import ResolverWatch


class Upstream:
    def __init__(self, *, is_up):
        self.is_up, self.questions = is_up, []

    async def request(self, data, *, stream):
        self.questions.append(dns.message.from_wire(data).question[0].to_text())
        return b"response" if self.is_up else b""


async def test_a_slow_domain_is_no_outage():
    watch = ResolverWatch(upstream := Upstream(is_up=True))
    await watch.observe(responded=True)
    await watch.observe(responded=False)
    assert upstream.questions == [". IN NS"]
    assert watch.outages == 0


async def test_a_host_without_a_resolver_has_no_outage():
    watch = ResolverWatch(upstream := Upstream(is_up=False))
    async with asyncio.timeout(60):
        await watch.observe(responded=False)
    assert not upstream.questions


async def test_an_outage_lasts_until_the_resolver_responds_even_without_further_queries():
    watch = ResolverWatch(upstream := Upstream(is_up=False))
    await watch.observe(responded=True)
    checking = asyncio.ensure_future(watch.observe(responded=False))
    await asyncio.sleep(60)
    await watch.observe(responded=False)
    assert (watch.is_down, watch.outages) == (True, 1)
    upstream.is_up = True
    await checking
    assert (watch.is_down, watch.outages) == (False, 1)
