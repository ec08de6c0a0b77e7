"""Stores parcels in PostgreSQL, and ships each one with a job from the outbox."""

import time

import sqlalchemy as sa

from quorker import App
from quorker.contrib.sqlalchemy import Outbox

app = App("warehouse", runs_in="trio")
engine = sa.create_engine("postgresql+psycopg://postgres@db/postgres")
metadata = sa.MetaData()
parcels = sa.Table("parcels", metadata, sa.Column("name", sa.Text, primary_key=True))
outbox = Outbox(app, engine, metadata)


@app.task
async def ship(parcel: str) -> None:
    print(f"{parcel} is shipped")


@app.task
async def notify(parcel: str) -> None:
    print(f"{parcel} is announced")


def place(order: dict[str, dict], notifies: bool, payment_seconds: float, is_paid: bool) -> None:
    """Store an order in one transaction. `order` has the options of the job for each parcel."""
    with engine.connect() as db:
        db.execute(parcels.insert().values([{"name": parcel} for parcel in order]))
        for parcel, options in order.items():
            call = ship.using(**options).call(parcel)
            outbox.add(db, call.then(notify.call(parcel)) if notifies else call)
        time.sleep(payment_seconds)
        db.commit() if is_paid else db.rollback()
