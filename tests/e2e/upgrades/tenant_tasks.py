"""The tasks of the upgrade from 0.3.0, which members of both builds import."""

from quorker import App, current_job

app = App("shop")


@app.task(name="nap", durable=True, tenant="acme", runs_in="trio")
async def nap(number: int) -> int:
    await current_job.asleep(0.05)
    return number


@app.task(name="echo", tenant="acme", runs_in="trio")
async def echo(number: int) -> int:
    return number
