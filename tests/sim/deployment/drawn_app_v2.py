"""A later version of `drawn_app`, with a new task in a new queue, and other options and slots."""

from quorker import App, Retry

app = App("drawn")


@app.task(retry=Retry(max=1, base=1))
async def pay(order: int): ...


@app.task(concurrency=2)
def call_partner(order: int): ...


@app.task(rate="4/s", queue="mail")
async def mail(order: int): ...


@app.task(retry=Retry(max=1, base=1))
def convert(order: int): ...


@app.task(ordered="account", retry=Retry(max=1, base=1))
async def book(order: int): ...


@app.task(ordered="ledger", timeout=5, retry=Retry(max=1, base=1))
def settle(order: int): ...


@app.task(tenant="acme", retry=Retry(max=0))
def export(order: int): ...


@app.task
def invoice(order: int): ...


@app.task(queue="archive")
async def archive(order: int): ...


@app.recurring("*/2 * * * *")
async def report(): ...
