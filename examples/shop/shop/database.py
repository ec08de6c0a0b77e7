"""The tables of the shop. SHOP_DATABASE is any SQLAlchemy URL."""

import os
from contextlib import suppress
from datetime import datetime

from sqlalchemy import ForeignKey, create_engine
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, relationship
from sqlalchemy.schema import CreateTable

engine = create_engine(os.environ.get("SHOP_DATABASE", "sqlite:///shop.db"))


class Table(DeclarativeBase):
    pass


class Order(Table):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    customer: Mapped[str]
    is_shipped: Mapped[bool] = mapped_column(default=False)
    receipt: Mapped[str] = mapped_column(default="")  # then "requested", then "sent"
    items: Mapped[list[Item]] = relationship(lazy="selectin", order_by="Item.id")


class Item(Table):
    __tablename__ = "items"
    id: Mapped[int] = mapped_column(primary_key=True)
    order_id: Mapped[int] = mapped_column(ForeignKey("orders.id"))
    name: Mapped[str]
    is_packed: Mapped[bool] = mapped_column(default=False)


class Report(Table):
    __tablename__ = "reports"
    minute: Mapped[datetime] = mapped_column(primary_key=True)
    orders: Mapped[int]
    shipped: Mapped[int]


def create_tables() -> None:
    """Create the missing tables. If two processes do this at once, PostgreSQL refuses one of
    them."""
    for table in Table.metadata.sorted_tables:
        with suppress(IntegrityError), engine.begin() as connection:
            connection.execute(CreateTable(table, if_not_exists=True))
