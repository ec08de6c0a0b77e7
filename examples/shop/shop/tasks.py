"""What the shop does in the background. Each job may run twice."""

from datetime import UTC, datetime
from time import sleep

from sqlalchemy import func, select, update
from sqlalchemy.orm import Session

from quorker import App, Retry, current_job
from quorker.contrib.sqlalchemy import Outbox
from shop.database import Item, Order, Report, Table, create_tables, engine

app = App("shop")
outbox = Outbox(app, engine, Table.metadata)  # for jobs that must not be lost
app.on_worker_start(create_tables)


@app.task
def fulfil(order_id: int) -> None:
    """Pack all items at the same time, then ship the order."""
    with Session(engine) as session:
        items = session.scalars(select(Item.id).where(Item.order_id == order_id)).all()
    with app.batch(f"order {order_id}", then=ship.call(order_id)) as batch:
        for item in items:
            pack.using(batch=batch).enqueue(item)


@app.task
def pack(item_id: int) -> None:
    sleep(1 + item_id % 3)  # stands for real work
    with Session(engine) as session, session.begin():
        session.execute(update(Item).where(Item.id == item_id).values(is_packed=True))


@app.task
def ship(order_id: int) -> None:
    """There is one printer for all labels, so only one job in the whole cluster may use it."""
    with app.lock("label printer", ttl=60), Session(engine) as session, session.begin():
        if not session.scalar(select(Order.is_shipped).where(Order.id == order_id)):
            sleep(0.2)  # stands for printing a label
            session.execute(update(Order).where(Order.id == order_id).values(is_shipped=True))


@app.task(retry=Retry(max=5, delays=[1]))
def send_receipt(order_id: int) -> None:
    if current_job.attempt == 1:
        raise ConnectionError("the mail server did not answer")  # only the first time
    with Session(engine) as session, session.begin():
        session.execute(update(Order).where(Order.id == order_id).values(receipt="sent"))


@app.recurring("* * * * *")
def report() -> None:
    """Every minute, so that you can watch it. A repeated job replaces its own report."""
    minute = (current_job.slot or datetime.now(UTC)).replace(second=0, microsecond=0, tzinfo=None)
    with Session(engine) as session, session.begin():
        orders = session.scalar(select(func.count(Order.id)))
        shipped = session.scalar(select(func.count(Order.id)).where(Order.is_shipped))
        session.merge(Report(minute=minute, orders=orders, shipped=shipped))
