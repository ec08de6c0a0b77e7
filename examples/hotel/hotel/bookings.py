"""Four versions of the view that books a room. Each needs the constraint of migration 0002."""

from django.db import transaction
from django.http import JsonResponse

from hotel.models import Booking
from hotel.tasks import confirm, outbox


def reserve(request):
    room = request.POST["room"]
    guest = request.POST["guest"]
    return Booking.objects.get_or_create(room=int(room), defaults={"guest": guest})


@transaction.atomic
def book(request):
    _, is_new = reserve(request)
    return JsonResponse({"booked": is_new})


@transaction.atomic
def book_and_enqueue(request):
    """Bug: the job does not wait for the commit, so it can run first and find no booking."""
    booking, is_new = reserve(request)
    if is_new:
        confirm.using(enqueue_on_commit=False).enqueue(booking.room)
    return JsonResponse({"booked": is_new})


@transaction.atomic
def book_on_commit(request):
    """Bug: `enqueue` waits for the commit, and a fault just after the commit loses the job."""
    booking, is_new = reserve(request)
    if is_new:
        confirm.enqueue(booking.room)
    return JsonResponse({"booked": is_new})


@transaction.atomic
def book_with_outbox(request):
    """Fix: one transaction stores the booking and its job."""
    booking, is_new = reserve(request)
    if is_new:
        outbox.add(confirm, booking.room)
    return JsonResponse({"booked": is_new})
