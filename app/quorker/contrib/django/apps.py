"""Lets a project list `quorker.contrib.django` in INSTALLED_APPS, to get `manage.py quorker`."""

from django.apps import AppConfig


class QuorkerConfig(AppConfig):
    name = "quorker.contrib.django"
    label = "quorker"
    verbose_name = "quorker"
