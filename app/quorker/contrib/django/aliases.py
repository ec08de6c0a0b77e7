"""Names Django's tasks and results of any signature. Only their stubs are generic."""

from typing import Any

from django.tasks.base import Task, TaskResult

type AnyTask = Task[..., Any]
type AnyResult = TaskResult[..., Any]
