"""The integration with Django: a backend for Django's tasks, `enqueue_on_commit`, and the command
`manage.py quorker`. docs/frameworks/django.md describes how to use it."""

from quorker_core.optional import installed_by

with installed_by("quorker[django]"):
    from quorker.contrib.django.backend import QuorkerBackend, as_app_task
    from quorker.contrib.django.first_request import start_after_first_request
    from quorker.contrib.django.on_commit import enqueue_on_commit, enqueue_on_commit_of
    from quorker.contrib.django.registering import task_options

__all__ = ["QuorkerBackend", "as_app_task", "enqueue_on_commit", "enqueue_on_commit_of", "task_options"]

start_after_first_request()  # This is not in `apps.py`, because INSTALLED_APPS need not list the package.
