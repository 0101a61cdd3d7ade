from django.dispatch import Signal

valid_ipn_received = Signal()
