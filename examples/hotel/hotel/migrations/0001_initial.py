"""Creates the tables, and the photo of the home page."""

from django.db import migrations, models

ID = {"auto_created": True, "primary_key": True, "serialize": False, "verbose_name": "ID"}


class Migration(migrations.Migration):
    initial = True
    operations = (
        migrations.CreateModel(
            "Booking",
            [
                ("id", models.BigAutoField(**ID)),
                ("room", models.IntegerField()),
                ("guest", models.TextField()),
                ("is_confirmed", models.BooleanField(default=False)),
            ],
            options={"db_table": "booking"},
        ),
        migrations.CreateModel(
            "Photo",
            [("id", models.BigAutoField(**ID)), ("likes", models.IntegerField(default=0))],
            options={"db_table": "photo"},
        ),
        migrations.RunSQL("INSERT INTO photo (likes) VALUES (0)"),
    )
