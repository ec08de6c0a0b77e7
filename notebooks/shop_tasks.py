"""The App of notebook 13. A scenario takes its declarations, and never calls its functions."""

from quorker import App, Retry

app = App("shop")


@app.task(retry=Retry(max=3, base=2))
def send_receipt(order: int) -> None: ...


@app.task
def export_orders(month: str) -> None: ...
