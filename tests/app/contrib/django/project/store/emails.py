"""A task that is not in tasks.py. Only the URLconf imports it."""

import logging

from store.tasks import task


@task
def send_newsletter():
    logging.getLogger("django.tasks").warning("the newsletter is out")
    return "sent"
