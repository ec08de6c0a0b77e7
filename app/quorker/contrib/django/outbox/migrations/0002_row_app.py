"""Lets a row name its App. The column allows NULL, so that older releases can still add rows."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = (("quorker_outbox", "0001_initial"),)
    operations = (migrations.AddField(model_name="outboxrow", name="app", field=models.TextField(null=True)),)
