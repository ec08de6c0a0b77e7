"""Runs the service of `checkout.py` beside three members, with customers who retry.

quorker sim test checkout_sim.py          # finds the double charge
quorker sim test checkout_sim.py:fixed    # passes
"""

import asyncio
import ssl

import httpx2 as httpx
from checkout import app, charges

from quorker_sim import ExactlyOnce, Programs, Simulation, Workload

TLS = ssl.create_default_context()  # Otherwise each client loads all certificates, which is slow.


async def pay(version: str, order: int) -> None:
    async with httpx.AsyncClient(base_url="http://shop:8000", timeout=1, verify=TLS, trust_env=False) as shop:
        while True:
            try:
                (await shop.post(f"/{version}/orders/{order}")).raise_for_status()
                return
            except httpx.HTTPError:
                await asyncio.sleep(0.5)


class Orders(Workload):
    requests = 6

    def __init__(self, version):
        self.version = version

    def setup(self, client):
        charges.clear()

    def request(self, client, draw):
        yield client.call(pay, self.version, draw.below(1_000_000), timeout_ms=10_000)


shop = Programs({"shop": "checkout:serve"}, app=app)
charged_once = ExactlyOnce(written=lambda call: call.request[2], found=lambda _: charges.values())
simulation = Simulation(shop, Orders("v1"), charged_once)
fixed = Simulation(shop, Orders("v2"), charged_once)
