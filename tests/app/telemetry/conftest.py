"""Reads the pages of members and workers."""

import http.client
from collections.abc import Awaitable, Callable

import pytest
import trio
from prometheus_client.parser import text_string_to_metric_families


class Scrape:
    """The samples of one answer, as Prometheus reads them."""

    def __init__(self, text: str) -> None:
        self.families = {each.name: each for each in text_string_to_metric_families(text)}
        self.samples = [sample for family in self.families.values() for sample in family.samples]

    def __call__(self, name: str, **labels: str) -> float:
        """The sum of all samples with these labels."""
        found = [each for each in self.samples if each.name == name and labels.items() <= each.labels.items()]
        return sum(each.value for each in found)


@pytest.fixture
def scrape() -> Callable[[str], Awaitable[Scrape]]:
    """Return a function that fetches the metrics: `await scrape("127.0.0.1:7780")`."""

    def ask(address: str) -> Scrape:
        connection = http.client.HTTPConnection(address, timeout=20)
        try:
            connection.request("GET", "/metrics")
            answer = connection.getresponse()
            assert answer.status == 200
            assert answer.headers["Content-Type"].startswith("text/plain; version=0.0.4")
            return Scrape(answer.read().decode())
        finally:
            connection.close()

    async def scraping(address: str) -> Scrape:
        return await trio.to_thread.run_sync(ask, address)

    return scraping
