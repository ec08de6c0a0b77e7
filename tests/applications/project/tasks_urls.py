"""Saves each item in a task of django-tasks-db."""

from django.contrib.auth.models import Group
from django.http import HttpResponse
from django.tasks import task
from django.urls import path


@task()
def save(item):
    Group.objects.get_or_create(name=item)


urlpatterns = [
    path("add/<item>", lambda _, item: HttpResponse(save.enqueue(item).id)),
    path("list", lambda _: HttpResponse(str([*Group.objects.all()]))),
]
