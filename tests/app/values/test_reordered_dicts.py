"""The order of a dict's keys never changes what arrives."""

from datetime import date, datetime
from typing import Annotated
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from pydantic import AfterValidator, BaseModel, create_model
from typing_extensions import TypedDict

from quorker import current_job
from quorker.values.earlier_releases import reading_as
from quorker.values.payload import PAYLOAD_BYTES_MAX, decode_result
from quorker.values.typed_values import checked_value, packed_value
from tests.app.values.test_kinds import as_argument, as_result


class Patch(BaseModel):
    name: str | None = None
    price: int | None = None


class Times(TypedDict, total=False):
    departs: datetime
    arrives: datetime


def as_signal(value, kind):
    return checked_value(decode_result(packed_value(value, "signal", PAYLOAD_BYTES_MAX)), kind, "signal")


@pytest.fixture(params=[as_argument, as_result, as_signal])
def send(request):
    return lambda value: request.param(value, type(value))


class Flight(BaseModel):
    times: Times


ZONES = {"arrives": ZoneInfo("America/New_York"), "departs": ZoneInfo("Europe/Berlin")}


def flight_out_of_order():
    flight = Flight(times={})
    flight.times.update({key: datetime(2027, 1, 1, tzinfo=zone) for key, zone in ZONES.items()})
    return flight


def test_zones_stay_with_their_keys_in_a_typed_dict(send):
    assert {key: each.tzinfo for key, each in send(flight_out_of_order()).times.items()} == ZONES


@pytest.mark.parametrize(
    "keys", ["ba", (10, 9), (date(2027, 1, 2), date(2027, 1, 1)), (UUID(int=2), UUID(int=1))]
)
def test_unset_fields_stay_with_their_keys_if_a_validator_sorts_them(send, keys):
    hint = Annotated[dict[type(keys[0]), Patch], AfterValidator(lambda given: dict(sorted(given.items())))]
    update = create_model("Update", patches=(hint, ...))(patches={keys[0]: Patch(name="Pear")})
    update.patches[keys[1]] = Patch(price=3)
    assert send(update).model_dump(exclude_unset=True) == update.model_dump(exclude_unset=True)


def test_long_signal_is_stored_alike_in_any_order(caplog):
    kind = create_model("Prices", by_city=(dict[str, list[Patch]], ...))
    cities = [("paris", [Patch(price=1)] * 700), ("berlin", [Patch(price=2)] * 600)]
    one, other = kind(by_city=dict(cities)), kind(by_city=dict(cities[::-1]))
    assert packed_value(one, "", PAYLOAD_BYTES_MAX) == packed_value(other, "", PAYLOAD_BYTES_MAX)
    assert as_signal(one, kind).model_dump(exclude_unset=True) == one.model_dump(exclude_unset=True)
    assert not caplog.text


def test_job_that_fell_asleep_with_swapped_zones_continues(app, quorker):
    @app.step
    def print_ticket(zone: str) -> str:
        return zone

    @app.task(durable=True)
    def book(flight: Flight) -> str:
        zone = print_ticket(str(flight.times["departs"].tzinfo))
        current_job.sleep(60)
        return print_ticket(zone)

    job = book.enqueue(flight_out_of_order())
    with reading_as("0.6.0"):
        quorker.drain()
    quorker.run(60)
    assert job.result() == "America/New_York"
