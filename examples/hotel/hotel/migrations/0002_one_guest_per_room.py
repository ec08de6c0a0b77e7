"""Fixes the double booking."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = (("hotel", "0001_initial"),)
    operations = (
        migrations.AddConstraint(
            "booking", models.UniqueConstraint(fields=["room"], name="one_guest_per_room")
        ),
    )
