from django.db import models
from django.utils import timezone


class Order(models.Model):
    email = models.EmailField()
    book = models.CharField(max_length=200)
    placed_at = models.DateTimeField(default=timezone.now)
    is_shipped = models.BooleanField(default=False)
    has_receipt = models.BooleanField(default=False)
