from django.db import models


class Written(models.Model):
    id = models.BigAutoField(primary_key=True)
    task_id = models.CharField(max_length=255)
    value = models.TextField()

    class Meta:
        managed = False
        db_table = "written"
