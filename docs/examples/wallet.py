"""A wallet service: python3 wallet.py PORT NODE..

It answers each line "USER PRODUCT ORDER_ID" with one line. Run as many copies as you like. See docs/recipes.md.
"""

import asyncio
import logging
import os
import sys
from functools import partial

from kvstore import AsyncClient, ConditionFailed, Error, LiveMap

ORDERS_PER_MINUTE = 100
PRICE_AGE_SECONDS_MAX = 60
ANSWER_SECONDS = 5


async def buy(kv: AsyncClient, prices: LiveMap, user: str, product: str, order_id: str) -> str:
    """Debits the price once, however often an order is repeated."""
    try:
        await kv.incr(f"rates/{user}", maximum=ORDERS_PER_MINUTE, ttl="1m")
    except ConditionFailed as refusal:
        return f"wait {refusal.ttl or 1}"
    price = prices.get(f"prices/{product}")
    if prices.age > PRICE_AGE_SECONDS_MAX:
        return "repeat"
    if price is None:
        return "no such product"
    order = f"orders/{user}/{order_id}"
    try:
        await kv.transaction(
            {"key": order, "value": price, "if": "absent"},
            {"key": f"wallets/{user}", "by": -int(price), "min": 0},
            {"key": "till", "by": int(price)},
        )
    except ConditionFailed as refusal:
        if all(item["key"] != order for item in refusal.items):
            return "too little money"
    return "paid"


async def serve(kv: AsyncClient, prices: LiveMap, lines: asyncio.StreamReader, answers: asyncio.StreamWriter) -> None:
    try:
        async for line in lines:
            words = line.decode().split()
            try:
                async with asyncio.timeout(ANSWER_SECONDS):
                    answer = await buy(kv, prices, *words) if len(words) == 3 else "bad order"
            except (Error, TimeoutError):
                answer = "repeat"
            answers.write(f"{answer}\n".encode())
            await answers.drain()
    finally:
        answers.close()


async def empty_the_till(kv: AsyncClient, name: str) -> None:
    """One copy of the service is elected to do this. The guard stops a copy that has lost its term unawares."""
    while True:
        try:
            async with kv.lock("cashier", ttl=10, name=name) as lease:
                while True:
                    till = await kv.get("till")
                    if till and (amount := int(till.value)):
                        moves = [{"key": "till", "by": -amount, "min": 0}, {"key": "bank", "by": amount}]
                        await kv.transaction(lease.guard, *moves)
                    await asyncio.sleep(1)
        except Error as error:
            logging.getLogger("wallet").warning("no longer the cashier: %s", error)
            await asyncio.sleep(1)


async def main(port: int, nodes: list[str]) -> None:
    async with AsyncClient(nodes, os.environ.get("CLIENT_TOKEN")) as kv, kv.live_map("prices/") as prices:
        server = await asyncio.start_server(partial(serve, kv, prices), "127.0.0.1", port)
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        print(address, flush=True)
        await empty_the_till(kv, address)


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    asyncio.run(main(int(sys.argv[1]), sys.argv[2:]))
