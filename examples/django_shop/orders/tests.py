"""Run these tests with `python manage.py test`. They need no cluster and never wait."""

from datetime import timedelta

from bookshop.jobs import app
from django.core import mail
from django.test import TestCase
from django.utils import timezone

from orders.models import Order


class OrderTests(TestCase):
    def setUp(self):
        self.quorker = self.enterContext(app.testing())

    def test_order_is_shipped_and_gets_a_receipt(self):
        placed = self.client.post("/orders", {"email": "ann@example.com", "book": "Emma"})
        self.quorker.drain()
        order = self.client.get(f"/orders/{placed.json()['order']}").json()
        assert order == {"book": "Emma", "is_shipped": True, "has_receipt": True}
        assert [message.to for message in mail.outbox] == [["ann@example.com"]]

    def test_invalid_order_gets_no_job(self):
        assert self.client.post("/orders", {"email": "ann", "book": "Emma"}).status_code == 400
        assert self.quorker.jobs() == []

    def test_order_without_a_job_is_found(self):
        earlier = timezone.now() - timedelta(minutes=1)
        order = Order.objects.create(email="ann@example.com", book="Emma", placed_at=earlier)
        self.quorker.run(seconds=10)
        order.refresh_from_db()
        assert order.has_receipt
