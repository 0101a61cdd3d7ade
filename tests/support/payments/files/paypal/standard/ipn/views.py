"""Stands in for django-paypal 2.1, which saves each notification, and then sends its signal unless it had one."""

import json
from decimal import Decimal

from django.db import connection
from django.http import HttpResponse
from django.views.decorators.csrf import csrf_exempt
from paypal.standard.ipn.signals import valid_ipn_received


class Notification:
    def __init__(self, event):
        self.txn_id, self.payment_status, self.mc_gross = event["id"], "Completed", Decimal(event["cents"]) / 100


@csrf_exempt
def ipn(request):
    notification = Notification(json.loads(request.body))
    with connection.cursor() as cursor:
        is_duplicate = cursor.execute("SELECT 1 FROM paypal_ipn WHERE txn_id = %s", [notification.txn_id])
        cursor.execute("INSERT INTO paypal_ipn (txn_id) VALUES (%s)", [notification.txn_id])
    if not is_duplicate:
        valid_ipn_received.send(sender=notification)
    return HttpResponse("OKAY")
