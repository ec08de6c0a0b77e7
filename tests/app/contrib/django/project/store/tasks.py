from functools import wraps

from django.tasks import task

from quorker import Limit, Retry, current_job
from quorker.contrib.django import task_options
from store.jobs import app
from store.models import Order


@task(priority=7)
def echo(value):
    return value


@task
async def async_echo(value):
    return value


@app.task
def app_echo(value):
    return value


@task(queue_name="mail", takes_context=True)
@task_options(retry=Retry(max=2, delays=[60]), unique="receipt:{order_id}", timeout=30)
def send_receipt(context, order_id):
    if context.attempt < 3:
        raise ConnectionError("the mail server is busy")
    return order_id


@task
@task_options(rate="1/m", concurrency=Limit(1, key="{customer}"))
def call_api(customer):
    return customer


@app.recurring("0 3 * * *", args=["nightly"])
@task
@task_options(retry=Retry(max=4))
def report(kind):
    return [kind, current_job.slot is not None]


def with_currency(function):
    @wraps(function)
    def call(*args, **kwargs):
        return function("EUR", *args, **kwargs)

    return call


@task
@with_currency
def price(currency, amount):
    return f"{amount} {currency}"


@task
def django_table():
    return Order._meta.db_table


@app.task
def app_table():
    return Order._meta.db_table
