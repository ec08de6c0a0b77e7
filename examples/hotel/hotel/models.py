"""The first migration creates these tables, and the second adds the constraint."""

from django.db import models


class Booking(models.Model):
    room = models.IntegerField()
    guest = models.TextField()
    is_confirmed = models.BooleanField(default=False)

    class Meta:
        db_table = "booking"
        constraints = (models.UniqueConstraint(fields=["room"], name="one_guest_per_room"),)


class Photo(models.Model):
    likes = models.IntegerField(default=0)

    class Meta:
        db_table = "photo"
