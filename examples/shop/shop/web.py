"""The web page: takes orders and shows what becomes of them."""

import os
from pathlib import Path
from typing import Annotated, Any, Literal

from fastapi import FastAPI, HTTPException, Request
from fastapi.responses import HTMLResponse, JSONResponse
from pydantic import BaseModel, Field
from sqlalchemy import select
from sqlalchemy.orm import Session

from quorker import NotApplied, Unknown
from quorker.contrib.sqlalchemy import enqueue_on_commit
from shop.database import Item, Order, Report, create_tables, engine
from shop.tasks import app, fulfil, outbox, send_receipt

create_tables()
# A client of the cluster at QUORKER_ADDRESS; without that, this process is the whole cluster.
connection = app.connect() if "QUORKER_ADDRESS" in os.environ else app.node(listen="127.0.0.1:7701")
web = FastAPI(title="Tea shop", lifespan=app.lifespan(connection))
PAGE = Path(__file__).with_name("page.html").read_text()


class NewOrder(BaseModel):
    customer: Annotated[str, Field(pattern=r"\S", max_length=100)]
    items: Annotated[list[Literal["tea", "cup", "kettle"]], Field(min_length=1, max_length=10)]


@web.get("/")
def page() -> HTMLResponse:
    return HTMLResponse(PAGE)


@web.post("/orders", status_code=201)
def place_order(new: NewOrder) -> dict[str, int]:
    """Stores the order and its job together. This works while the cluster is down."""
    with Session(engine) as session, session.begin():
        order = Order(customer=new.customer, items=[Item(name=name) for name in new.items])
        session.add(order)
        session.flush()  # gives the order its id
        outbox.add(session, fulfil, order.id)
        return {"order": order.id}


@web.post("/orders/{order_id}/receipt", status_code=202)
def request_receipt(order_id: int) -> None:
    """The job starts after the commit. If this process dies just then, the customer asks again."""
    with Session(engine) as session, session.begin():
        order = session.get(Order, order_id)
        if order is None:
            raise HTTPException(404, f"There is no order {order_id}.")
        order.receipt = "requested"
        enqueue_on_commit(session, send_receipt, order_id)


@web.get("/orders")
def orders() -> dict[str, Any]:
    with Session(engine) as session:
        newest = session.scalars(select(Order).order_by(Order.id.desc()).limit(20)).all()
        report = session.scalar(select(Report).order_by(Report.minute.desc()).limit(1))
        return {
            "orders": [
                {
                    "id": order.id,
                    "customer": order.customer,
                    "items": [{"name": item.name, "is_packed": item.is_packed} for item in order.items],
                    "is_shipped": order.is_shipped,
                    "receipt": order.receipt,
                }
                for order in newest
            ],
            "report": report
            and {"minute": report.minute, "orders": report.orders, "shipped": report.shipped},
        }


@web.exception_handler(NotApplied)
@web.exception_handler(Unknown)
def cluster_is_away(request: Request, error: Exception) -> JSONResponse:
    return JSONResponse({"detail": "This takes longer than usual. Please try again soon."}, 503)
