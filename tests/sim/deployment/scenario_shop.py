"""An App for scenarios. What must not run writes its name to the file `SHOP_TRACES`."""

import os
from dataclasses import dataclass

from quorker import App, Debounce, Filter, Retry

app = App("shop", enqueue_timeout="2s")


def trace(what):
    with open(os.environ["SHOP_TRACES"], "a") as file:
        file.write(what + "\n")


class CardDeclined(ValueError):
    pass


class Audit(Filter):
    def enqueuing(self, enqueuing):
        trace("enqueuing")

    def performing(self, performing):
        trace("performing")

    def electing(self, election):
        trace("electing")


class OfOneTask(Audit):
    pass


@dataclass
class Parcel:
    weight: int


app.add_filter(Audit())
app.on_worker_start(lambda: trace("worker start"))
app.on_worker_stop(lambda: trace("worker stop"))
app.on_process_start(lambda: trace("process start"))


@app.task(retry=Retry(max=5, base=2, jitter=False, not_on=[ValueError]), filters=[OfOneTask()])
def pay(order: int):
    trace("pay")


@app.task(retry=Retry(max=2, delays=lambda retry: 0.5 * retry), tenant=lambda customer: customer.upper())
async def remind(customer: str):
    trace("remind")


@app.task
async def notify(order: int):
    trace("notify")


@app.task(concurrency=2)
async def call_partner(order: int):
    trace("call_partner")


@app.task(rate="5/s", queue="mail")
async def mail(order: int):
    trace("mail")


@app.task(queue="urgent")
async def alert():
    trace("alert")


@app.task
async def resize(picture: str):
    trace("resize")


@app.task(retry=Retry(max=1, base=1))
def convert(picture: str):
    trace("convert")


@app.task(ordered="{account}", retry=Retry(max=0))
def book(account: str, number: int):
    trace("book")


@app.task(unique="{page}", debounce=Debounce("1s"))
def index(page: str, version: int):
    trace("index")


@app.task(durable=True, timeout="2s")
def ship(parcel: Parcel):
    trace("ship")


@app.recurring("* * * * *", tz="Europe/Berlin", tenant="office", tags=["daily"], headers={"kind": "report"})
def report():
    trace("report")
