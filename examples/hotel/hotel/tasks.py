"""Confirms bookings in the background. The job is safe to repeat."""

import os

from hotel.jobs import app
from hotel.models import Booking
from quorker import Retry
from quorker.contrib.django.outbox import Outbox

outbox = Outbox(app) if "OUTBOX" in os.environ else None  # Only the last version of the view has one.


@app.task(retry=Retry(max=20, delays=[1, 2]))  # outlasts a restart of the database
def confirm(room: int) -> None:
    Booking.objects.filter(room=room).update(is_confirmed=True)
