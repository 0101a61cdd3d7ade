from django.contrib import admin

from .models import Booking, Order

admin.site.register(Order)
admin.site.register(Booking, list_display=["event_id", "order", "cents"], search_fields=["event_id"])
