"""The App of a Django project whose setting TASKS names no App of its own."""

from quorker.application import App

app = App("django", imports=["quorker.contrib.django_workers"])
