"""The transactional outbox for Django. It is an app of its own, so that only projects that list it
in INSTALLED_APPS get its table. docs/frameworks/outbox.md describes how to use it."""

from quorker.contrib.django.outbox.adding import Outbox

__all__ = ["Outbox"]
