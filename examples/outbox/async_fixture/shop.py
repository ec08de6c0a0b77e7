"""An application with an outbox, which gets all its sessions from one `async_sessionmaker`."""

import os

from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from quorker import App
from quorker.contrib.sqlalchemy import Outbox


class Base(DeclarativeBase): ...


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    is_invoiced: Mapped[bool] = mapped_column(default=False)


app = App("shop", runs_in="asyncio")
engine = create_async_engine(os.environ.get("DATABASE_URL", "sqlite+aiosqlite:///shop.db"))
sessions = async_sessionmaker(engine)
outbox = Outbox(app, engine, Base.metadata)


@app.task
async def send_invoice(order_id: int) -> None:
    async with sessions.begin() as session:
        order = await session.get_one(Order, order_id)
        order.is_invoiced = True


async def check_out(order_id: int) -> None:
    async with sessions.begin() as session:
        session.add(Order(id=order_id))
        await outbox.aadd(session, send_invoice, order_id)
