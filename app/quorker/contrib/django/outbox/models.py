"""Defines the table of the outbox. `quorker.outbox.NewRow` describes its columns."""

from django.db import models

from quorker.outbox import TABLE_NAME


class OutboxRow(models.Model):
    """A call that has not become a job yet."""

    id: models.BigAutoField[int, int] = models.BigAutoField(primary_key=True)
    row_key: models.CharField[str, str] = models.CharField(max_length=32)
    version: models.IntegerField[int, int] = models.IntegerField()
    added_ms: models.BigIntegerField[int, int] = models.BigIntegerField()
    app: models.TextField[str | None, str | None] = models.TextField(null=True)
    task: models.TextField[str, str] = models.TextField()
    tenant: models.TextField[str, str] = models.TextField()
    jobs: models.BinaryField[bytes, bytes] = models.BinaryField()
    problem: models.TextField[str | None, str | None] = models.TextField(null=True)

    class Meta:
        db_table = TABLE_NAME
        default_permissions = ()
