"""An expense that waits for a decision, with reminders. Run it with `python approval.py`."""

import asyncio
from contextlib import suppress
from tempfile import TemporaryDirectory

from quorker import App, WaitTimeout, current_job

app = App("expenses", runs_in="asyncio")


class Mail:
    """Pretends to be a mail service that accepts idempotency keys."""

    def __init__(self) -> None:
        self.sent: dict[str, str] = {}

    async def send(self, text: str, key: str) -> None:
        self.sent[key] = text


mail = Mail()


@app.step
async def ask(expense: int) -> None:
    await mail.send(f"Approve expense {expense}?", key=current_job.step_id)


@app.task(durable=True, unique="expense:{expense}")
async def approve(expense: int, remind_after: str = "2d") -> bool:
    for _ in range(3):
        await ask(expense)
        with suppress(WaitTimeout):
            return await current_job.areceive("decision", bool, timeout=remind_after)
    return False


async def decide(expense: int, is_approved: bool) -> bool:
    """Handle a click on the link in the mail. Returns False if the decision comes too late."""
    job = await app.afind_job(unique=f"expense:{expense}")
    return job is not None and await job.asignal("decision", is_approved)


async def main(data: str) -> None:
    async with app.node(data):
        answered = await approve.aenqueue(7)
        ignored = await approve.aenqueue(8, "100ms")
        print("expense 8 approved:", await ignored.aresult())
        await decide(7, True)
        print("expense 7 approved:", await answered.aresult())
    print("mails sent:", len(mail.sent))


if __name__ == "__main__":
    with TemporaryDirectory() as directory:
        asyncio.run(main(directory))
