"""What the bookshop does in the background. A job may run twice, so each task is safe to repeat."""

from datetime import timedelta

from bookshop.jobs import app
from django.core.mail import send_mail
from django.tasks import task
from django.utils import timezone

from orders.models import Order
from quorker import Retry
from quorker.contrib.django import as_app_task, task_options

PATIENT = Retry(max=20, delays=[1, 2, 5, 10, 60])  # outlasts a restart of the database


@task
@task_options(retry=PATIENT, unique="ship:{order_id}")
def ship(order_id: int) -> None:
    """This is a task of Django, with retries and a unique key from quorker."""
    Order.objects.filter(id=order_id).update(is_shipped=True)
    send_receipt.enqueue(order_id)


@app.task(queue="mail", retry=PATIENT, timeout=60, unique="receipt:{order_id}", rate="50/s")
def send_receipt(order_id: int) -> None:
    """This is a task of the App. All workers together send at most 50 receipts a second."""
    order = Order.objects.get(id=order_id)
    if not order.has_receipt:
        send_mail("Your order", f"{order.book} is on its way.", "shop@example.com", [order.email])
        Order.objects.filter(id=order_id).update(has_receipt=True)


@app.recurring(every=10)
@task
@task_options(mutex=True)
def ship_forgotten_orders() -> None:
    """Enqueue the jobs that were lost between the commit of an order and its enqueue."""
    overdue = Order.objects.filter(is_shipped=False, placed_at__lt=timezone.now() - timedelta(seconds=30))
    for order_id in overdue.values_list("id", flat=True):
        as_app_task(ship).using(tags=["forgotten"]).enqueue(order_id)
