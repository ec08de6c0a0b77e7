from django.db import migrations, models
from django.utils import timezone


class Migration(migrations.Migration):
    initial = True
    operations = (
        migrations.CreateModel(
            name="Order",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("email", models.EmailField(max_length=254)),
                ("book", models.CharField(max_length=200)),
                ("placed_at", models.DateTimeField(default=timezone.now)),
                ("is_shipped", models.BooleanField(default=False)),
                ("has_receipt", models.BooleanField(default=False)),
            ],
        ),
    )
