"""Defines the pydantic model that some jobs get, as JSON or as it is."""

from datetime import UTC, datetime
from decimal import Decimal
from functools import cache
from uuid import UUID, uuid4

from pydantic import BaseModel


class Line(BaseModel):
    sku: str
    count: int
    price: Decimal


class Order(BaseModel):
    id: UUID
    at: datetime
    lines: list[Line]


@cache
def with_lines(size: int) -> Order:
    lines = [Line(sku=f"sku-{number}", count=number, price=Decimal("9.99")) for number in range(size)]
    return Order(id=uuid4(), at=datetime.now(UTC), lines=lines)
