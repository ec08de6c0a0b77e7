"""Two versions of an App for scenarios. Their tasks are never called."""

from quorker import NO_RETRY, App, Debounce, Rate

app = App("shop")
next_app = App("shop")


@app.task(tenant="{customer}")
def export(customer: str, number: int): ...


@app.task(retry=NO_RETRY)
def step(number: int): ...


@app.task(ordered="{account}")
async def book(account: str, number: int): ...


@app.task(ordered="{account}")
def book_sync(account: str, number: int): ...


@app.task(rate=Rate(1, per=2))
def crawl(number: int): ...


@app.task(unique="{page}", debounce=Debounce(2))
def index(page: str, version: int): ...


@app.task
def remind(what): ...


@app.task(mutex=True)
async def rebuild(number: int): ...


@next_app.task(name="step", timeout=1, retry=NO_RETRY)
def shorter_step(number: int): ...


@next_app.task(name="remind")
def remind_by(what, channel): ...


@next_app.task(name="crawl", queue="crawls")
def crawl_apart(number: int): ...


@next_app.task
def invoice(number: int): ...


@next_app.task(queue="scans", runs_in="thread")
def scan(): ...


@next_app.recurring("0 9 * * *")
async def digest(): ...
