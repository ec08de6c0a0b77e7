"""The App of the generated files. Its tasks are never called."""

from quorker import App, Retry

app = App("drawn")


@app.task(retry=Retry(max=3, base=1))
async def pay(order: int): ...


@app.task(concurrency=2)
async def call_partner(order: int): ...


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


@app.recurring("* * * * *")
async def report(): ...
