"""Creates the table of the outbox."""

from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True
    operations = (
        migrations.CreateModel(
            name="OutboxRow",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("row_key", models.CharField(max_length=32)),
                ("version", models.IntegerField()),
                ("added_ms", models.BigIntegerField()),
                ("task", models.TextField()),
                ("tenant", models.TextField()),
                ("jobs", models.BinaryField()),
                ("problem", models.TextField(null=True)),
            ],
            options={"db_table": "quorker_outbox", "default_permissions": ()},
        ),
    )
