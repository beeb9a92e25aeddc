from django.db import migrations, models


class Migration(migrations.Migration):
    operations = (
        migrations.CreateModel("Item", [("number", models.BigIntegerField(primary_key=True))]),
    )
