"""An order that is either paid and shipped, or undone. Run it with `python order_saga.py`."""

from dataclasses import dataclass
from tempfile import TemporaryDirectory

from quorker import App, JobCancelled, JobFailed, Retry, current_job

app = App("shop", runs_in="thread")  # Threads share the pretend services below.


@dataclass
class Order:
    id: int
    item: str
    cents: int


class Declined(Exception):
    """The bank refuses the payment, so trying again is pointless."""


class Ledger:
    """Pretends to be a service that accepts idempotency keys."""

    def __init__(self) -> None:
        self.entries: dict[str, object] = {}
        self._revoked: set[str] = set()

    def add(self, value: object, key: str) -> None:
        if key not in self._revoked:  # A frozen worker may send its request after the undo.
            self.entries[key] = value

    def revoke(self, key: str) -> None:
        self._revoked.add(key)
        self.entries.pop(key, None)


class Bank(Ledger):
    def charge(self, cents: int, key: str) -> str:
        if cents > 10_000:
            raise Declined(f"{cents} cents exceed the limit of the card")
        self.add(cents, key)
        return f"paid {cents} cents"


stock = Ledger()
bank = Bank()
post = Ledger()


@app.step
def release(order: Order) -> None:
    stock.revoke(current_job.step_id)


@app.step(undo=release)
def reserve(order: Order) -> None:
    stock.add(order.item, key=current_job.step_id)


@app.step
def refund(order: Order) -> None:
    bank.revoke(current_job.step_id)


@app.step(undo=refund, retry=Retry(max=5, not_on=[Declined]))
def charge(order: Order) -> str:
    return bank.charge(order.cents, key=current_job.step_id)


@app.task(queue="warehouse")
def ship(order: Order) -> None:
    post.add(order.item, key=current_job.id)


@app.task(durable=True, unique="order:{order.id}")
def fulfil(order: Order, time_to_cancel: str = "30m") -> str:
    reserve(order)
    receipt = charge(order)
    current_job.sleep(time_to_cancel)
    current_job.commit()
    ship.enqueue(order).result()
    return receipt


if __name__ == "__main__":
    with TemporaryDirectory() as data, app.node(data):
        cups = fulfil.enqueue(Order(1, "cups", 1_200))
        print("tea:", fulfil.enqueue(Order(2, "tea", 500), "200ms").result())
        cups.cancel()
        for item, job in ("cups", cups), ("samovar", fulfil.enqueue(Order(3, "samovar", 25_000))):
            try:
                job.result()
            except (JobCancelled, JobFailed) as error:
                print(f"{item}: {error}")
    for name, service in ("reserved", stock), ("charged", bank), ("shipped", post):
        print(f"{name}:", *service.entries.values())
