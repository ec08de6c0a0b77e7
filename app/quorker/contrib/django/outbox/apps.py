"""Lets a project list `quorker.contrib.django.outbox` in INSTALLED_APPS, to get the table."""

from django.apps import AppConfig


class OutboxConfig(AppConfig):
    name = "quorker.contrib.django.outbox"
    label = "quorker_outbox"
    verbose_name = "quorker outbox"
