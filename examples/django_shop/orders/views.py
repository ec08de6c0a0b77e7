"""A small JSON API: place an order, and see what has become of it."""

from django.db import transaction
from django.forms import modelform_factory
from django.forms.models import model_to_dict
from django.http import JsonResponse
from django.shortcuts import get_object_or_404
from django.views.decorators.http import require_GET, require_POST

from orders.models import Order
from orders.tasks import ship
from quorker import NotApplied, Unknown

OrderForm = modelform_factory(Order, fields=["email", "book"])


@require_POST
def place_order(request):
    form = OrderForm(request.POST)
    if not form.is_valid():
        return JsonResponse({"errors": form.errors}, status=400)
    try:
        with transaction.atomic():
            order = form.save()
            ship.enqueue(order.id)  # The job is enqueued when the block commits.
    except NotApplied, Unknown:
        # The cluster is unreachable. The order is stored, and `ship_forgotten_orders` will find it.
        return JsonResponse({"order": order.id}, status=202)
    return JsonResponse({"order": order.id}, status=201)


@require_GET
def show_order(request, order_id):
    order = get_object_or_404(Order, id=order_id)
    return JsonResponse(model_to_dict(order, fields=["book", "is_shipped", "has_receipt"]))
