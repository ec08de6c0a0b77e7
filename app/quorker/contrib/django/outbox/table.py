"""Implements the statements of the outbox for Django. This module needs the models to be loaded."""

from collections.abc import Collection, Sequence

from django.db import connections
from django.db.models import Count, Max, Min, Q

from quorker.application import App
from quorker.contrib.django.outbox.models import OutboxRow
from quorker.contrib.django_app import app as default_app
from quorker.outbox import ROW_VERSION, TABLE_NAME, NewRow, Row, Summary


class Table:
    """Implements `OutboxTable` for the database with this alias, and for this App.

    All projects without an App of their own have one of the same name. So that App takes only the
    rows of its own tasks.
    """

    def __init__(self, database: str, app: App) -> None:
        self._app = app
        self._database = database
        self._rows = OutboxRow.objects.using(database)

    def insert(self, row: NewRow) -> None:
        self._rows.create(**row._asdict())

    def read(self, count: int, except_tenants: Collection[str]) -> list[Row]:
        rows = self._rows.filter(problem=None, version__lte=ROW_VERSION).exclude(tenant__in=[*except_tenants])
        rows = rows.filter(self._is_own() | Q(app=None))
        return [Row(*values) for values in rows.order_by("id").values_list(*Row._fields)[:count]]

    def other_apps(self, before_ms: int) -> list[str]:
        rows = self._rows.filter(problem=None, added_ms__lt=before_ms, app__isnull=False)
        return [*rows.exclude(self._is_own()).values_list("app", flat=True).distinct()]

    def _is_own(self) -> Q:
        has_name = Q(app=self._app.name)
        return has_name & Q(task__in=[*self._app.tasks]) if self._app is default_app else has_name

    def delete(self, rows: Sequence[Row]) -> None:
        """Delete with plain SQL, because `QuerySet.delete` holds its locks until a second statement
        commits."""
        places = ", ".join(["%s"] * len(rows))
        with connections[self._database].cursor() as cursor:
            cursor.execute(
                f"DELETE FROM {TABLE_NAME} WHERE id IN ({places}) AND row_key IN ({places})",
                [*(row.id for row in rows), *(row.row_key for row in rows)],
            )

    def set_aside(self, row: Row, problem: str) -> None:
        self._rows.filter(id=row.id, row_key=row.row_key).update(problem=problem)

    def summary(self) -> Summary:
        oldest = Min("added_ms", filter=Q(problem=None))
        found = self._rows.aggregate(
            oldest_ms=oldest, set_aside=Count("problem"), newest_version=Max("version")
        )
        return Summary(**found)
