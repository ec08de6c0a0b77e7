"""The tasks of an invented shop, some of which fail. `next_call` draws what its customers cause."""

from random import Random
from typing import Final

import trio

from quorker import App, Retry, WaitTimeout, current_job
from quorker.jobs import Callback

TWICE: Final = Retry(max=1, delays=[0.1])
CUSTOMERS: Final = ("ada@shop.example", "grace@shop.example", "linus@shop.example", "margaret")
SUPPLIERS: Final = ("north-lights", "lumen", "kettle-house", "two-wheels")
PHOTOS: Final = ("teapot", "lamp", "bicycle", "chair")
MERCHANTS: Final = ("acme", "globex", "initech")
ROWS: Final = 400

app = App("shop", runs_in="trio")


@app.task(queue="payments", retry=TWICE)
async def charge_card(order_id: int, cents: int) -> str:
    """Fails for some orders."""
    current_job.log(f"charging {cents / 100:.2f} EUR for order {order_id}")
    await trio.sleep(0.2)
    if order_id % 37 == 0:
        raise ConnectionError("the bank did not answer within 5 s")
    return f"order {order_id} is paid"


@app.task(queue="mail", retry=TWICE)
async def send_receipt(order_id: int, to: str) -> str:
    """Fails for customers without an address."""
    await trio.sleep(0.1)
    if "@" not in to:
        raise ValueError(f"order {order_id}: {to!r} is not a mail address")
    return f"sent to {to}"


@app.task(queue="images", retry=TWICE, concurrency=4)
async def resize_photo(name: str, width: int) -> str:
    await trio.sleep(width / 5000)
    return f"{name}-{width}.webp"


@app.task(queue="catalogue", retry=TWICE, concurrency=4)
async def import_catalogue(supplier: str) -> int:
    """Runs for 40 seconds, one at a time for each supplier, and shows its progress."""
    async with app.lock(f"catalogue:{supplier}"):
        for row in range(0, ROWS, 10):
            current_job.progress(row, ROWS, f"row {row} of {supplier}")
            await trio.sleep(1)
    return ROWS


@app.task(retry=Retry(max=5, delays=[600]))
async def notify_supplier(supplier: str) -> None:
    """Always fails, so that some jobs wait for a retry."""
    raise TimeoutError(f"{supplier} did not answer within 10 s")


@app.task(queue="newsletter")
async def send_newsletter(customer: str) -> None:
    await trio.sleep(0.1)


@app.task(queue="images")
async def publish_album(name: str) -> str:
    return f"/albums/{name}"


@app.task(queue="reports", tenant="{merchant}")
async def export_sales(merchant: str, month: int) -> str:
    """Merchants are tenants, so one with many exports does not delay the others."""
    await trio.sleep(5)
    return f"{merchant}-{month:02}.csv"


@app.task(queue="payments", retry=TWICE, ordered="{account}")
async def book_entry(account: str, cents: int) -> int:
    """Fails for a negative amount, which holds the later entries of the account."""
    if cents < 0:
        raise ValueError(f"account {account} cannot be overdrawn by {-cents} cents")
    return cents


@app.step
async def reserve_stock(order_id: int) -> str:
    await trio.sleep(0.3)
    return f"shelf {order_id % 20}"


@app.step
async def print_label(order_id: int) -> str:
    await trio.sleep(0.5)
    return f"parcel {order_id}"


@app.task(durable=True)
async def fulfil_order(order_id: int) -> str:
    """Runs steps and a child job, sleeps, and waits for the signal `delivered`."""
    await reserve_stock(order_id)
    payment = await charge_card.aenqueue(order_id, 4200)
    await payment.aresult()
    parcel = await print_label(order_id)
    await current_job.asleep(2)
    try:
        await current_job.areceive("delivered", timeout="3d")
    except WaitTimeout:
        return f"{parcel} is lost"
    return f"{parcel} has arrived"


@app.recurring("*/20 * * * *")
async def sync_stock() -> None:
    await trio.sleep(0.2)


@app.recurring("0 9-20 * * *", tz="Europe/Berlin", queue="mail")
async def remind_carts() -> None:
    await trio.sleep(0.1)


@app.recurring("30 2 * * *", tz="Europe/Berlin", queue="reports")
async def nightly_report() -> None:
    await trio.sleep(0.3)


@app.recurring("0 6 * * MON", tz="Europe/Berlin", queue="reports")
async def weekly_summary() -> None:
    await trio.sleep(0.3)


async def enqueue_album(name: str) -> None:
    """A batch: the sizes of each photo after its largest one, then the album."""
    async with app.batch(f"album {name}", then=publish_album.call(name)) as batch:
        for photo in PHOTOS:
            largest = await resize_photo.using(batch=batch).aenqueue(f"{photo}.jpg", 4000)
            for width in (1280, 320):
                await resize_photo.using(batch=batch, after=largest).aenqueue(f"{photo}.jpg", width)


def next_call(draw: Random) -> Callback[object]:
    """A call of a short task, with arguments like those of a shop."""
    order = draw.randint(1000, 9999)
    match draw.choices(("charge", "receipt", "photo"), (3, 4, 2))[0]:
        case "charge":
            return charge_card.call(order, draw.randint(500, 20_000))
        case "receipt":
            return send_receipt.call(order, draw.choices(CUSTOMERS, (20, 20, 20, 1))[0])
        case _:
            return resize_photo.call(f"{draw.choice(PHOTOS)}-{order}.jpg", draw.choice((320, 640, 1280)))
