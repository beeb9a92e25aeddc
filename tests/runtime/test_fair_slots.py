"""Slots that namespaces share on a node."""

import asyncio

from nomadpy.runtime.fair_slots import FairSlots


async def test_one_owners_backlog_uses_every_slot_but_does_not_hold_up_another():
    slots, started, loop = FairSlots(2), [], asyncio.get_running_loop()
    first_s = loop.time()

    async def work(owner):
        async with slots.slot(owner):
            started.append((owner, round(loop.time() - first_s)))
            await asyncio.sleep(600)

    await asyncio.gather(*map(work, ["busy"] * 50), work("other"))
    assert started[:4] == [("busy", 0), ("busy", 0), ("busy", 600), ("other", 600)]
