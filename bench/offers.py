"""Measure offer throughput and task launch rate.

./run bench offers [--nodes 200] [--frameworks 4] [--seconds 5] [--servers 1]

Uses real servers, simulated nodes and HTTP frameworks. An offer counts once it is declined or accepted. Offers are
first declined individually, then in batches, and finally accepted with one task each.
"""

import argparse
import asyncio
import json
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import aiohttp

from bench import interrupt
from bench.placement import Api, Target, servers, simulated_nodes

CONCURRENT_REQUESTS = 8
"""Per framework."""
SIZE = {"CPU": 50, "MemoryMB": 32, "DiskMB": 110}

Offers = asyncio.Queue[str]
OfferHandler = Callable[[Api, str, Offers], Awaitable[int]]
"""Responds to a framework's next offers, and returns how many it handled."""


async def _decline(api: Api, path: str, offer_ids: list[str]) -> int:
    await api.request(
        "PUT", f"{path}/decline", {"OfferIDs": offer_ids, "Filters": {"RefuseSeconds": 0}}
    )
    return len(offer_ids)


async def decline_one(api: Api, path: str, offers: Offers) -> int:
    return await _decline(api, path, [await offers.get()])


async def decline_all(api: Api, path: str, offers: Offers) -> int:
    first = await offers.get()
    return await _decline(api, path, [first, *(offers.get_nowait() for _ in range(offers.qsize()))])


async def accept_one(api: Api, path: str, offers: Offers) -> int:
    offer_id = await offers.get()
    task = {"ID": offer_id, "Task": {"Driver": "mock_driver"}}
    await api.request("PUT", f"{path}/accept", {"OfferIDs": [offer_id], "Tasks": [task]})
    return 1


async def rate(
    session: aiohttp.ClientSession,
    target: Target,
    paths: list[str],
    handler: OfferHandler,
    seconds: float,
) -> float:
    """Subscribe, respond to offers, and return the offers handled per second."""
    api, responses = Api(session, target), []

    async def read(path: str, offers: Offers) -> None:
        async with session.get(
            f"{target.base}{path}/stream", ssl=target.tls or True, raise_for_status=True
        ) as stream:
            async for line in stream.content:
                if line.startswith(b"data: ") and (offer := json.loads(line[6:]).get("Offer")):
                    offers.put_nowait(offer["ID"])

    async def work(path: str, offers: Offers) -> None:
        while True:
            responses.append(await handler(api, path, offers))

    started_at = time.monotonic()
    async with asyncio.TaskGroup() as group:
        tasks = []
        for path in paths:
            offers = Offers()
            tasks += [
                group.create_task(run(path, offers))
                for run in [read, *[work] * CONCURRENT_REQUESTS]
            ]
        await asyncio.sleep(seconds)
        for task in tasks:
            task.cancel()
    return sum(responses) / (time.monotonic() - started_at)


async def measure(target: Target, options: argparse.Namespace) -> None:
    """Print a row for each response strategy."""
    names = [f"bench-{number}" for number in range(options.frameworks)]
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as session:
        for name in names:
            await Api(session, target).request(
                "PUT", "/v1/frameworks", {"ID": name, "TaskSize": SIZE}
            )
        paths = [f"/v1/framework/{name}" for name in names]
        for title, respond in (
            ("declined one by one", decline_one),
            ("declined in batches", decline_all),
            ("accepted with one task", accept_one),
        ):
            cpu_s = target.cpu_s()
            offers_per_s = await rate(session, target, paths, respond, options.seconds)
            used = (target.cpu_since(cpu_s) or 0.0) / options.seconds
            print(
                f"{title}: {offers_per_s:,.0f} offers a second; servers: {used:.2f} cores",
                flush=True,
            )


def main() -> None:
    interrupt.install_handlers()
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--nodes", type=int, default=200)
    parser.add_argument("--frameworks", type=int, default=4)
    parser.add_argument("--seconds", type=float, default=5.0)
    parser.add_argument("--servers", type=int, default=1)
    parser.set_defaults(shape="big", mode="static")
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="nomadpy-offers-") as directory,
        servers(Path(directory), options.servers) as (target, addresses, flags),
        simulated_nodes(options, addresses, flags),
    ):
        asyncio.run(measure(target, options))


if __name__ == "__main__":
    main()
