"""The App of the exercise in notebook 13: the same shop, with more retries."""

from quorker import App, Retry

app = App("shop")


@app.task(retry=Retry(max=7, base=2))
def send_receipt(order: int) -> None: ...


@app.task
def export_orders(month: str) -> None: ...
