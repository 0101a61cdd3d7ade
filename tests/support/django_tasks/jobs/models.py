from django.db import models


class Note(models.Model):
    text = models.CharField(max_length=100, primary_key=True)
