"""The App. Its import makes workers load Django and find the tasks of the project."""

from quorker import App

app = App("hotel", imports=["quorker.contrib.django_workers"])
