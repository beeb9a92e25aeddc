"""The forwarder waits as long as resolv.conf(5) does, and does not let one silent server delay the others."""

import asyncio

import pytest

from nomadpy.agent.dns.forward import Forwarder

QUERY = bytes.fromhex("123401000001000000000000") + b"\x04slow\x04test\0\0\1\0\1"
GOOD, FAILED = (QUERY[:2] + flags + QUERY[4:] for flags in (b"\x81\x80", b"\x81\x82"))
SILENT = (3600, GOOD)


@pytest.mark.parametrize(
    ("servers", "response", "after_s"),
    [
        ([(4, GOOD)], GOOD, 4),
        ([SILENT], b"", 5),
        ([SILENT, (0.5, GOOD)], GOOD, 2),
        ([(4, GOOD), SILENT, SILENT], GOOD, 4),
        ([(0.5, FAILED), (0.5, GOOD)], GOOD, 1),
        ([(0.5, FAILED), SILENT], FAILED, 5),
    ],
)
async def test_the_first_good_answer_within_five_seconds_wins(
    monkeypatch, servers, response, after_s
):
    async def respond(_query, server):
        delay_s, response = servers[server[1]]
        await asyncio.sleep(delay_s)
        return response

    loop = asyncio.get_running_loop()
    forwarder, started_s = Forwarder(loop), loop.time()
    forwarder.chosen = tuple(("127.0.0.1", number) for number in range(len(servers)))
    monkeypatch.setattr(forwarder, "_by_udp", respond)
    assert await forwarder.request(QUERY, stream=False) == response
    assert loop.time() - started_s == pytest.approx(after_s, abs=0.01)
